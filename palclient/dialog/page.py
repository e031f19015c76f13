"""What a view of the license dialog draws: a page, its parts and its buttons."""

from __future__ import annotations

from enum import Enum, auto

from palclient.translation import mark, translate
from palclient.values import Value

# The contrast that the guidelines for accessible web content ask of text.
MIN_CONTRAST = 4.5
_REDS = ((0xB0, 0x00, 0x20), (0xFF, 0x9E, 0x96))


class State(Enum):
    """What the dialog shows."""

    CONNECTING = auto()
    SERVER = auto()  #: the form for the name of the server
    OWN_LICENSE = auto()  #: the ways to enter a local license, for a user who has a server
    NO_LICENSE = auto()  #: ``license_file`` is not usable, and no server is set
    NO_ANSWER = auto()  #: the attempts go on
    QUEUED = auto()
    TAKEN = auto()  #: all seats are taken, and ``wait`` is over
    REFUSED = auto()
    NOT_SAVED = auto()  #: the seat is held, but the typed server will be forgotten
    LEASE = auto()  #: the license of a running program, valid or not


class Action(Enum):
    """A button, with its English label."""

    CONNECT = mark("Connect")
    USE_ACCESS_KEY = mark("Use this key")
    RETRY = mark("Try again")
    WAIT = mark("Wait for a license")
    CHANGE_SERVER = mark("Change server...")
    USE_SERVER = mark("Use a server...")
    ENTER_LICENSE = mark("Enter a license...")
    CHOOSE_FILE = mark("Choose license file...")
    PASTE = mark("Paste license")
    ACTIVATE = mark("Activate")
    BUY = mark("Buy...")
    RENEW = mark("Renew...")
    BORROW = mark("Borrow")
    EXTEND = mark("Extend")
    RETURN = mark("Return now")
    CONTACT = mark("Contact...")
    COPY_DETAILS = mark("Copy details")
    COPY_ID = mark("Copy ID")
    BACK = mark("Back")
    CONTINUE = mark("Continue")
    CLOSE = mark("Close")
    CANCEL = mark("Cancel")

    @property
    def label(self) -> str:
        """The text on the button."""
        return translate(self.value)


class Row(Value):
    """A fact with its label, and perhaps a button beside it."""

    label: str
    value: str
    action: Action | None = None


class Field(Value):
    """The one input of a page: a line of text, or one of ``choices``.

    ``text`` is its first content. ``action`` is a button beside it.
    """

    label: str
    text: str = ""
    choices: tuple[str, ...] = ()
    is_secret: bool = False
    action: Action | None = None


class Page(Value):
    """All that a view draws, from the top down. It leaves out what is empty or None.

    Attributes:
        icon: ``information``, ``warning`` or ``error``.
        facts: What the user has.
        offers: A row of buttons for other ways to a license.
        holders: The rows of a table with the headings ``columns``.
        is_busy: Whether a progress bar moves above ``status``.
        note: Why the license file of this computer is not used, or another warning.
        problem: What is wrong with the user's last input.
        contacts: Below a line: facts of this computer such as its ID, and whom to ask.
        aids: The buttons on the left.
        purchase: The button that opens the shop; on the right.
        default: The button that Enter presses; on the right, unless it is beside the field.
        cancel: The button that Escape and closing the window press; on the right.
        turn: Changes when the field and the focus are to be set anew.
    """

    state: State
    icon: str = "information"
    heading: str
    text: str = ""
    facts: tuple[Row, ...] = ()
    field: Field | None = None
    offers: tuple[Action, ...] = ()
    columns: tuple[str, ...] = ()
    holders: tuple[tuple[str, ...], ...] = ()
    is_busy: bool = False
    status: str = ""
    note: str = ""
    problem: str = ""
    contacts: tuple[Row, ...] = ()
    aids: tuple[Action, ...] = ()
    purchase: Action | None = None
    default: Action | None = None
    cancel: Action = Action.CANCEL
    turn: object = None

    @property
    def server(self) -> str | None:
        """The first text of the field for the server; None on other pages."""
        return self.field.text if self.field and self.state is State.SERVER else None

    @property
    def answers(self) -> tuple[Action, ...]:
        """The buttons on the right."""
        beside = self.field and self.field.action
        every = dict.fromkeys((self.purchase, self.default, self.cancel))
        return tuple(each for each in every if each is not None and each is not beside)

    @property
    def buttons(self) -> tuple[Action, ...]:
        """All buttons, in the order of the Tab key."""
        beside = self.field.action if self.field else None
        in_rows = (row.action for row in self.contacts)
        return tuple(filter(None, (beside, *self.offers, *in_rows, *self.aids, *self.answers)))

    @property
    def starts_in_field(self) -> bool:
        """Whether the user is expected to type."""
        return self.field is not None and not self.field.choices

    def keeps_focus(self, old: Page | None, focused: Action) -> bool:
        """Return whether the focus stays on a button to which the user has moved it on ``old``.

        A button can come late, as with the answer of a slow server. If the focus then jumped, the
        user's next key would press another button.
        """
        has_moved = old is not None and old.turn == self.turn and focused is not old.default
        return has_moved and focused in self.buttons


def choose_problem_color(background: tuple[int, ...]) -> str:
    """Return a red that can be read on this color, of three values up to 255; else nothing."""
    for red in _REDS:
        darker, lighter = sorted(map(_find_luminance, (red, background)))
        if (lighter + 0.05) / (darker + 0.05) >= MIN_CONTRAST:
            return f"#{bytes(red).hex()}"
    return ""


def _find_luminance(color: tuple[int, ...]) -> float:
    shares = (value / 255 for value in color)
    red, green, blue = (x / 12.92 if x <= 0.04045 else ((x + 0.055) / 1.055) ** 2.4 for x in shares)
    return float(0.2126 * red + 0.7152 * green + 0.0722 * blue)

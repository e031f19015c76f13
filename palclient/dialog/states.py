"""The states of the license dialog, and its texts.

A view calls `Acquisition.advance` many times a second, draws the `Page` that it gets, and reports
the user's choices with `Acquisition.press`. Nothing here blocks or refers to a window, so no other
thread ever holds an object of a toolkit.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from enum import Enum, auto
from functools import partial
from typing import Any, Self

from palclient.client.lease import Lease
from palclient.dialog.work import Surroundings, Work
from palclient.errors import (
    CheckoutDenied,
    ClientClosed,
    ConfigError,
    PalError,
    SeatsTaken,
    ServerNameError,
    TriadUnavailable,
)
from palclient.events import Waiting
from palclient.formats.servername import parse_servername
from palclient.models import SeatHolder, ServerName
from palclient.platforms.clock import monotonic
from palclient.runtime.background import BackgroundCall
from palclient.text.excerpt import printable
from palclient.translation import mark, translate
from palclient.values import Value, replace

# A seat that comes sooner needs no window.
QUIET_S = 0.5
RETRY_S = 3.0
# The usage report can be large, and everybody in the queue asks for it.
HOLDERS_S = 15.0
MAX_HOLDERS, MAX_NAME = 200, 60
NEVER = float("inf")


class State(Enum):
    """What the dialog shows."""

    CONNECTING = auto()
    SERVER = auto()  #: the form for the name of the server
    NO_LICENSE = auto()  #: ``license_file`` is not usable, and no server is set
    NO_ANSWER = auto()  #: the attempts go on
    QUEUED = auto()
    TAKEN = auto()  #: all seats are taken, and ``wait`` is over
    REFUSED = auto()
    NOT_SAVED = auto()  #: the seat is held, but the typed server will be forgotten


class Action(Enum):
    """A button, with its English label."""

    CONNECT = mark("Connect")
    RETRY = mark("Try again")
    WAIT = mark("Wait for a license")
    CHANGE_SERVER = mark("Change server...")
    USE_SERVER = mark("Use a server...")
    COPY_DETAILS = mark("Copy details")
    CHOOSE_FILE = mark("Choose license file...")
    COPY_ID = mark("Copy ID")
    CONTINUE = mark("Continue")
    CANCEL = mark("Cancel")

    @property
    def label(self) -> str:
        """The text on the button."""
        return translate(self.value)


class Page(Value):
    """All that a view draws, from the top down. It leaves out what is empty or None.

    Attributes:
        icon: ``information``, ``warning`` or ``error``.
        server: The first text of the field for the server.
        holders: The rows of a table with the headings ``columns``.
        is_busy: Whether a progress bar moves above ``status``.
        note: Why the license file of this computer is not used.
        computer_id: A line with the ID of this computer, beside the buttons ``file_actions``.
        problem: What is wrong with the user's last input.
        aids: The buttons on the left.
        default: The button that Enter presses; on the right, with ``cancel``.
        cancel: The button that Escape and closing the window press.
        turn: Changes when the field and the focus are to be set anew.
    """

    state: State
    icon: str = "information"
    heading: str
    text: str = ""
    server_label: str = ""
    server: str | None = None
    columns: tuple[str, ...] = ()
    holders: tuple[tuple[str, ...], ...] = ()
    is_busy: bool = False
    status: str = ""
    note: str = ""
    computer_id: str = ""
    file_actions: tuple[Action, ...] = ()
    problem: str = ""
    aids: tuple[Action, ...] = ()
    default: Action | None = None
    cancel: Action = Action.CANCEL
    turn: object = None

    @property
    def answers(self) -> tuple[Action, ...]:
        """The buttons on the right."""
        return tuple(dict.fromkeys(filter(None, (self.default, self.cancel))))

    @property
    def buttons(self) -> tuple[Action, ...]:
        """All buttons, in the order of the Tab key."""
        return (*self.file_actions, *self.aids, *self.answers)


class Acquisition:
    """One call of ``acquire``, from the first attempt to the lease or the user's giving up.

    The end of its ``with`` block stops all work, and returns a seat that `take_lease` has not
    handed over.
    """

    def __init__(self, feature: str, title: str | None, arguments: Mapping[str, Any]) -> None:
        self.title = translate("License") if title is None else title
        self.is_done = False
        self._work = Work(feature, arguments)
        self._show_at = monotonic() + QUIET_S
        self._state, self._turn = State.CONNECTING, 0
        self._page: Page | None = None
        self._lease: Lease | None = None
        self._error: PalError | None = None
        self._file_error: PalError | None = None
        self._installing: BackgroundCall[None] | None = None
        self._typed: ServerName | None = None
        self._draft: str | None = None
        self._problem = self._notice = ""
        self._place: Waiting | None = None
        self._holders: tuple[SeatHolder, ...] = ()
        self._seen = Surroundings()
        self._attempt: BackgroundCall[Lease] | None = None
        self._listing: BackgroundCall[tuple[SeatHolder, ...]] | None = None
        self._looking: BackgroundCall[Surroundings] | None = None
        self._look_at = self._show_at - QUIET_S / 2
        self._retry_at = self._list_at = NEVER

    def __enter__(self) -> Self:
        self._try()
        return self

    def __exit__(self, *_error: object) -> None:
        self._stop()
        if self._lease is not None:
            self._lease.checkin(wait=False)

    def take_lease(self) -> Lease | None:
        """Hand over the lease; None if the user has given up."""
        lease, self._lease = self._lease, None
        return lease

    def advance(self) -> Page | None:
        """Take in what has happened, and return the page; None while no window is needed."""
        now = monotonic()
        if self._attempt is not None and self._attempt.is_done:
            self._end_attempt(self._attempt)
        if self._installing is not None and self._installing.is_done:
            self._end_installing(self._installing)
        if now >= self._retry_at:
            self._try()
        self._follow_queue(now)
        if now >= self._look_at:
            self._look_at, self._looking = NEVER, BackgroundCall(self._work.look_around)
        if self._looking is not None and self._looking.is_done:
            self._seen, self._looking, self._page = self._looking.take(), None, None
        if self.is_done or now < self._show_at:
            return None
        self._page = self._page or self._compose()
        return self._page

    def press(self, action: Action, text: str = "") -> str:
        """Do what the user chose, and return what the view has to put on the clipboard, if any.

        ``text`` is the content of the field for the server, or the path of the chosen file.
        """
        self._problem, self._notice, self._page = "", "", None
        match action:
            case Action.CANCEL | Action.CONTINUE:
                self.is_done = True
            case Action.COPY_DETAILS:
                self._notice = translate("The details are copied. Paste them into your message.")
                return self._work.describe((self._error, self._file_error), self._typed, self._seen)
            case Action.COPY_ID:
                self._notice = translate("The ID is copied. Paste it into your order.")
                return self._seen.computer_id
            case Action.CHOOSE_FILE if text:
                self._installing = BackgroundCall(partial(self._work.install_license, text))
            case Action.CHANGE_SERVER | Action.USE_SERVER:
                self._stop()
                self._enter(State.SERVER)
            case Action.CONNECT:
                self._connect(text)
            case Action.RETRY:
                self._start_again()
            case Action.WAIT:
                self._join_queue(self._work.wait_s or NEVER)
        return ""

    # ----------------------------------------------------------------------------- changes of state

    def _enter(self, state: State) -> None:
        if state is not self._state:
            self._state, self._turn, self._notice = state, self._turn + 1, ""
        self._page = None

    def _stop(self) -> None:
        for call in (self._attempt, self._listing):
            if call is not None:
                call.cancel()
        self._attempt = self._listing = None
        self._retry_at = self._list_at = NEVER

    def _try(self, wait_s: float = 0.0) -> None:
        """Start an attempt. The first never waits: only a denial tells why there is no seat."""
        self._stop()
        check_out = partial(self._work.check_out, self._typed, wait_s)
        self._attempt = BackgroundCall(check_out, lambda lease: lease.checkin(wait=False))

    def _start_again(self) -> None:
        self._error, self._holders = None, ()
        self._enter(State.CONNECTING)
        self._try()

    def _connect(self, text: str) -> None:
        try:
            typed = parse_servername(text)
        except ServerNameError as error:
            self._correct(error)
        else:
            # Saving the server in force would hide the administrator's next change of it.
            self._typed = None if str(typed) == self._seen.servers else typed
            self._draft = None
            self._start_again()

    def _correct(self, error: ServerNameError) -> None:
        """Offer a wrong SERVERNAME back to the user, corrected if that is possible."""
        self._draft = error.suggestion or printable(self._work.hide_keys(error.value))
        self._turn += 1
        if not error.suggestion:
            self._problem = translate(
                "This is not the name of a license server. Write it as in the example."
            )
        elif ";" in error.value:
            self._problem = translate(
                "Servers are separated by commas, not semicolons. Check the corrected list."
            )
        else:
            self._problem = translate("The name had a mistake. Check the corrected name.")

    def _join_queue(self, wait_s: float) -> None:
        self._place = None
        self._work.places.clear()
        self._enter(State.QUEUED)
        self._try(wait_s)
        self._list_at = 0.0

    def _end_attempt(self, attempt: BackgroundCall[Lease]) -> None:
        self._attempt = None
        try:
            self._lease = attempt.take()
        except ClientClosed:
            # A signal is ending the program.
            self.is_done = True
        except PalError as error:
            self._error = error
            self._fail(error)
        else:
            self._stop()
            self._error, self._problem = self._work.save_error, ""
            self.is_done |= self._error is None
            self._enter(State.NOT_SAVED)

    def _end_installing(self, installing: BackgroundCall[None]) -> None:
        self._installing = self._file_error = None
        try:
            installing.take()
        except PalError as error:
            self._file_error, self._problem, self._page = error, error.user_message, None
        else:
            if self._lease is None:
                self._start_again()

    def _fail(self, error: PalError) -> None:
        if isinstance(error, SeatsTaken):
            if self._state is not State.QUEUED and self._work.wait_s > 0:
                self._join_queue(self._work.wait_s)
            else:
                self._enter(State.TAKEN)
                self._list_at = 0.0
            return
        self._stop()
        if isinstance(error, ServerNameError):
            self._correct(error)
            self._enter(State.SERVER)
        elif isinstance(error, ConfigError) and error.reason == "no-server":
            self._enter(State.NO_LICENSE if error.local_license else State.SERVER)
        elif isinstance(error, TriadUnavailable) and not isinstance(error, CheckoutDenied):
            self._enter(State.NO_ANSWER)
            self._retry_at = monotonic() + RETRY_S
        else:
            self._enter(State.REFUSED)

    def _follow_queue(self, now: float) -> None:
        """Keep the place in the queue and the list of holders current."""
        if self._work.places and (place := self._work.places.pop()) != self._place:
            self._place, self._page = place, None
        if self._listing is not None and self._listing.is_done:
            # Without the list the user can still wait.
            with suppress(PalError):
                self._holders, self._page = self._listing.take(), None
            self._listing, self._list_at = None, now + HOLDERS_S
        if self._listing is None and now >= self._list_at:
            self._listing = BackgroundCall(partial(self._work.list_holders, self._typed))

    # ---------------------------------------------------------------------------------------- pages

    def _compose(self) -> Page:
        match self._state:
            case State.CONNECTING | State.NO_ANSWER:
                page = self._compose_connecting()
            case State.SERVER:
                page = self._compose_form()
            case State.QUEUED | State.TAKEN:
                page = self._compose_taken()
            case _:
                page = self._compose_error()
        if self._work.license_file is not None and self._lease is None:
            page = self._offer_file(page)
        status = self._notice or page.status
        return replace(page, problem=self._problem, status=status, turn=self._turn)

    def _offer_file(self, page: Page) -> Page:
        """Add the ID of this computer, and the choice of a license file."""
        refusal = None if self._error is None else self._error.local_license
        own = self._seen.computer_id
        page = replace(
            page,
            computer_id=own and translate("Computer ID: {id}", id=own),
            file_actions=(Action.COPY_ID, Action.CHOOSE_FILE),
        )
        if self._state is not State.NO_LICENSE:
            # Most users of a server have no file, and need not hear of that.
            is_news = refusal is not None and refusal.cause not in ("missing", "no-line")
            return replace(page, note=refusal.user_message if refusal and is_news else "")
        has_ended = refusal is not None and refusal.cause == "trial-ended"
        return replace(
            page,
            icon="information",
            heading=translate("Your trial has ended")
            if has_ended
            else translate("You need a license"),
            file_actions=(Action.COPY_ID,),
            aids=(Action.USE_SERVER, Action.COPY_DETAILS),
            default=Action.CHOOSE_FILE,
        )

    @property
    def _servers(self) -> str:
        return str(self._typed or self._seen.servers)

    def _compose_connecting(self) -> Page:
        servers = self._servers.replace(",", ", ")
        page = Page(
            state=self._state,
            heading=translate("Getting a license"),
            text=translate("Waiting for the license server to answer."),
            is_busy=True,
            status=servers and translate("Connecting to {servers}", servers=servers),
            aids=(Action.CHANGE_SERVER, Action.COPY_DETAILS),
        )
        if self._error is None:
            return page
        return replace(
            page,
            icon="warning",
            heading=translate("The license server is not available"),
            text=self._error.user_message,
            status=servers and translate("Still trying {servers}", servers=servers),
            default=Action.RETRY,
        )

    def _compose_form(self) -> Page:
        text = translate(
            "Your administrator knows its name, such as 27000@lic1. If there are three servers,"
            " separate them with commas."
        )
        for_now = translate(
            "The server of this computer is set elsewhere. What you enter here is not saved."
        )
        return Page(
            state=self._state,
            heading=translate("Enter your license server"),
            text=text,
            server_label=translate("License server:"),
            server=self._servers if self._draft is None else self._draft,
            status="" if self._seen.can_save else for_now,
            aids=(Action.COPY_DETAILS,),
            default=Action.CONNECT,
        )

    def _compose_taken(self) -> Page:
        assert isinstance(self._error, SeatsTaken)
        page = Page(
            state=self._state,
            heading=translate("No license is free"),
            text=self._error.user_message,
            columns=(translate("User"), translate("Computer"), translate("Since")),
            holders=_tabulate(self._holders),
            aids=(Action.CHANGE_SERVER, Action.COPY_DETAILS),
        )
        if self._state is State.TAKEN:
            return replace(page, default=Action.WAIT)
        if self._error.reason == "seats-taken":
            text = translate(
                "All licenses for {feature} are in use. The program continues as soon as one is"
                " free for you.",
                feature=self._work.feature,
            )
            page = replace(page, text=text)
        status = translate("Waiting for a license")
        if (place := self._place) is not None:
            status = translate(
                "You are number {place} of {all} in the queue.", place=place.position, all=place.of
            )
        return replace(page, is_busy=True, status=status)

    def _compose_error(self) -> Page:
        assert self._error is not None
        if self._state is State.NOT_SAVED:
            return Page(
                state=self._state,
                icon="warning",
                heading=translate("You have a license, but will be asked again"),
                text=self._error.user_message,
                aids=(Action.COPY_DETAILS,),
                default=Action.CONTINUE,
                cancel=Action.CONTINUE,
            )
        return Page(
            state=self._state,
            icon="error",
            heading=translate("You cannot get a license"),
            text=self._error.user_message,
            aids=(Action.CHANGE_SERVER, Action.COPY_DETAILS),
            default=Action.RETRY,
        )


def _tabulate(holders: tuple[SeatHolder, ...]) -> tuple[tuple[str, ...], ...]:
    rows = [
        (
            printable(each.holder.user, limit=MAX_NAME),
            printable(each.holder.host, limit=MAX_NAME),
            _describe_time(each),
        )
        for each in holders[:MAX_HOLDERS]
    ]
    if (more := len(holders) - MAX_HOLDERS) > 0:
        rows.append((translate("and {number} more", number=more), "", ""))
    return tuple(rows)


def _describe_time(holder: SeatHolder) -> str:
    since = _format_time(holder.since)
    return translate("{time}, borrowed", time=since) if holder.borrowed_until else since


def _format_time(text: str) -> str:
    """Return a time of the usage report as the user's clock shows it."""
    try:
        moment = datetime.fromisoformat(text).astimezone()
    except (ValueError, OverflowError, OSError):
        return printable(text, limit=MAX_NAME)
    if moment.date() == datetime.now().astimezone().date():
        return translate("today, {time}", time=f"{moment:%H:%M}")
    return f"{moment:%Y-%m-%d %H:%M}"

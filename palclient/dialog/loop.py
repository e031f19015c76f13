"""Run the license dialog in any toolkit."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Protocol

from palclient.client.lease import Lease
from palclient.dialog.page import Action, Page
from palclient.dialog.states import Acquisition
from palclient.platforms.locks import get_thread_id
from palclient.product import Product
from palclient.runtime.signals import postpone_interruptions

TICK_MS = 20
# The dialogs that `run_dialog` is running.
_running: list[_Window] = []


class View(Protocol):
    """The dialog's window in one toolkit. It appears at the first `draw`.

    When the user presses a button, the view only appends that button to ``pressed``.
    """

    pressed: deque[Action]

    def run_events(self, duration_ms: int) -> bool:
        """Run the toolkit's events for this long; return False if the parent window is gone."""

    def is_open(self) -> bool:
        """Return False if the parent window is gone. Unlike `run_events`, it runs no events."""

    def draw(self, title: str, page: Page) -> None:
        """Show this page."""

    def raise_window(self) -> None:
        """Bring the window to the front, if it has appeared."""

    def read_field(self) -> str:
        """Return what the user has typed into the page's input field, or chosen in it."""

    def ask_for_file(self, title: str) -> str:
        """Let the user choose a file; return its path, or an empty text if they cancel."""

    def copy(self, text: str) -> None:
        """Put a text on the clipboard."""

    def paste(self) -> str:
        """Return the text on the clipboard, or an empty text."""

    def close(self) -> None:
        """Destroy the window now, so that the garbage collector cannot do it on another thread."""


class _Window:
    """An open modal dialog, which nested calls of `show_lease` share."""

    def __init__(self, view: View, acquisition: Acquisition, lease: Lease | None) -> None:
        self.view = view
        self.is_updating = False
        self._acquisition = acquisition
        self._lease = lease
        self._thread_id = get_thread_id()
        self._shown: Page | None = None

    def shows(self, lease: Lease) -> bool:
        is_same = self._lease is not None and self._lease.id == lease.id
        return is_same and self._thread_id == get_thread_id()

    def run(self) -> bool:
        """Run events until the dialog ends, and close it. Return False if it was interrupted."""
        try:
            while not self._acquisition.is_done:
                with postpone_interruptions():
                    is_open = self.view.run_events(TICK_MS)
                if not is_open or self not in _running:
                    return False
                self.is_updating = True
                self._shown = update_view(self.view, self._acquisition, self._shown)
                self.is_updating = False
        finally:
            if self in _running:
                _running.remove(self)
                self.view.close()
        return True


def run_dialog(
    new_view: Callable[[], View], acquisition: Acquisition, shown_lease: Lease | None = None
) -> Lease | None:
    """Run the dialog until it ends; return the lease, or None if the user has given up.

    ``new_view`` creates the window. This function runs its own loop, because the main loop of Tk or
    Qt would swallow exceptions such as the KeyboardInterrupt of Ctrl-C.
    """
    with acquisition:
        _running.append(window := _Window(new_view(), acquisition, shown_lease))
        return acquisition.take_lease() if window.run() else None


def show_lease(
    new_view: Callable[[], View], lease: Lease, title: str | None, product: Product | None
) -> None:
    """Open the window for ``lease``, or raise it if it is open. Return when it closes."""
    acquisition = Acquisition.of_lease(lease, title, product)
    window = next((each for each in _running if each.shows(lease)), None)
    if window is None:
        run_dialog(new_view, acquisition, lease)
    # During an update, this call comes from the event loop of the window's file chooser. Waiting
    # would keep that chooser from closing, and so would lock the application.
    elif not window.is_updating:
        window.view.raise_window()
        # The first call is suspended in the callback that led here, so this one runs its window.
        window.run()


def is_dialog_open() -> bool:
    """Return whether the program is inside ``acquire`` or ``show_license``."""
    return bool(_running)


def update_view(view: View, acquisition: Acquisition, shown: Page | None) -> Page | None:
    """Pass the pressed buttons to the dialog, and draw its page if that has changed.

    ``shown`` is the page that the view shows now. Returns the page that it shows afterwards.
    """
    if shown is not None and shown.is_edited(view.read_field()):
        acquisition.note_edit()
    while view.pressed and not acquisition.is_done:
        _press(view, acquisition, view.pressed.popleft())
    if (page := acquisition.advance()) is None or page == shown:
        return shown
    with postpone_interruptions():
        view.draw(acquisition.title, page)
    return page


def _press(view: View, acquisition: Acquisition, action: Action) -> None:
    if action is Action.CHOOSE_FILE:
        text = view.ask_for_file(action.label.rstrip(".\N{HORIZONTAL ELLIPSIS}"))
    else:
        text = view.paste() if action is Action.PASTE else view.read_field()
    if copied := acquisition.press(action, text):
        view.copy(copied)

"""Run the license dialog in any toolkit."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Protocol

from palclient.client.lease import Lease
from palclient.dialog.page import Action, Page
from palclient.dialog.states import Acquisition
from palclient.runtime.signals import postpone_interruptions

TICK_MS = 20
# The dialogs that `run_dialog` is running.
_running: list[Acquisition] = []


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


def run_dialog(new_view: Callable[[], View], acquisition: Acquisition) -> Lease | None:
    """Run the dialog until it ends; return the lease, or None if the user has given up.

    ``new_view`` creates the window. This function runs its own loop, because the main loop of Tk or
    Qt would swallow exceptions such as the KeyboardInterrupt of Ctrl-C.
    """
    with acquisition:
        view = new_view()
        try:
            _running.append(acquisition)
            shown = None
            while not acquisition.is_done:
                with postpone_interruptions():
                    is_open = view.run_events(TICK_MS)
                if not is_open:
                    return None
                shown = update_view(view, acquisition, shown)
        finally:
            _running[:] = [each for each in _running if each is not acquisition]
            view.close()
        return acquisition.take_lease()


def is_dialog_open() -> bool:
    """Return whether the program is inside ``acquire`` or ``show_license``."""
    return bool(_running)


def update_view(view: View, acquisition: Acquisition, shown: Page | None) -> Page | None:
    """Pass the pressed buttons to the dialog, and draw its page if that has changed.

    ``shown`` is the page that the view shows now. Returns the page that it shows afterwards.
    """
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

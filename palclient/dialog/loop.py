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
    """A window that appears at the first `draw`. Its handlers only append to ``pressed``."""

    pressed: deque[Action]

    def run_events(self, duration_ms: int) -> bool:
        """Run the event loop; return False if the parent or the application has ended."""

    def is_open(self) -> bool:
        """Return False if the parent or the application has ended. Call it before each `draw`."""

    def draw(self, title: str, page: Page) -> None:
        """Show this page."""

    def read_field(self) -> str:
        """Return the text or the choice in the field."""

    def ask_for_file(self, title: str) -> str:
        """Let the user choose a file; return its path, or nothing."""

    def copy(self, text: str) -> None:
        """Put a text on the clipboard."""

    def paste(self) -> str:
        """Return the text on the clipboard, or nothing."""

    def close(self) -> None:
        """Destroy the window, on this thread."""


def run_dialog(new_view: Callable[[], View], acquisition: Acquisition) -> Lease | None:
    """Run the dialog to its end, with the view if that takes time or needs the user.

    The loop is ours and not the toolkit's, which would swallow exceptions such as that of Ctrl-C.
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
    """Pass on the pressed buttons, and draw the page if it is not ``shown``; return that page."""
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

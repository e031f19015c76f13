"""Tell screen readers what has changed in the Qt dialog."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any

from palclient.dialog.pages.announcements import AnnouncementQueue
from palclient.dialog.pages.model import Page

# Lets a page settle, so that one announcement covers updates that follow each other quickly.
# It also lets Orca read a newly focused widget first, or it would say the text twice.
ANNOUNCEMENT_DELAY_MS = 400


class PageAnnouncer:
    """Makes the changed texts the focused widget's description, which screen readers then speak.

    The dialog itself must never get a description, or Orca 48 skips its labels.
    """

    def __init__(self, core: Any, gui: Any, dialog: Any, table: Any) -> None:
        self._gui = gui
        self._dialog = dialog
        self._table = table
        self._queue = AnnouncementQueue()
        self._described_widget: Any = None
        self._timer = core.QTimer(dialog)
        self._timer.setSingleShot(True)
        self._timer.timeout.connect(self._announce)

    def on_page_changed(self, page: Page) -> None:
        """Withdraw the previous announcement, and schedule the next one."""
        if self._described_widget is not None:
            with suppress(RuntimeError):  # Qt has deleted the widget.
                self._described_widget.setAccessibleDescription("")
            self._described_widget = None
        self._queue.add_page(page)
        self._timer.start(ANNOUNCEMENT_DELAY_MS)

    def _announce(self) -> None:
        text = self._queue.pop_announcement()
        widget = self._dialog.focusWidget()
        if not text or widget is None:
            return
        widget.setAccessibleDescription(text)
        self._described_widget = widget
        # Other systems' screen readers may ignore the description. So does Orca once it follows a
        # cell of the table. Qt 6.8 has added an event for this purpose, but PyQt omits it.
        needs_event = sys.platform != "linux" or widget is self._table
        event_class = getattr(self._gui, "QAccessibleAnnouncementEvent", None)
        if needs_event and event_class is not None and self._dialog.isActiveWindow():
            self._gui.QAccessible.updateAccessibility(event_class(self._dialog, text))

"""Show license expiry reminders after ``acquire`` has returned.

``acquire`` usually shows the reminder itself, but cannot if the shop refuses a renewal after
startup or the application stays open for days. For these cases, a timer in the application's event
loop calls `ExpiryReminder.step`. It also shows all add-on reminders, so these never delay startup.

Before showing an expiry reminder, ``acquire`` gives automatic renewal 0.3 seconds to extend the
license. If renewal takes longer, the application starts, and the reminder waits up to 45 seconds
for the result. If the application exits before showing a due reminder, the next run shows it at
startup, even if renewal is still pending.

On Wayland, every new window receives focus. The reminder therefore has no default button, so that a
user who is typing cannot trigger it by accident. With Tk on macOS, the reminder is postponed until
the application is active.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING

from palclient.client import wall_clock
from palclient.client.lease import Lease
from palclient.dialog import loop
from palclient.dialog.loop import DialogView
from palclient.dialog.services.reminder_schedule import is_add_on_reminder_due, is_reminder_due
from palclient.dialog.startup import IMPORT_ERRORS, InitialCheckout, log_import_error
from palclient.keys.schedule import DAY_S
from palclient.runtime.background import BackgroundCall

if TYPE_CHECKING:
    from palclient.dialog.controller.dialog_controller import DialogController
    from palclient.dialog.pages.model import Page

# The timer interval while no window is open.
IDLE_INTERVAL_MS = 500


class ExpiryReminder:
    """Opens the license window in a running application when its license is about to expire.

    ``create_view`` creates the window, which must not steal the keyboard focus. The reminder is
    postponed while ``may_open`` returns False.
    """

    def __init__(
        self,
        startup: InitialCheckout | DialogController,
        create_view: Callable[[], DialogView],
        may_open: Callable[[], bool] = lambda: True,
    ) -> None:
        """Set up expiry reminders for the lease that ``acquire`` returned.

        ``startup`` is the checkout or dialog that obtained the lease, and supplies the product's
        details. No reminder window opens while ``may_open`` returns False.
        """
        assert startup.product is not None
        self._may_open = may_open
        self._key_service = startup.keys
        self._product = startup.product
        self._title = startup.title
        self._create_view = create_view
        # A user who has just entered a license saw its expiry date on the confirmation page.
        self._snoozed_at = None if startup.may_remind else wall_clock.read_clock()
        # How many background key renewal checks had run when a reminder was last considered.
        self._last_renewal_check_count = 0
        # The running background call that determines whether a reminder is due.
        self._due_check: BackgroundCall[bool] | None = None
        self._window: tuple[DialogView, DialogController] | None = None
        self._current_page: Page | None = None
        self._exit_stack = ExitStack()

    def step(self) -> int | None:
        """Open, redraw or close the reminder without blocking.

        Returns the delay until the next call in milliseconds, or None if the timer can stop, for
        example because the lease was checked in.
        """
        try:
            return self._update_reminder()
        except IMPORT_ERRORS as error:
            # PyQt aborts the application if a timer's callback raises.
            log_import_error(error)
            self._close()
            return IDLE_INTERVAL_MS

    def _update_reminder(self) -> int | None:
        """Open, redraw or close the expiry reminder window.

        The reminder cycles through three states: idle, checking in the background whether it is
        due, and open. Returns the delay until the next call in milliseconds, or None to stop.
        """
        renewer = self._key_service.renewer
        lease = renewer.find_lease() if renewer and self._product.remind_days else None
        if renewer is None or lease is None:
            self._close()
            return None
        if loop.is_dialog_open():
            self._close()  # The other dialog already shows the expiry date.
        elif self._current_page is None and not self._may_open():
            # Nothing is displayed yet, and the application does not allow a new window now.
            return IDLE_INTERVAL_MS
        elif self._window is not None:
            self._update_window(*self._window)
        elif self._due_check is not None:
            self._open_if_due(self._due_check, lease)
        elif self._last_renewal_check_count != renewer.checks:
            # Idle, and the background key renewal has run again, so reconsider the reminder.
            self._last_renewal_check_count = renewer.checks
            self._start_due_check(lease)
        is_idle = self._window is None and self._due_check is None
        return IDLE_INTERVAL_MS if is_idle else loop.TICK_INTERVAL_MS

    def _start_due_check(self, lease: Lease) -> None:
        snoozed_at = self._snoozed_at
        is_snoozed = snoozed_at is not None and abs(wall_clock.read_clock() - snoozed_at) < DAY_S
        if lease.valid and not is_snoozed:
            with suppress(RuntimeError):  # Out of threads, or the interpreter is exiting.
                self._due_check = BackgroundCall(partial(self._claim_reminder, lease))

    def _claim_reminder(self, lease: Lease) -> bool:
        """Return whether a reminder is due for the lease or an add-on, and record it. Blocks."""
        # An expiring server license is the administrator's concern, not the user's.
        if lease.is_local and is_reminder_due(self._key_service, lease, self._product):
            return True
        return is_add_on_reminder_due(self._key_service, lease, self._product)

    def _open_if_due(self, due_check: BackgroundCall[bool], lease: Lease) -> None:
        """Open the reminder window once the background check reports that a reminder is due."""
        if not due_check.is_done:
            return
        self._due_check = None
        if due_check.pop_result():
            from palclient.dialog.controller.dialog_controller import DialogController

            controller = DialogController.for_lease(lease, self._title, self._product)
            controller.is_reminder = True
            view = self._create_view()
            self._exit_stack.callback(view.close)
            self._window = view, self._exit_stack.enter_context(controller)

    def _update_window(self, view: DialogView, controller: DialogController) -> None:
        is_open = view.is_open()
        if is_open:
            self._current_page = loop.update_view(view, controller, self._current_page)
        if controller.is_done or not is_open:
            self._close()

    def _close(self) -> None:
        self._window = None
        self._current_page = None
        self._exit_stack.close()

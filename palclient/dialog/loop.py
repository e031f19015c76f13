"""Run the license dialog in any toolkit. The dialog is only imported once it is needed."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import closing
from typing import TYPE_CHECKING, Protocol

from palclient.client.lease import Lease
from palclient.dialog.startup import IMPORT_ERRORS, InitialCheckout, log_import_error
from palclient.errors import LeaseLost
from palclient.platforms.locks import get_thread_id
from palclient.product import Product
from palclient.runtime.signals import postpone_interruptions
from palclient.translation import translate

if TYPE_CHECKING:
    from palclient.dialog.controller.dialog_controller import DialogController
    from palclient.dialog.pages.model import ButtonAction, Page

TICK_INTERVAL_MS = 20
_open_dialogs: list[_ModalDialog] = []
# The calls of ``acquire`` that may still open a dialog.
_active_startups: list[InitialCheckout] = []


class DialogView(Protocol):
    """The dialog's window in one toolkit. It appears at the first `draw`.

    When the user presses a button, the view only appends that button to ``pressed``.
    """

    pressed: deque[ButtonAction]

    def run_events(self, duration_ms: int) -> bool:
        """Run the toolkit's events for this long; return False if the parent window is gone."""

    def is_open(self) -> bool:
        """Return False if the parent window is gone. Unlike `run_events`, it runs no events."""

    def load(self) -> None:
        """Import the modules that `draw` needs."""

    def draw(self, title: str, page: Page) -> None:
        """Show this page."""

    def show_message(self, title: str, text: str) -> None:
        """Show the toolkit's own message box, which needs no imports, until the user closes it."""

    def raise_window(self) -> None:
        """Bring the window to the front, if it has appeared."""

    def read_field(self) -> str:
        """Return what the user has typed into the page's input field, or chosen in it."""

    def ask_for_file(self, title: str) -> str:
        """Let the user choose a file; return its path, or an empty string if they cancel."""

    def copy(self, text: str) -> None:
        """Put text on the clipboard."""

    def paste(self) -> str:
        """Return the text on the clipboard, or an empty string."""

    def close(self) -> None:
        """Destroy the window now, so that the garbage collector cannot do it on another thread.

        A second call has no effect.
        """


class _ModalDialog:
    """An open modal dialog, which nested calls of `show_lease` share."""

    def __init__(self, view: DialogView, controller: DialogController, lease: Lease | None) -> None:
        self.view = view
        self.is_updating = False
        self._controller = controller
        self._lease = lease
        self._thread_id = get_thread_id()
        self._current_page: Page | None = None

    def is_showing(self, lease: Lease) -> bool:
        """Return whether this dialog shows ``lease`` on the current thread."""
        is_same_lease = self._lease is not None and self._lease.id == lease.id
        return is_same_lease and self._thread_id == get_thread_id()

    def run(self) -> bool:
        """Process events until the dialog finishes, then close it. Return False if interrupted."""
        try:
            while not self._controller.is_done:
                # An event handler may run this dialog in a nested call, which then closes it.
                if not _run_events(self.view) or self not in _open_dialogs:
                    return False
                self.is_updating = True
                self._current_page = update_view(self.view, self._controller, self._current_page)
                self.is_updating = False
        finally:
            if self in _open_dialogs:
                _open_dialogs.remove(self)
                self.view.close()
        return True


def acquire_lease(create_view: Callable[[], DialogView], startup: InitialCheckout) -> Lease | None:
    """Check out a license, showing the dialog if needed. Return None if the user cancels.

    Runs its own event loop, because those of Tk and Qt swallow exceptions like KeyboardInterrupt.
    """
    _active_startups.append(startup)
    try:
        with startup, closing(create_view()) as view:
            while not (startup.is_finished() or startup.is_overdue()):
                if not _run_events(view):
                    return None
            if startup.needs_dialog():
                return _continue_in_dialog(view, startup)
            return startup.attempt.pop_result()
    finally:
        _active_startups.remove(startup)


def _continue_in_dialog(view: DialogView, startup: InitialCheckout) -> Lease | None:
    """Load the dialog and let it finish a slow or failed checkout. Return the lease, if any."""
    try:
        from palclient.dialog.controller.dialog_controller import DialogController

        view.load()
        controller = DialogController.from_startup(startup)
    except IMPORT_ERRORS as error:
        return _continue_without_dialog(view, startup, error)
    with controller:
        try:
            if not _run_modal_dialog(view, controller, None):
                return None
        except IMPORT_ERRORS as error:
            # Some buttons import modules lazily. A failed import must not cost the user the lease.
            if (lease := controller.take_lease()) is None:
                raise
            log_import_error(error)
            return lease
        startup.may_remind = controller.may_remind
        return controller.take_lease()


def _continue_without_dialog(
    view: DialogView, startup: InitialCheckout, error: Exception
) -> Lease | None:
    """Wait for the checkout after the dialog failed to import. Raise ``error`` if it fails too."""
    # The checkout does not queue, so it finishes within its timeout.
    while not startup.is_finished():
        if not _run_events(view):
            return None
    if startup.attempt.peek() is None:
        raise error
    log_import_error(error)
    return startup.attempt.pop_result()


def _run_modal_dialog(
    view: DialogView, controller: DialogController, shown_lease: Lease | None
) -> bool:
    dialog = _ModalDialog(view, controller, shown_lease)
    _open_dialogs.append(dialog)
    return dialog.run()


def _run_events(view: DialogView) -> bool:
    with postpone_interruptions():
        return view.run_events(TICK_INTERVAL_MS)


def show_lease(
    create_view: Callable[[], DialogView], lease: Lease, title: str | None, product: Product | None
) -> None:
    """Open the license window for ``lease``, or bring it to the front. Return when it closes."""
    try:
        _show_lease_window(create_view, lease, title, product)
    except IMPORT_ERRORS as error:
        # The outage that cost the seat may also have disconnected the application's share.
        try:
            lease.ensure_held()
        except LeaseLost as loss:
            log_import_error(error)
            default_title = translate("License") if product is None else product.name
            with closing(create_view()) as view:
                view.show_message(title or default_title, loss.user_message)
        else:
            raise


def _show_lease_window(
    create_view: Callable[[], DialogView], lease: Lease, title: str | None, product: Product | None
) -> None:
    from palclient.dialog.controller.dialog_controller import DialogController

    controller = DialogController.for_lease(lease, title, product)
    open_dialog = next((dialog for dialog in _open_dialogs if dialog.is_showing(lease)), None)
    if open_dialog is None:
        with controller:
            _run_modal_dialog(create_view(), controller, lease)
        return
    if open_dialog.is_updating:
        # We were called from the event loop of the dialog's file chooser. Waiting here would
        # prevent the chooser from closing, and deadlock the application.
        return
    open_dialog.view.raise_window()
    # The outer call is suspended until we return, so run its dialog from here.
    open_dialog.run()


def is_dialog_open() -> bool:
    """Return whether the application is inside ``acquire`` or ``show_license``."""
    return bool(_open_dialogs or _active_startups)


def update_view(
    view: DialogView, controller: DialogController, current_page: Page | None
) -> Page | None:
    """Forward user input to the controller, redraw if needed, and return the page now displayed."""
    if current_page is not None and current_page.is_edited(view.read_field()):
        controller.on_field_edited()
    while view.pressed and not controller.is_done:
        _handle_button(view, controller, view.pressed.popleft())
    new_page = controller.advance()
    if new_page is None or new_page == current_page:
        return current_page
    with postpone_interruptions():
        view.draw(controller.title, new_page)
    return new_page


def _handle_button(view: DialogView, controller: DialogController, action: ButtonAction) -> None:
    """Pass a button press to the controller, along with the input that the button needs."""
    from palclient.dialog.pages.model import ButtonAction

    if action is ButtonAction.CHOOSE_FILE:
        text = view.ask_for_file(action.label.rstrip(".\N{HORIZONTAL ELLIPSIS}"))
    elif action is ButtonAction.PASTE:
        text = view.paste()
    else:
        text = view.read_field()
    if clipboard_text := controller.press(action, text):
        view.copy(clipboard_text)

"""The dialog of ``acquire`` in the virtual world, with a user who waits in front of it."""

from contextlib import suppress

from palclient import ConfigError, find_servername
from palclient.dialog.controller import (
    background,
    checkout,
    dialog_controller,
    lease_observer,
    settings_monitor,
)
from palclient.dialog.controller.dialog_controller import ButtonAction, DialogController, PageKind
from tests.support.simulated.subscribers import InlineBackgroundCall


class OpenDialog:
    """Its calls block, so it does not queue. ``lease`` is the result once it has closed."""

    def __init__(self, world, patch, caller):
        patch(background, "BackgroundCall", InlineBackgroundCall)
        for module in (checkout, background, lease_observer, settings_monitor, dialog_controller):
            patch(module, "monotonic", lambda: world.now)
        patch(dialog_controller, "QUIET_S", 0.0)
        self.caller = caller
        self.lease = self.page = self._error = self._refused_settings = None
        arguments = caller.arguments | {"wait": 0, "timeout": world.timeout_s, "offline": "auto"}
        self._dialog = DialogController("F", None, arguments).__enter__()
        self.advance()

    def advance(self):
        """Run the dialog's event loop until it has processed all that is due."""
        for _ in range(4):
            if self.lease is None:
                self.page = self._dialog.advance()
                if self._dialog.is_done:
                    self.lease = self._dialog.take_lease()
        if self._error is not self._dialog._checkout.error:
            self._error = self._dialog._checkout.error
            self._refused_settings = self._read_settings()

    def retry_refusal(self):
        """Try again after a server's refusal, unless changed settings make that unnecessary."""
        is_refused = self.lease is None and self.page.state in (
            PageKind.REFUSED,
            PageKind.POOL_FULL,
        )
        is_from_server = is_refused and not isinstance(self._error, ConfigError)
        if is_from_server and self._read_settings() == self._refused_settings:
            self._dialog.press(ButtonAction.RETRY)

    def close(self):
        """Close the dialog."""
        self._dialog.__exit__()

    def _read_settings(self):
        with suppress(ConfigError):
            config = find_servername(ini=self.caller.arguments.get("ini"))
            return config.servername, config.access_key
        return None

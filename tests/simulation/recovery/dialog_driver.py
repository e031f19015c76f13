"""The ``acquire`` dialog on the simulated backend, with a user who leaves it open."""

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


class DialogDriver:
    """Runs the dialog without threads, so it cannot queue. ``lease`` is set once it closes."""

    def __init__(self, backend, patch, handle):
        """Open a license dialog for feature F that runs on the simulated clock, without threads."""
        patch(background, "BackgroundCall", InlineBackgroundCall)
        for module in (checkout, background, lease_observer, settings_monitor, dialog_controller):
            patch(module, "monotonic", lambda: backend.now)
        patch(dialog_controller, "QUIET_S", 0.0)

        self.handle = handle
        self.lease = None
        self.page = None
        self._error = None
        self._refused_settings = None
        arguments = handle.arguments | {"wait": 0, "timeout": backend.timeout_s, "offline": "auto"}
        self._dialog = DialogController("F", None, arguments).__enter__()
        self.advance()

    def advance(self):
        """Run the dialog's event loop until it has processed all that is due."""
        # One step can make the next one due, so run several.
        for _ in range(4):
            if self.lease is None:
                self.page = self._dialog.advance()
                if self._dialog.is_done:
                    self.lease = self._dialog.take_lease()

        # On a new error, remember the settings, so that `retry_refusal` can tell if they changed.
        if self._error is not self._dialog._checkout.error:
            self._error = self._dialog._checkout.error
            self._refused_settings = self._read_settings()

    def retry_refusal(self):
        """Press Retry after a server's refusal, unless changed settings should trigger a retry."""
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
        """Return the configured servers and access key, or None if the settings are unusable."""
        with suppress(ConfigError):
            config = find_servername(ini=self.handle.arguments.get("ini"))
            return config.servername, config.access_key
        return None

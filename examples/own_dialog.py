"""Licensing for an application with its own dialogs, in any GUI toolkit.

Use these classes on the GUI thread. ``call_after(function, *arguments)`` must run a function on
that thread, as ``wx.CallAfter`` and ``GLib.idle_add`` do.
"""

import threading
from collections.abc import Callable

from palclient import Client, Event, Lease, LeaseLost, Lost, PalError, Reacquired, Waiting

CallAfter = Callable[..., object]
Show = Callable[[bool, str], object]  # Receives whether the seat is held, and if not, why.


class Seat:
    """Queues for a feature in the background, and calls ``show`` when its state changes."""

    def __init__(self, feature: str, call_after: CallAfter, show: Show) -> None:
        self.lease: Lease | None = None
        self._call_after = call_after
        self._show = show
        # Closing a client releases all of its leases, so each seat needs its own.
        self._client = Client(on_event=self._on_event)
        threading.Thread(target=self._check_out, args=[feature], daemon=True).start()

    def release(self) -> None:
        """Leave the queue or release the seat, without blocking or calling ``show`` again."""
        self._client.close(timeout=0)

    def _check_out(self, feature: str) -> None:
        try:
            # "prefer" spares a user with a borrowed seat the wait for unreachable servers.
            self.lease = self._client.checkout(feature, version="1", wait=None, offline="prefer")
            self._post("")
        except PalError as error:
            self._post(error.user_message)

    def _on_event(self, event: Event) -> None:
        if isinstance(event, Waiting | Lost | Reacquired):
            self._post(event.user_message if isinstance(event, Waiting) else "")

    def _post(self, message: str) -> None:
        if not self._client.is_closed:  # The toolkit may have shut down.
            self._call_after(self._update, message)

    def _update(self, message: str) -> None:
        if self._client.is_closed:  # The user cancelled after this call was posted.
            return
        try:
            if self.lease:  # The event may be outdated by now, so ask the lease.
                self.lease.ensure_held()
        except LeaseLost as error:
            self._show(False, message or error.user_message)
        else:
            self._show(self.lease is not None, "" if self.lease else message)


class Licensing:
    """A base feature and an add-on. Keep the window read-only unless ``show_base`` says held."""

    def __init__(self, call_after: CallAfter, show_base: Show, show_add_on: Show) -> None:
        self.base = Seat("SKETCH", call_after, show_base)
        self.add_on: Seat | None = None
        self._call_after = call_after
        self._show_add_on = show_add_on

    def request_add_on(self) -> None:
        """Queue for the add-on. The base feature stays usable meanwhile."""
        self.add_on = self.add_on or Seat("SKETCH_PDF", self._call_after, self._show_add_on)

    def cancel_add_on(self) -> None:
        """Leave the add-on's queue, release its seat, or dismiss its error."""
        if self.add_on:
            self.add_on.release()
            self.add_on = None
            self._show_add_on(False, "")

    def close(self) -> None:
        """Release both seats. Call this before the window is destroyed."""
        self.cancel_add_on()
        self.base.release()

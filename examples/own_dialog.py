"""Licensing for an application with its own dialogs, in any toolkit. Use it on the GUI thread."""

import threading
import time
from collections.abc import Callable
from functools import partial

from palclient import Client, Event, Lease, Lost, PalError, Reacquired, TriadUnavailable, Waiting

CallAfter = Callable[..., object]  # Runs a function on the GUI thread, as wx.CallAfter does.
Show = Callable[[bool, str], object]  # Receives whether the seat is held, and if not, why.
RETRY_INTERVAL_S = 5.0


class Seat:
    """Queues for a feature in the background, and calls ``show`` when its state changes."""

    def __init__(self, feature: str, call_after: CallAfter, show: Show) -> None:
        self.lease: Lease | None = None
        self._call_after = call_after
        self._show = show
        self._client = Client(on_event=self._on_event)  # Its own: close() releases all leases.
        threading.Thread(target=self._check_out, args=[feature], daemon=True).start()

    def release(self) -> None:
        """Leave the queue or release the seat, without blocking or calling ``show`` again."""
        self._client.close(timeout=0)

    def _check_out(self, name: str) -> None:
        while not (self.lease or self._client.is_closed):
            try:  # "prefer" spares a user with a borrowed seat the wait for unreachable servers.
                self.lease = self._client.checkout(name, version="1", wait=None, offline="prefer")
                self._post("")
            except PalError as error:
                self._post(error.user_message)
                if not (isinstance(error, TriadUnavailable) and error.retryable):
                    return
                time.sleep(RETRY_INTERVAL_S)  # The VPN may not be up yet.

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
        except PalError as error:
            self._show(False, message or error.user_message)
        else:
            self._show(self.lease is not None, "" if self.lease else message)


# Keep the window read-only unless the base seat is held. To cancel the add-on, release its seat.
request_base = partial(Seat, "SKETCH")
request_add_on = partial(Seat, "SKETCH_PDF")

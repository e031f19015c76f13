"""One seat for a plugin's whole session, without a dialog. This module works in any host.

Name your copy after your company, because all plugins in a host share their top-level modules.
"""

import copy
import logging
import threading
from time import monotonic
from typing import Any

import palclient

TIMEOUT_S = 5
QUEUE_WAIT_S = 3
RETRY_INTERVAL_S = 15


class PluginLicense:
    """A thread-safe license that is checked out on first use.

    ``options`` are passed to ``palclient.checkout``.
    """

    def __init__(self, feature: str, **options: Any) -> None:
        self._feature = feature
        self._options: dict[str, Any] = {"timeout": TIMEOUT_S, "offline": "prefer", **options}
        self._lock = threading.Lock()
        self._lease: palclient.Lease | None = None
        self._failure: palclient.PalError | None = None
        self._retry_at = 0.0

    def require(self) -> palclient.Lease:
        """Return a valid lease, or raise ``PalError``. Call this in every licensed function."""
        with self._lock:
            if self._lease is None or not self._lease.valid:
                self._lease = self._request_seat()
            self._lease.touch()
            return self._lease

    def release(self) -> None:
        """Check in the seat. If the host keeps running, the next use checks out again."""
        with self._lock:
            if self._lease is not None:
                self._lease.checkin()
            self._lease = None
            self._failure = None

    def _request_seat(self) -> palclient.Lease:
        """Get a seat, or repeat a recent failure so that only the first of many calls waits."""
        if self._failure is not None and monotonic() < self._retry_at:
            # Raising the same object again would lengthen its traceback with every call.
            raise copy.copy(self._failure)
        try:
            if self._lease is None:
                return palclient.checkout(self._feature, **self._options)
            # Queue briefly, because the server may still count this lease's previous seat.
            self._lease.refresh(wait=QUEUE_WAIT_S)
        except palclient.PalError as error:
            logging.getLogger(__name__).warning("No license for %s: %s", self._feature, error)
            self._failure = error
            self._retry_at = monotonic() + RETRY_INTERVAL_S
            raise
        return self._lease

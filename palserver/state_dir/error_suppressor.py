"""Keep an unexpected exception in the events, the history or the log from stopping the server."""

from __future__ import annotations

import logging

from palserver import clock
from palserver.model.timing import HOUR_S, LONG_AGO

ALERT_DURATION_S = 600.0
"""How long a failure stays in the status, so that monitoring sees it."""

log = logging.getLogger("palserver")


class ErrorSuppressor:
    """A reusable context manager that turns any exception into a warning, at most one an hour.

    The work in the block is dropped. Expected errors, such as a full disk, are retried inside it.
    """

    def __init__(self, record: str) -> None:
        self._record = record
        self._failed_at = LONG_AGO
        self._warned_at = LONG_AGO

    @property
    def has_failed_recently(self) -> bool:
        """Whether a block has failed within the last `ALERT_DURATION_S`."""
        return clock.elapsed_s() < self._failed_at + ALERT_DURATION_S

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if not isinstance(error, Exception):
            return False
        self._failed_at = clock.elapsed_s()
        if self._failed_at >= self._warned_at + HOUR_S:
            # Set first: if the log itself is failing, the warning comes back to this guard.
            self._warned_at = self._failed_at
            text = "Unexpected error while writing %s. Licenses are still served."
            log.warning(text, self._record, exc_info=error)
        return True

"""Prevent unexpected errors in writing events, history or logs from stopping the server."""

from __future__ import annotations

import logging

from palserver import clock
from palserver.model.timing import HOUR_S, LONG_AGO

ALERT_DURATION_S = 600.0
"""How long a failure stays in the status, so that monitoring sees it."""

log = logging.getLogger("palserver")


class ErrorSuppressor:
    """A reusable context manager that suppresses exceptions, logging at most one per hour.

    The failed work is discarded, so the block itself must retry expected errors such as a full
    disk.
    """

    def __init__(self, description: str) -> None:
        self._description = description
        self._failed_at = LONG_AGO
        self._warned_at = LONG_AGO

    @property
    def has_failed_recently(self) -> bool:
        """Whether a block has failed within the last `ALERT_DURATION_S`."""
        return clock.elapsed_s() < self._failed_at + ALERT_DURATION_S

    def __enter__(self) -> None:
        pass

    def __exit__(self, error_type: object, error: BaseException | None, traceback: object) -> bool:
        """Suppress the exception so that the server keeps running, and warn at most hourly."""
        if not isinstance(error, Exception):
            return False
        self._failed_at = clock.elapsed_s()
        if self._failed_at >= self._warned_at + HOUR_S:
            # Set this first to avoid infinite recursion if logging itself is what fails.
            self._warned_at = self._failed_at
            text = "Unexpected error while writing %s. The server continues to serve licenses."
            log.warning(text, self._description, exc_info=error)
        return True

"""Log unexpected errors in long-running tasks, and resume those tasks.

Ending the process would be worse, because one cause could stop all three servers of a triad.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from palserver import clock
from palserver.model.timing import HOUR_S, LONG_AGO

RESUME_DELAY_S = 5.0

log = logging.getLogger("palserver")


class TaskErrorLog:
    """Logs each type of error in each activity at most hourly, and calls ``on_error`` for all."""

    def __init__(self, on_error: Callable[[], None] = lambda: None) -> None:
        self._on_error = on_error
        self._logged_at: dict[tuple[str, type[Exception]], float] = {}

    def report(self, activity: str, error: Exception) -> None:
        """Record an error. ``activity`` completes "Unexpected error while ..."."""
        with suppress(MemoryError):  # The caller must survive a shortage that caused the error.
            self._on_error()
            cause = activity, type(error)
            now = clock.elapsed_s()
            if now >= self._logged_at.get(cause, LONG_AGO) + HOUR_S:
                log.error("Unexpected error while %s. Continuing.", activity, exc_info=error)
                self._logged_at[cause] = now

    async def keep_running(
        self, activity: str, job: Callable[[], Awaitable[None]], delay_s: float = RESUME_DELAY_S
    ) -> None:
        """Run ``job`` until it returns. It starts over after an error, so that must be harmless."""
        while True:
            try:
                await job()
            except Exception as error:  # noqa: BLE001 - reported
                self.report(activity, error)
            else:
                return
            await asyncio.sleep(delay_s)

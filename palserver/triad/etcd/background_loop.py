"""Repeat a job that uses etcd, such as a watch, in the background until it is stopped."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from palserver.triad.etcd.client import EtcdError
from palserver.triad.etcd.gateway import cancel_and_wait

RETRY_INTERVAL_S = 0.2


class RepeatingTask:
    """Runs the coroutine function ``job`` repeatedly in a background task.

    It is restarted shortly after it returns or raises EtcdError. Any other error stops the task.
    """

    def __init__(self, job: Callable[[], Awaitable[None]]) -> None:
        self._job = job
        self._task: asyncio.Task[None] | None = None

    def ensure_running(self) -> None:
        """Start the task if necessary. If it has crashed, re-raise its exception instead."""
        if self._task is None:
            self._task = asyncio.create_task(self._repeat())
        elif self._task.done():
            task, self._task = self._task, None
            task.result()

    async def stop(self) -> None:
        """Cancel the task and wait for it to finish."""
        if self._task is not None:
            await cancel_and_wait(self._task)
            self._task = None

    async def _repeat(self) -> None:
        while True:
            with suppress(EtcdError):
                await self._job()
            await asyncio.sleep(RETRY_INTERVAL_S)

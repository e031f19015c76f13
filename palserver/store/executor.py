"""The thread in which a standalone server commits."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import suppress
from functools import partial
from queue import SimpleQueue


class CommitExecutor(Executor):
    """Runs calls in order in one thread. Use it only through ``loop.run_in_executor``.

    It returns asyncio futures, which the event loop passes on as they are. Chaining those of a
    ``ThreadPoolExecutor`` would add about a tenth to the CPU time of a checkout.
    """

    def __init__(self) -> None:
        self._queue: SimpleQueue[tuple[Callable[[], None], asyncio.Future[None]] | None]
        self._queue = SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="seat-store", daemon=True)

    def submit(  # type: ignore[override]
        self, function: Callable[..., None], /, *arguments: object
    ) -> asyncio.Future[None]:
        """Queue a call. Canceling its future does not stop it."""
        if self._thread.ident is None:
            self._thread.start()
        elif not self._thread.is_alive():
            raise RuntimeError("the executor is closed")
        future = asyncio.get_running_loop().create_future()
        self._queue.put((partial(function, *arguments), future))
        return future

    def close(self) -> None:
        """Wait for the queued calls, and end the thread."""
        self._queue.put(None)
        if self._thread.is_alive():
            self._thread.join()

    def _run(self) -> None:
        while item := self._queue.get():
            call, future = item
            try:
                call()
                resolve = partial(_resolve, future, None)
            except Exception as error:  # noqa: BLE001 - raised where the future is awaited
                resolve = partial(_resolve, future, error)
            with suppress(RuntimeError):  # The loop is already closed.
                future.get_loop().call_soon_threadsafe(resolve)


def _resolve(future: asyncio.Future[None], error: Exception | None) -> None:
    if future.cancelled():
        return
    if error:
        future.set_exception(error)
    else:
        future.set_result(None)

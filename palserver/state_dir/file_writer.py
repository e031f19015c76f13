"""Write the log, the usage history and the clock state without letting the disk stop the server.

A write blocks while the file system is frozen, or its storage hangs. On the event loop, that would
cost a single server every lease. A triad's server does write there, since another can take over.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from queue import SimpleQueue

from palserver.state_dir.error_suppressor import ErrorSuppressor

MAX_WAIT_S = 0.25
"""How long a caller waits for a write. On a healthy disk, a line is logged before its response."""

MAX_BACKLOG = 10_000
"""How many writes may be pending before callers must discard theirs."""

POLL_INTERVAL_S = 0.02

Write = Callable[[], object]


class FileWriter:
    """Performs each write immediately, in the caller's thread.

    Attributes:
        is_behind: Whether the disk is not keeping up, so that callers should postpone their writes.
    """

    is_behind = False

    @property
    def is_full(self) -> bool:
        """Whether the backlog has reached its limit, so that callers must discard their writes."""
        return False

    def submit(self, write: Write) -> None:
        """Call ``write`` after all earlier writes. It must handle its own I/O errors."""
        write()

    async def catch_up(self, timeout_s: float) -> None:
        """Wait until `is_behind` is false, or for at most ``timeout_s``."""
        for _ in range(round(timeout_s / POLL_INTERVAL_S)):
            if not self.is_behind:
                return
            await asyncio.sleep(POLL_INTERVAL_S)

    def close(self) -> None:
        """Finish the pending writes. Blocks for as long as the disk does."""


class ThreadedFileWriter(FileWriter):
    """Performs the writes in a thread. Any thread may submit them."""

    def __init__(self) -> None:
        self._queue: SimpleQueue[tuple[Write, threading.Lock] | None] = SimpleQueue()
        self._backlog = 0
        self._backlog_lock = threading.Lock()
        self._suppress_errors = ErrorSuppressor("the state directory")
        self._thread = threading.Thread(target=self._run, name="file-writer", daemon=True)
        self._thread.start()

    @property
    def is_full(self) -> bool:
        """See `FileWriter`."""
        return self._backlog >= MAX_BACKLOG

    def submit(self, write: Write) -> None:
        """Queue ``write``, and wait up to `MAX_WAIT_S` for it unless the disk is already behind."""
        # A lock is cheaper to wait for than an Event, and every checkout pays for this.
        unfinished = threading.Lock()
        unfinished.acquire()
        with self._backlog_lock:
            self._backlog += 1
        self._queue.put((write, unfinished))
        # A write that logs an error cannot wait for that line.
        if self.is_behind or threading.current_thread() is self._thread:
            return
        if not unfinished.acquire(timeout=MAX_WAIT_S):
            with self._backlog_lock:
                self.is_behind = self._backlog > 0

    def close(self) -> None:
        """See `FileWriter`."""
        self._queue.put(None)
        self._thread.join()

    def _run(self) -> None:
        while item := self._queue.get():
            write, unfinished = item
            with self._suppress_errors:
                write()
            with self._backlog_lock:
                self._backlog -= 1
                if not self._backlog:
                    self.is_behind = False
            unfinished.release()

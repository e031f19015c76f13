"""Compact the log of the seat table while the node serves."""

from __future__ import annotations

import asyncio
import logging

from fakeserver.model import events
from fakeserver.runtime.storage import NodeStorage

STEP_INTERVAL_S = 0.005
"""The pause between two steps of a log compaction, so that requests and heartbeats are not late."""

log = logging.getLogger("fakeserver")


class LogCompactor:
    """Copies the table in short steps on the event loop, and flushes the copy on a thread."""

    def __init__(self, disk: NodeStorage) -> None:
        self._disk = disk
        self._copying: asyncio.TimerHandle | None = None

    def start(self, effect: events.CompactLog) -> None:
        """Begin to replace the log by these records."""
        if self._disk.table.start_compaction(effect.records, effect.lineage):
            self._copy_some()

    def cancel(self) -> None:
        """Take no further step."""
        if self._copying is not None:
            self._copying.cancel()

    def _copy_some(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            if self._disk.table.copy_next_batch():
                self._copying = loop.call_later(STEP_INTERVAL_S, self._copy_some)
            else:
                flushed = loop.run_in_executor(None, self._disk.table.flush_copy)
                flushed.add_done_callback(self._end_copy)
        except OSError as error:
            self._drop_copy(error)

    def _end_copy(self, flushed: asyncio.Future[None]) -> None:
        try:
            flushed.result()
            self._disk.table.finish_compaction()
        except OSError as error:
            self._drop_copy(error)

    def _drop_copy(self, error: OSError) -> None:
        # Not fatal: the log only stays longer. If it cannot be written either, the node notices.
        log.warning("the log of the seat table cannot be compacted: %s", error)
        self._disk.table.abort_compaction()

"""Background compaction of the table log."""

from __future__ import annotations

import asyncio
import logging

from fakeserver.model import events
from fakeserver.runtime.storage import NodeStorage

STEP_INTERVAL_S = 0.005
"""The pause between compaction steps, so that requests and heartbeats are not delayed."""

log = logging.getLogger("fakeserver")


class LogCompactor:
    """Copies the table in short steps on the event loop, and flushes the copy on a thread."""

    def __init__(self, disk: NodeStorage) -> None:
        self._disk = disk
        self._next_step: asyncio.TimerHandle | None = None

    def start(self, effect: events.CompactLog) -> None:
        """Start a compaction, unless one is already running."""
        if self._disk.table.start_compaction(effect.records, effect.lineage):
            self._run_step()

    def cancel(self) -> None:
        """Cancel the next step."""
        if self._next_step is not None:
            self._next_step.cancel()

    def _run_step(self) -> None:
        """Copy one batch to the compacted log, then schedule the next one or the final fsync."""
        loop = asyncio.get_running_loop()
        try:
            if self._disk.table.copy_next_batch():
                self._next_step = loop.call_later(STEP_INTERVAL_S, self._run_step)
            else:
                flushed = loop.run_in_executor(None, self._disk.table.sync_compacted_file)
                flushed.add_done_callback(self._finish)
        except OSError as error:
            self._abort(error)

    def _finish(self, flushed: asyncio.Future[None]) -> None:
        try:
            flushed.result()
            self._disk.table.finish_compaction()
        except OSError as error:
            self._abort(error)

    def _abort(self, error: OSError) -> None:
        # This is not fatal, as the existing log is intact. Failures to write it are handled
        # separately.
        log.warning("failed to compact the seat table log: %s", error)
        self._disk.table.abort_compaction()

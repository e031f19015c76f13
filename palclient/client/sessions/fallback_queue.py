"""Find offline licenses for expired leases on another thread, since their files may hang."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf

from palclient.client.sessions.record_context import get_lease_context
from palclient.core.lease_record import LeaseRecord
from palclient.directories import has_borrowed_files
from palclient.platforms.clock import monotonic
from palclient.runtime.background_import import importer
from palclient.runtime.file_io import BackgroundFileTask

# Long enough that a busy disk causes no gap in a lease.
MAX_FALLBACK_WAIT_S = 2.0
# Imports extend that wait while they make progress, but not beyond this.
MAX_TOTAL_WAIT_S = 15.0
PROGRESS_POLL_INTERVAL_S = 0.05
# An outage makes all leases suspect at about the same time.
MIN_PRELOAD_INTERVAL_S = 1.0


class FallbackQueue:
    """The leases that wait for a node-locked license, borrowed seat or trial.

    A hung directory blocks one thread, and delays ``lease.valid`` and renewals only once. If it is
    merely slow, the leases are reported as lost, and switch when their files have been read.

    On a slow computer, importing the code for these sources takes longer than the wait. It is
    therefore preloaded when a renewal is overdue. A lease can also expire without notice, as during
    system sleep, so the time for any remaining imports does not count.
    """

    def __init__(self) -> None:
        self._records: dict[str, LeaseRecord] = {}
        self._next_preload_at = -inf

    def preload(self, list_records: Callable[[], Sequence[LeaseRecord]]) -> None:
        """Start importing the code that the leases will need if they expire. Does not block."""

        def run() -> None:
            records = [record for record in list_records() if record.context is not None]
            may_borrow = any(record.accepts_borrowed_seat for record in records)
            has_borrowed_seats = may_borrow and has_borrowed_files()
            for record in records:
                context = get_lease_context(record)
                context.import_offline_sources(record, has_borrowed_seats=has_borrowed_seats)
            self._drain()  # Leases may have expired meanwhile.

        now = monotonic()
        if now >= self._next_preload_at:
            self._next_preload_at = now + MIN_PRELOAD_INTERVAL_S
            BackgroundFileTask(self, run).poll()

    def switch_leases(self, records: Sequence[LeaseRecord]) -> None:
        """Switch the leases that have an offline source. Blocks for a limited time."""
        candidates = {
            record.id: record
            for record in records
            if record.context is not None and get_lease_context(record).may_go_offline(record)
        }
        if candidates:
            self._records.update(candidates)
            _wait_for(BackgroundFileTask(self, self._drain))

    def _drain(self) -> None:
        while lease_ids := list(self._records):
            for lease_id in lease_ids:
                record = self._records.pop(lease_id, None)
                if record is not None and record.context is not None:
                    record.context.switch_to_offline_source(record)


def _wait_for(task: BackgroundFileTask) -> None:
    """Wait until a task is done, or has spent too long on its files or on a single import."""
    waited_s = 0.0  # Like ``poll``, this counts from the start of any earlier task that blocks it.
    while not task.poll(waited_s):
        import_s = max(0.0, importer.poll_progress() - task.busy_since)
        waited_s = max(waited_s, monotonic() - task.busy_since)
        if waited_s >= min(import_s + MAX_FALLBACK_WAIT_S, MAX_TOTAL_WAIT_S):
            return
        waited_s += PROGRESS_POLL_INTERVAL_S

"""Find offline licenses for expired leases on another thread, since their files may hang."""

from __future__ import annotations

from collections.abc import Sequence

from palclient.client.sessions.record_context import get_lease_context
from palclient.core.leases.lease_record import LeaseRecord
from palclient.runtime.file_io import BackgroundFileTask

# Long enough that a busy disk causes no gap in a lease.
MAX_FALLBACK_WAIT_S = 2.0


class FallbackQueue:
    """The leases that wait for a node-locked license, borrowed seat or trial.

    A hung directory blocks one thread, and delays ``lease.valid`` and renewals only once. If it is
    merely slow, the leases are reported as lost, and switch when their files have been read.
    """

    def __init__(self) -> None:
        self._records: dict[str, LeaseRecord] = {}

    def switch_leases(self, records: Sequence[LeaseRecord]) -> None:
        """Switch the leases that have an offline source. Blocks for a limited time."""
        candidates = {
            record.id: record
            for record in records
            if record.context is not None and get_lease_context(record).may_go_offline(record)
        }
        if candidates:
            self._records.update(candidates)
            BackgroundFileTask(self, self._drain).poll(MAX_FALLBACK_WAIT_S)

    def _drain(self) -> None:
        while lease_ids := list(self._records):
            for lease_id in lease_ids:
                record = self._records.pop(lease_id, None)
                if record is not None and record.context is not None:
                    record.context.switch_to_offline_source(record)

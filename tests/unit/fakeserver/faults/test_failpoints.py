"""Where in a node's list of effects a failpoint triggers."""

from __future__ import annotations

from fakeserver.faults.failpoints import PLACES
from fakeserver.model.events import (
    AppendRecords,
    JournalLine,
    Tick,
)
from palserver.model.seats import (
    RecordVersion,
    SeatGrant,
    SeatRecord,
)


def test_after_persist_failpoint_ignores_writes_of_election() -> None:
    """This failpoint crashes a master between storing a grant and replicating it.

    A new master's first log write looks the same, but must not trigger it.
    """
    grant = SeatGrant(id="a", version="0", count=1, holder_json="{}", ttl_s=1.0, granted_at=0.0)
    log_write = AppendRecords(
        records=(
            SeatRecord(feature="RISK", index=0, version=RecordVersion(2, 1), seq=1, grant=grant),
        ),
        lineage=(),
    )
    find_crash_index = PLACES["after_persist_before_replicate"]
    # The result is the position in the list of effects at which the node would crash.
    assert find_crash_index(Tick(), (log_write,)) == 1
    assert find_crash_index(Tick(), (log_write, JournalLine(name="elected"))) is None

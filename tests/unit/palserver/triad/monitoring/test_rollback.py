"""The advice to rebuild etcd appears after a rollback, but not once etcd has been rebuilt."""

import pytest

from palserver import clock
from palserver.model.requests import ClientCall, Renew
from palserver.triad.monitoring.alerts import ALERT_RETENTION_S
from palserver.triad.monitoring.rollback import RETRY_THRESHOLD, SnapshotRollbackDetector
from palserver.triad.replication.lineage import SeatTableLineage, SeatTableMetadata, WriteId

TERM = 1003

pytestmark = pytest.mark.parametrize("after_term", [5, TERM + 1], ids=["retries", "later-term"])


def make_lineage(repaired_s):
    """Return the history of a seat table last restored to etcd at ``repaired_s`` (0 for never)."""
    return SeatTableLineage(WriteId(TERM), SeatTableMetadata(cluster="c", repaired_s=repaired_s))


def warns_after_retries(at_startup, current, after_term):
    """Return whether a standby suspects a rollback after a client keeps asking for a later term.

    ``at_startup`` and ``current`` are the seat table's lineage at those two times.
    """
    detector = SnapshotRollbackDetector(at_startup)
    call = ClientCall(token=1, request=Renew(ids=("a",)), park_s=1, after_term=after_term)
    for _ in range(RETRY_THRESHOLD):
        detector.inspect_request(call, current, is_master=False)
    return any(detector.warnings())


def test_no_rollback_warning_right_after_etcd_rebuild(after_term):
    """The warning advises rebuilding etcd, so client retries just after that must not repeat it."""
    at_startup = make_lineage(repaired_s=0)
    current = make_lineage(repaired_s=clock.wall_s())
    assert not warns_after_retries(at_startup, current, after_term)


def test_rebuild_before_startup_does_not_suppress_rollback_warning(after_term):
    """The machines may have been reverted to a snapshot taken just after that rebuild."""
    snapshot = make_lineage(repaired_s=clock.wall_s())
    assert warns_after_retries(at_startup=snapshot, current=snapshot, after_term=after_term)


def test_rollback_detection_resumes_one_day_after_etcd_rebuild(after_term):
    at_startup = make_lineage(repaired_s=0)
    current = make_lineage(repaired_s=clock.wall_s() - ALERT_RETENTION_S - 1)
    assert warns_after_retries(at_startup, current, after_term)

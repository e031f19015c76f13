"""Which master a node reports to clients and peers, and for how long (T9)."""

from __future__ import annotations

from fakeserver.consensus.failure_detector import (
    RECENT_INTERVALS,
    FailureDetector,
    create_failure_detector,
)
from fakeserver.model.peer_messages import Heartbeat
from palserver.model.roles import Role
from tests.support.simulated.fake_triad import (
    FAILOVER_S,
    HEARTBEAT_S,
    PRIMARY,
    SECONDARY,
    TERTIARY,
)


def detector_after_heartbeat(
    master: Role, term: int, *, sender: Role, at: float
) -> FailureDetector:
    """Return the tertiary's failure detector after ``sender`` has reported this master."""
    return create_failure_detector(TERTIARY, HEARTBEAT_S, FAILOVER_S).with_reported_master(
        make_heartbeat(sender, master, term), at
    )


def make_heartbeat(sender: Role, master: Role | None, term: int) -> Heartbeat:
    is_leading = master is sender
    return Heartbeat(
        sender=sender,
        cluster="c1",
        term=term,
        sent_at=0.0,
        leading=is_leading,
        master=master,
        master_term=term,
        hears=(),
    )


def test_heartbeat_from_deposed_master_does_not_replace_newer_master() -> None:
    """A master that was disconnected still reports itself, with its old term."""
    detector = detector_after_heartbeat(master=SECONDARY, term=3, sender=SECONDARY, at=10.0)
    stale_heartbeat = make_heartbeat(sender=PRIMARY, master=PRIMARY, term=2)
    known_master = detector.with_reported_master(stale_heartbeat, now=10.1).known_master(now=10.1)
    assert known_master is not None
    assert known_master.master == SECONDARY
    assert known_master.term == 3


def test_known_master_expires_after_failover_time() -> None:
    detector = detector_after_heartbeat(master=PRIMARY, term=1, sender=PRIMARY, at=10.0)
    assert detector.known_master(10.0 + FAILOVER_S - 0.001) is not None
    assert detector.known_master(10.0 + FAILOVER_S) is None


def test_master_is_reported_only_if_seen_directly_and_recently() -> None:
    """Otherwise two nodes would keep refreshing each other's stale information."""
    direct = detector_after_heartbeat(master=PRIMARY, term=1, sender=PRIMARY, at=10.0)
    relayed = detector_after_heartbeat(master=PRIMARY, term=1, sender=SECONDARY, at=10.0)
    assert direct.master_to_report(now=10.1) is not None
    assert direct.master_to_report(now=10.0 + RECENT_INTERVALS * HEARTBEAT_S) is None
    assert relayed.master_to_report(now=10.1) is None


def test_known_master_is_cleared_only_by_newer_term() -> None:
    """Clients must not be redirected to a deposed master."""
    detector = detector_after_heartbeat(master=PRIMARY, term=2, sender=PRIMARY, at=10.0)
    assert detector.without_master_before(term=3).known_master(now=10.0) is None
    assert detector.without_master_before(term=2).known_master(now=10.0) is not None

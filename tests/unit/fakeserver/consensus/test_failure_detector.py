"""Which master a node reports to clients and peers, and for how long (T9)."""

from __future__ import annotations

from dataclasses import replace

from fakeserver.consensus.failure_detector import (
    RECENT_INTERVALS,
    FailureDetector,
    create_failure_detector,
)
from fakeserver.model.peer_messages import Heartbeat
from palserver.licensing.tracking.queue import CheckoutWaitQueue
from palserver.model.long_poll import LongPollQueue, MasterRedirectInfo
from palserver.model.requests import Checkout, ClientCall
from palserver.model.roles import Role
from tests.support.simulated.fake_triad import (
    FAILOVER_S,
    HEARTBEAT_S,
    HOLDER,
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


def test_long_poll_is_popped_only_once() -> None:
    long_polls = LongPollQueue()
    call = ClientCall(token=1, request=make_queueable_checkout("a"), park_s=5.0)
    no_master = MasterRedirectInfo(master=None, master_term=0, quorum=True, retry_s=0.1)
    rejection = long_polls.enqueue_or_reject(call, no_master, now=0.0)
    assert rejection is None
    assert [poll.call for poll in long_polls.pop_oldest()] == [call]
    assert long_polls.pop_oldest() == ()


def test_queued_checkout_reuses_only_free_record_index() -> None:
    """The index identifies the stored record, so a duplicate would overwrite another checkout."""
    queue = CheckoutWaitQueue(())
    positions = [queue.enqueue(make_queueable_checkout(checkout_id)) for checkout_id in "abc"]
    queue.remove("b")
    positions.append(queue.enqueue(make_queueable_checkout("d")))
    assert [position and position.index for position in positions] == [0, 1, 2, 1]


def make_queueable_checkout(checkout_id: str) -> Checkout:
    return Checkout(id=checkout_id, feature="RISK", version="0", count=1, holder=HOLDER, queue=True)

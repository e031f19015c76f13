"""The master that a node names to clients, and for how long (T9); its lists of clients."""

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


def knows(master: Role, term: int, *, by: Role, at: float) -> FailureDetector:
    """Return the state of the tertiary after one heartbeat that names a master."""
    return create_failure_detector(TERTIARY, HEARTBEAT_S, FAILOVER_S).with_reported_master(
        beat(by, master, term), at
    )


def beat(sender: Role, master: Role | None, term: int) -> Heartbeat:
    """Return a heartbeat that names this master."""
    leads = master is sender
    return Heartbeat(
        sender=sender,
        cluster="c1",
        term=term,
        sent_at=0.0,
        leading=leads,
        master=master,
        master_term=term,
        hears=(),
    )


def test_a_heartbeat_about_an_older_master_does_not_hide_a_newer_one() -> None:
    """T9: a node that was disconnected still names the master of an old term."""
    known = (
        knows(SECONDARY, 3, by=SECONDARY, at=10.0)
        .with_reported_master(beat(PRIMARY, PRIMARY, 2), 10.1)
        .known_master(10.1)
    )
    assert known is not None
    assert known.master == SECONDARY
    assert known.term == 3


def test_a_master_is_forgotten_after_e_without_news() -> None:
    """T1, T9."""
    detector = knows(PRIMARY, 1, by=PRIMARY, at=10.0)
    assert detector.known_master(10.0 + FAILOVER_S - 0.001) is not None
    assert detector.known_master(10.0 + FAILOVER_S) is None


def test_a_node_reports_only_a_master_that_it_recently_heard_itself() -> None:
    """Otherwise nodes would renew each other's outdated information for ever."""
    direct, hearsay = (
        knows(PRIMARY, 1, by=PRIMARY, at=10.0),
        knows(PRIMARY, 1, by=SECONDARY, at=10.0),
    )
    assert direct.master_to_report(10.1) is not None
    assert direct.master_to_report(10.0 + RECENT_INTERVALS * HEARTBEAT_S) is None
    assert hearsay.master_to_report(10.1) is None


def test_a_newer_term_makes_a_node_forget_an_older_master_and_no_other() -> None:
    """T9: a hint to a deposed master is useless."""
    detector = knows(PRIMARY, 2, by=PRIMARY, at=10.0)
    assert detector.without_master_before(3).known_master(10.0) is None
    assert detector.without_master_before(2).known_master(10.0) is not None


def test_parked_requests_are_taken_once() -> None:
    """Protocol, Parking: the first license service serves them, and the next one does not."""
    parked = LongPollQueue()
    call = ClientCall(token=1, request=checkout("a"), park_s=5.0)
    assert (
        parked.enqueue_or_reject(
            call, MasterRedirectInfo(master=None, master_term=0, quorum=True, retry_s=0.1), 0.0
        )
        is None
    )
    assert [each.call for each in parked.pop_oldest()] == [call]
    assert parked.pop_oldest() == ()


def test_a_place_takes_no_number_that_is_in_use() -> None:
    """The number identifies the record. With one number for two places, one would be lost."""
    queue = CheckoutWaitQueue(())
    places = [queue.enqueue(checkout(name)) for name in "abc"]
    queue.remove("b")
    places.append(queue.enqueue(checkout("d")))
    assert [place and place.index for place in places] == [0, 1, 2, 1]


def checkout(name: str) -> Checkout:
    """Return a checkout that may be queued."""
    return replace(
        Checkout(id="", feature="RISK", version="0", count=1, holder=HOLDER, queue=True), id=name
    )

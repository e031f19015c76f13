"""Test each checker on a history that violates it, and on a similar one that does not."""

from __future__ import annotations

from typing import Any

from tests.system.chaos.checkers import find_violations, peak_seats_held
from tests.system.chaos.history import CheckoutRecord, HistoryEntry, parse_checkouts

OP_ID = 1  # every client in these tests makes a single checkout


def requested(at: float, feature: str = "RACE") -> HistoryEntry:
    """Return the history entry for the start of a checkout with a two-second timeout."""
    return {
        "what": "asked",
        "op": OP_ID,
        "at": at,
        "feature": feature,
        "timeout_s": 2.0,
        "wait_s": 0.0,
    }


def granted(at: float, seq: int, *, until: float, count: int = 1) -> HistoryEntry:
    """Return the history entry for a grant whose lease expires at ``until``."""
    return {
        "what": "granted",
        "op": OP_ID,
        "at": at,
        "id": f"id{seq}",
        "seq": seq,
        "term": 1,
        "count": count,
        "until": until,
    }


def entry(entry_type: str, at: float, **fields: Any) -> HistoryEntry:
    """Return an entry of a client's history."""
    return {"what": entry_type, "op": OP_ID, "at": at, **fields}


def failed(at: float, *, is_denial: bool = False) -> HistoryEntry:
    """Return the history entry for a checkout that raised an error."""
    return entry(
        "error",
        at,
        kind="SeatsTaken" if is_denial else "NoQuorum",
        text="",
        is_denial=is_denial,
    )


def failed_checkers(checkouts: list[CheckoutRecord]) -> set[str]:
    """Return the names of the checkers that report a violation."""
    return {violation.checker for violation in find_violations(checkouts)}


def test_seat_counts_as_held_only_until_lease_expires() -> None:
    """The first lease expires at time 4, before its check-in, so the second does not overlap it."""
    first = parse_checkouts(
        "a",
        [
            requested(at=0),
            granted(at=1, seq=1, until=3),
            entry("reading", at=2, until=4),  # the lease has been renewed
            entry("returning", at=5),
        ],
    )
    assert first[0].held_intervals() == [(1, 2), (2, 4)]
    second = parse_checkouts(
        "b", [requested(at=3), granted(at=4, seq=2, until=9), entry("returning", at=6)]
    )
    assert peak_seats_held(first + second) == 1


def test_over_issued_seat_is_detected() -> None:
    """The pool has three seats, so four overlapping leases are one too many."""
    clients = [
        parse_checkouts(f"c{seq}", [requested(at=0), granted(at=1 + seq / 2, seq=seq, until=5.5)])
        for seq in range(1, 5)
    ]
    assert failed_checkers([checkout for checkouts in clients for checkout in checkouts]) == {
        "over-issued"
    }
    assert not failed_checkers([checkout for checkouts in clients[1:] for checkout in checkouts])


def test_seats_stay_held_after_kill_but_not_after_exit() -> None:
    """The server cannot tell that a client was killed, so it must wait for the lease to expire."""
    # Client a takes the whole pool of three seats.
    history = [requested(at=0), granted(at=1, seq=1, until=5, count=3)]
    killed = parse_checkouts("a", history, killed_at=2.0)
    exited = parse_checkouts("a", [*history, {"what": "exiting", "at": 2.0}])
    later_grant = parse_checkouts("b", [requested(at=2), granted(at=3, seq=2, until=9)])

    assert failed_checkers(killed + later_grant) == {"over-issued"}
    assert not failed_checkers(exited + later_grant)


def test_duplicate_or_decreasing_seq_is_detected() -> None:
    """``seq`` is the fencing token, which the checker named "twice" verifies."""
    first = parse_checkouts("a", [requested(at=0), granted(at=1, seq=7, until=2)])
    duplicate = parse_checkouts("b", [requested(at=0), granted(at=1, seq=7, until=2)])
    decreasing = parse_checkouts("b", [requested(at=1.5), granted(at=3, seq=6, until=4)])
    concurrent = parse_checkouts("b", [requested(at=0.5), granted(at=3, seq=6, until=4)])

    assert failed_checkers(first + duplicate) == {"twice"}
    assert failed_checkers(first + decreasing) == {"twice"}
    # Overlapping requests may be granted in either order.
    assert not failed_checkers(first + concurrent)


def test_denial_with_free_seat_is_detected() -> None:
    """The PAIR pool has two seats. "no counter" is the linearizability checker."""
    first = parse_checkouts("a", [requested(at=0, feature="PAIR"), granted(at=1, seq=1, until=9)])
    second = parse_checkouts("b", [requested(at=2, feature="PAIR"), granted(at=3, seq=2, until=9)])
    denied = parse_checkouts("c", [requested(at=4, feature="PAIR"), failed(at=5, is_denial=True)])
    assert failed_checkers(first + denied) == {"no counter"}
    assert not failed_checkers(first + second + denied)


def test_expired_seat_of_frozen_client_may_be_granted_again() -> None:
    """Two other clients get both PAIR seats before the first client checks its seat in.

    Unless that client was frozen, the linearizability checker ("no counter") must object.
    """
    history = [
        requested(at=0, feature="PAIR"),
        granted(at=1, seq=1, until=3),
        entry("returning", at=8),
        entry("returned", at=9),
    ]
    confirmation = {"what": "event", "at": 9, "event": "Returned", "id": "id1", "confirmed": True}
    others = [
        checkout
        for seq in (2, 3)
        for checkout in parse_checkouts(
            f"b{seq}", [requested(at=4, feature="PAIR"), granted(at=5, seq=seq, until=7)]
        )
    ]
    assert not failed_checkers(
        parse_checkouts("a", [*history, confirmation], frozen=[(2, 7)]) + others
    )
    assert failed_checkers(parse_checkouts("a", [*history, confirmation]) + others) == {
        "no counter"
    }


def test_errors_lost_leases_and_timeouts_are_detected() -> None:
    """Errors and lost leases are tolerated in a frozen client, and a denial is not an error."""
    # A history that violates each checker. "overtime" exceeds the two-second timeout.
    cases = {
        "error": [requested(at=0), failed(at=2)],
        "lost": [requested(at=0), granted(at=1, seq=1, until=2), entry("lost", at=2.5)],
        "overtime": [requested(at=0), granted(at=4, seq=1, until=9)],
    }
    for checker, history in cases.items():
        assert failed_checkers(parse_checkouts("a", history)) == {checker}
        if checker != "overtime":
            assert not failed_checkers(parse_checkouts("a", history, frozen=[(0.5, 1.5)]))
    assert not failed_checkers(
        parse_checkouts("a", [requested(at=0), failed(at=2, is_denial=True)])
    )

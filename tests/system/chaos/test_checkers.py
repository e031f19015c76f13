"""Test each checker on a history that violates it, and on a similar one that does not."""

from __future__ import annotations

from typing import Any

from tests.system.chaos.checkers import find_violations, peak_seats_held
from tests.system.chaos.history import CheckoutRecord, HistoryEntry, parse_checkouts


def requested(op: int, at: float, feature: str = "RACE") -> HistoryEntry:
    """Return the history entry for the start of a checkout with a two-second timeout."""
    return {
        "what": "asked",
        "op": op,
        "at": at,
        "feature": feature,
        "timeout_s": 2.0,
        "wait_s": 0.0,
    }


def granted(op: int, at: float, seq: int, *, until: float, count: int = 1) -> HistoryEntry:
    """Return the history entry for a grant whose lease expires at ``until``."""
    return {
        "what": "granted",
        "op": op,
        "at": at,
        "id": f"id{seq}",
        "seq": seq,
        "term": 1,
        "count": count,
        "until": until,
    }


def entry(entry_type: str, op: int, at: float, **fields: Any) -> HistoryEntry:
    """Return an entry of a client's history."""
    return {"what": entry_type, "op": op, "at": at, **fields}


def failed(op: int, at: float, *, is_denial: bool = False) -> HistoryEntry:
    """Return the history entry for a checkout that raised an error."""
    return entry(
        "error",
        op,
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
            requested(1, 0),
            granted(1, 1, 1, until=3),
            entry("reading", 1, 2, until=4),
            entry("returning", 1, 5),
        ],
        [],
        None,
    )
    assert first[0].held_intervals() == [(1, 2), (2, 4)]
    then = parse_checkouts(
        "b", [requested(1, 3), granted(1, 4, 2, until=9), entry("returning", 1, 6)], [], None
    )
    assert peak_seats_held(first + then) == 1


def test_over_issued_seat_is_detected() -> None:
    """The pool has three seats, so four overlapping leases are one too many."""
    some = [
        parse_checkouts(
            f"c{seq}", [requested(1, 0), granted(1, 1 + seq / 2, seq, until=5.5)], [], None
        )
        for seq in range(1, 5)
    ]
    assert failed_checkers([checkout for each in some for checkout in each]) == {"over-issued"}
    assert not failed_checkers([checkout for each in some[1:] for checkout in each])


def test_seats_stay_held_after_kill_but_not_after_exit() -> None:
    """The server cannot tell that a client was killed, so it must wait for the lease to expire."""
    history = [requested(1, 0), granted(1, 1, 1, until=5, count=3)]
    other = parse_checkouts("b", [requested(1, 2), granted(1, 3, 2, until=9)], [], None)
    assert failed_checkers(parse_checkouts("a", history, [], 2.0) + other) == {"over-issued"}
    assert not failed_checkers(
        parse_checkouts("a", [*history, {"what": "exiting", "at": 2.0}], [], None) + other
    )


def test_duplicate_or_decreasing_seq_is_detected() -> None:
    """``seq`` is the fencing token, which the checker named "twice" verifies."""
    first = parse_checkouts("a", [requested(1, 0), granted(1, 1, 7, until=2)], [], None)
    assert failed_checkers(
        first + parse_checkouts("b", [requested(1, 0), granted(1, 1, 7, until=2)], [], None)
    ) == {"twice"}
    assert failed_checkers(
        first + parse_checkouts("b", [requested(1, 1.5), granted(1, 3, 6, until=4)], [], None)
    ) == {"twice"}
    assert not failed_checkers(
        first + parse_checkouts("b", [requested(1, 0.5), granted(1, 3, 6, until=4)], [], None)
    )


def test_denial_with_free_seat_is_detected() -> None:
    """The PAIR pool has two seats. "no counter" is the linearizability checker."""
    one = parse_checkouts("a", [requested(1, 0, "PAIR"), granted(1, 1, 1, until=9)], [], None)
    other = parse_checkouts("b", [requested(1, 2, "PAIR"), granted(1, 3, 2, until=9)], [], None)
    refused = parse_checkouts(
        "c", [requested(1, 4, "PAIR"), failed(1, 5, is_denial=True)], [], None
    )
    assert failed_checkers(one + refused) == {"no counter"}
    assert not failed_checkers(one + other + refused)


def test_expired_seat_of_frozen_client_may_be_granted_again() -> None:
    """Two other clients get both PAIR seats before the first client checks its seat in.

    Unless that client was frozen, the linearizability checker ("no counter") must object.
    """
    frozen = [
        requested(1, 0, "PAIR"),
        granted(1, 1, 1, until=3),
        entry("returning", 1, 8),
        entry("returned", 1, 9),
    ]
    event = {"what": "event", "at": 9, "event": "Returned", "id": "id1", "confirmed": True}
    others = [
        checkout
        for n in (2, 3)
        for checkout in parse_checkouts(
            f"b{n}", [requested(1, 4, "PAIR"), granted(1, 5, n, until=7)], [], None
        )
    ]
    assert not failed_checkers(parse_checkouts("a", [*frozen, event], [(2, 7)], None) + others)
    assert failed_checkers(parse_checkouts("a", [*frozen, event], [], None) + others) == {
        "no counter"
    }


def test_errors_lost_leases_and_timeouts_are_detected() -> None:
    """Errors and lost leases are tolerated in a frozen client, and a denial is not an error."""
    cases = {
        "error": [requested(1, 0), failed(1, 2)],
        "lost": [requested(1, 0), granted(1, 1, 1, until=2), entry("lost", 1, 2.5)],
        "overtime": [requested(1, 0), granted(1, 4, 1, until=9)],
    }
    for checker, history in cases.items():
        assert failed_checkers(parse_checkouts("a", history, [], None)) == {checker}
        if checker != "overtime":
            assert not failed_checkers(parse_checkouts("a", history, [(0.5, 1.5)], None))
    assert not failed_checkers(
        parse_checkouts("a", [requested(1, 0), failed(1, 2, is_denial=True)], [], None)
    )

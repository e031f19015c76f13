"""Each checker, on a history with its violation and on one that only just has none."""

from __future__ import annotations

from typing import Any

from tests.system.chaos.checkers import find_violations, peak_seats_held
from tests.system.chaos.history import CheckoutRecord, HistoryEntry, parse_checkouts


def asked(op: int, at: float, feature: str = "RACE") -> HistoryEntry:
    """A checkout begins; its timeout is two seconds."""
    return {
        "what": "asked",
        "op": op,
        "at": at,
        "feature": feature,
        "timeout_s": 2.0,
        "wait_s": 0.0,
    }


def granted(op: int, at: float, seq: int, *, until: float, count: int = 1) -> HistoryEntry:
    """The checkout got its seat."""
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


def line(what: str, op: int, at: float, **facts: Any) -> HistoryEntry:
    """Any other line."""
    return {"what": what, "op": op, "at": at, **facts}


def error(op: int, at: float, *, is_denial: bool = False) -> HistoryEntry:
    """The checkout ended without a seat."""
    return line(
        "error",
        op,
        at,
        kind="SeatsTaken" if is_denial else "NoQuorum",
        text="",
        is_denial=is_denial,
    )


def checkers(found: list[CheckoutRecord]) -> set[str]:
    """Return the names of the violations in a history."""
    return {violation.checker for violation in find_violations(found)}


def test_a_seat_is_held_until_it_expires_or_is_returned() -> None:
    """G1: the client computes how long it holds a seat.

    That ends with the return, or at the time of the last reading.
    """
    first = parse_checkouts(
        "a",
        [
            asked(1, 0),
            granted(1, 1, 1, until=3),
            line("reading", 1, 2, until=4),
            line("returning", 1, 5),
        ],
        [],
        None,
    )
    assert first[0].held_intervals() == [(1, 2), (2, 4)]
    then = parse_checkouts(
        "b", [asked(1, 3), granted(1, 4, 2, until=9), line("returning", 1, 6)], [], None
    )
    assert peak_seats_held(first + then) == 1


def test_an_over_issued_seat_is_detected() -> None:
    """G1: four clients hold seats of a pool of three, if only for a moment."""
    some = [
        parse_checkouts(f"c{seq}", [asked(1, 0), granted(1, 1 + seq / 2, seq, until=5.5)], [], None)
        for seq in range(1, 5)
    ]
    assert checkers([checkout for each in some for checkout in each]) == {"over-issued"}
    assert not checkers([checkout for each in some[1:] for checkout in each])


def test_a_killed_client_holds_its_seats_until_they_expire() -> None:
    """G1: the server cannot know that a client was killed; one that exits returns its seats."""
    lines = [asked(1, 0), granted(1, 1, 1, until=5, count=3)]
    other = parse_checkouts("b", [asked(1, 2), granted(1, 3, 2, until=9)], [], None)
    assert checkers(parse_checkouts("a", lines, [], 2.0) + other) == {"over-issued"}
    assert not checkers(
        parse_checkouts("a", [*lines, {"what": "exiting", "at": 2.0}], [], None) + other
    )


def test_a_repeated_or_decreasing_seq_is_detected() -> None:
    """G3: seq is the fencing token."""
    first = parse_checkouts("a", [asked(1, 0), granted(1, 1, 7, until=2)], [], None)
    assert checkers(
        first + parse_checkouts("b", [asked(1, 0), granted(1, 1, 7, until=2)], [], None)
    ) == {"twice"}
    assert checkers(
        first + parse_checkouts("b", [asked(1, 1.5), granted(1, 3, 6, until=4)], [], None)
    ) == {"twice"}
    assert not checkers(
        first + parse_checkouts("b", [asked(1, 0.5), granted(1, 3, 6, until=4)], [], None)
    )


def test_answers_that_one_counter_would_not_give_are_detected() -> None:
    """G1, G6: a client is denied by a pool of two in which one seat is taken."""
    one = parse_checkouts("a", [asked(1, 0, "PAIR"), granted(1, 1, 1, until=9)], [], None)
    other = parse_checkouts("b", [asked(1, 2, "PAIR"), granted(1, 3, 2, until=9)], [], None)
    refused = parse_checkouts("c", [asked(1, 4, "PAIR"), error(1, 5, is_denial=True)], [], None)
    assert checkers(one + refused) == {"no counter"}
    assert not checkers(one + other + refused)


def test_a_seat_that_expired_in_a_frozen_process_is_free_from_then_on() -> None:
    """G1: the return after the process continues is confirmed, and frees nothing."""
    frozen = [
        asked(1, 0, "PAIR"),
        granted(1, 1, 1, until=3),
        line("returning", 1, 8),
        line("returned", 1, 9),
    ]
    event = {"what": "event", "at": 9, "event": "Returned", "id": "id1", "confirmed": True}
    others = [
        checkout
        for n in (2, 3)
        for checkout in parse_checkouts(
            f"b{n}", [asked(1, 4, "PAIR"), granted(1, 5, n, until=7)], [], None
        )
    ]
    assert not checkers(parse_checkouts("a", [*frozen, event], [(2, 7)], None) + others)
    assert checkers(parse_checkouts("a", [*frozen, event], [], None) + others) == {"no counter"}


def test_errors_losses_and_late_answers_count_unless_the_process_was_frozen() -> None:
    """G2 and the time limits of a checkout; nothing is guaranteed to a frozen process."""
    cases = {
        "error": [asked(1, 0), error(1, 2)],
        "lost": [asked(1, 0), granted(1, 1, 1, until=2), line("lost", 1, 2.5)],
        "overtime": [asked(1, 0), granted(1, 4, 1, until=9)],
    }
    for checker, lines in cases.items():
        assert checkers(parse_checkouts("a", lines, [], None)) == {checker}
        if checker != "overtime":
            assert not checkers(parse_checkouts("a", lines, [(0.5, 1.5)], None))
    assert not checkers(parse_checkouts("a", [asked(1, 0), error(1, 2, is_denial=True)], [], None))

"""What a loop of denied checkouts leaves in the log and in the history."""

from collections import Counter

import pytest

from palserver.history.denials import (
    MAX_NEW_GROUPS,
    OTHER_USERS,
    UNLICENSED,
    WINDOW_S,
    DenialAggregator,
)
from palserver.licensing.usage_log import request_event
from palserver.model.requests import Checkout

DAY_S = 86_400


def event(word="DENIED", why="seats-taken", *, feature="F", address="10.0.0.1", reason="", **who):
    """An event of ann on pc1, unless ``who`` says otherwise."""
    holder = {"user": "ann", "host": "pc1", **who}
    asked = Checkout(
        id=str(holder), feature=feature, version="1", count=1, holder=holder, address=address
    )
    return request_event(word, asked, reason=reason, type=f"urn:palclient:problem:{why}")


def play(timed_events):
    """Return what is listed and counted for pairs of time and event."""
    denials, listed, counts = DenialAggregator(), [], []
    for now, each in timed_events:
        listed += denials.pop_summaries(now)
        more, counted = denials.aggregate([each], {"F"}, now)
        listed += more
        counts += counted
    return listed + denials.pop_summaries(0, flush_all=True), counts


def stands_for(listed):
    """How many denials the lines account for."""
    return sum(each.details.get("repeats") or each.details.get("others") or 1 for each in listed)


def test_a_day_of_one_loop_takes_a_hundred_lines_and_counts_as_one_job():
    """The lines still add up to all denials."""
    listed, counts = play((now, event()) for now in range(0, DAY_S, 10))
    assert len(listed) < 100
    assert stands_for(listed) == len(counts) == DAY_S // 10
    assert sum(each.no_seat for each in counts) == 1
    assert listed[1].lines[-1] == "The denial of ann@pc1 stands for 5 since it was last logged"


def test_a_person_who_tries_again_later_is_listed_at_once():
    """So is another cause, and another machine."""
    tries = [(0, event()), (1, event(why="excluded")), (2, event(host="pc2"))]
    listed, _ = play([*tries, (WINDOW_S + 1, event())])
    assert listed == [each for _, each in tries] + [event()]


@pytest.mark.parametrize("name", ["user", "host", "feature"])
def test_made_up_names_are_bounded_for_their_address_alone(name):
    """A neighbour's denial in the middle of them is listed."""
    loop = [(number / 100, event(**{name: f"x{number}"})) for number in range(5_000)]
    neighbour = event(user="bob", address="10.0.0.2")
    listed, counts = play([*loop[:4_000], (40, neighbour), *loop[4_000:]])
    assert neighbour in listed
    assert stands_for(listed) == len(counts) == 5_001
    assert len(listed) <= MAX_NEW_GROUPS + 4
    rows = Counter((each.feature, each.user) for each in counts)
    assert len(rows) <= MAX_NEW_GROUPS + 3
    assert sum(each.no_seat for each in counts) <= MAX_NEW_GROUPS + 3
    if name == "feature":
        assert rows == {(UNLICENSED, None): 5_000, ("F", "bob"): 1}
    if name == "user":
        assert rows["F", OTHER_USERS] >= 5_000 - MAX_NEW_GROUPS - 1


def test_made_up_users_who_only_wait_are_bounded_too():
    """The totals of the feature still count each of them."""
    steps = ("QUEUED", ""), ("DEQUEUED", "GIVEN UP")
    _, counts = play(
        (0, event(word, user=f"x{number}", reason=reason))
        for number in range(1_000)
        for word, reason in steps
    )
    assert len({each.user for each in counts}) == MAX_NEW_GROUPS + 1
    assert sum(each.event_type == "QUEUED" for each in counts) == 1_000
    assert sum(each.no_seat for each in counts) == 1_000


def test_no_seat_counts_each_job_that_more_seats_would_have_served():
    """Each process is a job. One that got its seat, or that a MAX line held back, is none."""
    events = [
        *(event(user="jobs", pid=pid) for pid in range(500) for _ in range(2)),
        event(user="both"),
        event("QUEUED", user="both"),
        event("DEQUEUED", user="both", reason="GIVEN UP"),
        event("QUEUED", user="died"),
        event("DEQUEUED", user="died", reason="SILENT"),
        event("QUEUED", user="served"),
        event("DEQUEUED", user="served"),
        event("QUEUED", "over-max", user="capped"),
        event("DEQUEUED", user="capped", reason="GIVEN UP"),
        event(why="excluded", user="eve"),
    ]
    _, counts = play((0, each) for each in events)
    jobs = Counter(each.user for each in counts if each.no_seat)
    assert jobs == {"jobs": 500, "both": 1, "died": 1}

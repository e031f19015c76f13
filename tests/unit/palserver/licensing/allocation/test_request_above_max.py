"""A request for more seats than its MAX is denied, because waiting could never help."""

import pytest

from palserver.history.denials import DenialAggregator
from tests.support.simulated.dispatcher import DispatcherHarness
from tests.support.simulated.pools import pool_lines, suite_lines

TEN_SEATS = pool_lines("1 permanent 4", "2 permanent 6")
FOUR_EACH = "MAX 4 A USER ALL_USERS"


@pytest.mark.parametrize("lines", [TEN_SEATS, pool_lines("1 permanent 10 DUP_GROUP=U")])
@pytest.mark.parametrize("earlier_rule", ["", "MAX 6 A HOST pc", "MAX 0 A HOST pc"])
def test_request_is_denied_whatever_else_holds_it_back(lines, earlier_rule):
    master = DispatcherHarness(lines)
    assert master.checkout("held", "bob", count=6) == 201
    master.reread(lines, f"{earlier_rule}\n{FOUR_EACH}")
    assert master.checkout("job", count=5, queue=True) == "too-many-asked"
    assert master.last_response["detail"].startswith(
        "Line 2 of the options file limits USER ann to 4 seats of 'A' (seats requested: 5)."
    )


def test_paused_user_waits():
    master = DispatcherHarness(TEN_SEATS, "MAX 0 A USER ann")
    assert master.checkout("job", count=5, queue=True) == 202
    master.reread(TEN_SEATS)
    assert master.checkout("job", count=5, queue=True) == 201


def test_lowered_max_ends_wait_but_not_lease():
    master = DispatcherHarness(TEN_SEATS)
    master.checkout("held", "bob", count=6)
    assert master.checkout("job", count=5, queue=True) == 202
    master.reread(TEN_SEATS, FOUR_EACH)
    assert master.checkout("job", count=5, queue=True) == "too-many-asked"
    assert master.usage_events[-2].kind == "DEQUEUED"
    assert master.renew("held") == ["held"]
    assert master.checkout("small", count=4) == 201


def test_max_of_suite_applies_while_feature_is_full():
    master = DispatcherHarness(suite_lines("1 permanent 10"), "MAX 4 S USER ann")
    master.checkout("held", "bob", count=10)
    assert master.checkout("job", count=5, queue=True) == "too-many-asked"


@pytest.mark.parametrize("seats, expected", [(5, 202), (2, "too-many-asked")])
@pytest.mark.parametrize("order", [1, -1])
def test_request_waits_only_for_other_license_that_is_large_enough(seats, expected, order):
    lines = [suite_lines("1 permanent 10"), pool_lines(f"1 permanent {seats}")][::order]
    master = DispatcherHarness("\n".join(lines), "MAX 4 S USER ann")
    master.checkout("held", "bob", count=2)
    assert master.checkout("job", count=5, queue=True) == expected


@pytest.mark.parametrize("count, no_seat", [(5, 0), (11, 1)])
def test_denial_is_shortage_only_if_pool_is_too_small(count, no_seat):
    master = DispatcherHarness(TEN_SEATS, FOUR_EACH)
    assert master.checkout("job", count=count) == "too-many-asked"
    _, counted = DenialAggregator().aggregate(master.usage_events, {"A"}, 0.0)
    assert sum(event.no_seat for event in counted) == no_seat

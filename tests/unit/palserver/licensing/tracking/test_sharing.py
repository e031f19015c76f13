"""Seats that checkouts share (DUP_GROUP), and the seats of packages and suites."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from palserver.licensing.tracking.sharing import group_name, group_name_after_relocation
from palserver.model.requests import Usage
from tests.support.simulated.dispatcher import DispatcherHarness
from tests.support.simulated.pools import make_pool, pool_lines, suite_lines


def suite_license(terms):
    """Return a license for suite S of A and B. ``terms`` are the seat count and any keywords."""
    package = 'PACKAGE S acme 1.0 COMPONENTS="A B" OPTIONS=SUITE'
    return f"{package}\nINCREMENT S acme 1.0 permanent {terms}"


@pytest.mark.parametrize(
    "dup_group, sharing_count",
    [("UHD", 1), ("uh", 2), ("U", 3), ("SITE", 4), ("NONE", 0), ("UV", 0)],
)
def test_dup_group_decides_which_holders_share_seat(dup_group, sharing_count):
    """Holders are ``user@host@display``. Each differs from the first in one more field."""
    master = DispatcherHarness(f"FEATURE A acme 1.0 permanent 1 DUP_GROUP={dup_group}")
    assert master.checkout("first", holder="ann@pc@0") == 201
    results = [
        master.checkout(holder, holder=holder)
        for holder in ("ann@pc@0", "ann@pc@1", "ann@lab@1", "bob@x@2")
    ]
    assert results == [201] * sharing_count + ["seats-taken"] * (4 - sharing_count)
    assert master.seats_in_use() == {"A": 1}


def test_member_inherits_shared_seat_when_owner_expires():
    """Two leases share the only seat across a restart. Only "2" is renewed within its 120 s TTL."""
    master = DispatcherHarness("FEATURE A acme 1.0 permanent 1 DUP_GROUP=UH")
    master.checkout("1", holder="ann")
    master.checkout("2", holder="ann")
    original_grant = master.last_response
    master.restart()
    master.advance(100)
    assert master.renew("2") == ["2"]

    master.advance(100)
    assert master.renew("1", "2") == ["2"]
    assert master.checkout("2", holder="ann") == 200
    assert master.last_response == original_grant
    assert master.checkout("3", holder="bob") == "seats-taken"

    master.request(Usage())
    (entry,) = master.last_response["features"][0]["holders"]
    assert entry["holder"] == {"user": "ann", "host": "pc"}

    master.advance(200)
    assert master.checkout("3", holder="bob") == 201


def test_shared_seat_bypasses_queue_and_max_and_lingers_after_last_checkin():
    """Ann's checkouts share one seat, so neither her limit nor the queue blocks them."""
    master = DispatcherHarness(
        "FEATURE A acme 1.0 permanent 1 DUP_GROUP=U", options="MAX 1 A USER ann\nLINGER A 30"
    )
    assert master.checkout("1", holder="ann") == 201
    assert master.checkout("b", holder="bob", queue=True) == 202
    assert master.checkout("2", holder="ann") == 201

    # The seat starts to linger only when the last of Ann's checkouts is checked in.
    master.checkin("1", "b")
    master.advance(60)
    master.checkin("2")
    assert master.checkout("c", holder="bob") == "seats-taken"
    assert master.checkout("3", holder="ann") == 201
    assert master.checkout("4", holder="ann") == 201


def test_max_rule_limits_checkout_that_would_share_seats():
    """All users are on the same host, so DUP_GROUP=H lets them share."""
    limits = "MAX 2 A USER bob\nMAX 0 A USER eve"
    master = DispatcherHarness("FEATURE A acme 1.0 permanent 9 DUP_GROUP=H", limits)
    assert master.checkout("1", holder="ann", count=2) == 201
    assert master.checkout("2", holder="bob", count=4) == "too-many-asked"
    assert master.checkout("3", holder="eve") == "over-max"
    assert master.checkout("4", holder="bob", count=2) == 201
    assert master.seats_in_use() == {"A": 2}


def test_seat_is_shared_only_if_its_line_has_dup_group():
    """One user runs each version twice. Only the checkouts of version 1 can share a seat."""
    master = DispatcherHarness(
        "INCREMENT A acme 1 permanent 1 DUP_GROUP=U\nINCREMENT A acme 2 permanent 1"
    )
    assert master.checkout("0", version="1") == 201
    assert master.checkout("1", version="2") == 201
    assert master.checkout("2", version="1") == 201
    assert master.checkout("3", version="2") == "seats-taken"


def test_borrow_and_lease_of_same_user_take_separate_seats():
    master = DispatcherHarness("FEATURE A acme 1.0 permanent 2 DUP_GROUP=U BORROW")
    assert master.checkout("1", for_s=60) == 201
    assert master.checkout("2") == 201
    assert master.checkout("3", for_s=60) == "seats-taken"


def test_package_components_have_own_versions_and_multiplied_counts():
    """A duplicate PACKAGE line adds nothing, and rules for the package apply to its components."""
    package = 'PACKAGE P acme 1.0 COMPONENTS="A:3.0:2 B"\n'
    master = DispatcherHarness(
        package * 2 + "INCREMENT P acme 1.00 permanent 2", options="EXCLUDE P USER eve"
    )
    assert master.config.features == {"P": 2, "A": 4, "B": 2}
    assert master.checkout("1", holder="ann", count=4, version="3") == 201
    assert master.checkout("2", holder="ann", feature="B", version="3") == "version-not-covered"
    assert master.checkout("3", holder="eve", feature="B") == "excluded"
    assert master.seats_in_use() == {"P": 0, "A": 4, "B": 0}


def test_component_holds_suite_seat_for_life_of_its_lease():
    """Suite S has one seat for components A and B. While Ann uses it for A, Bob cannot get B."""
    master = DispatcherHarness(
        suite_license("1") + "\nINCREMENT A acme 1.0 permanent 1", options="EXCLUDE S USER eve"
    )
    # Eve is excluded from the suite. She takes A's standalone seat, which leaves Ann the suite's.
    assert master.checkout("own", holder="eve") == 201
    assert master.checkout("1", holder="ann") == 201
    assert master.checkout("e", holder="eve", feature="B", queue=True) == "excluded"

    # Renewing Ann's lease also keeps the suite's seat beyond the 120 s TTL.
    master.restart()
    for _ in range(3):
        master.advance(100)
        master.renew("1")
    assert master.checkout("2", holder="bob", feature="B") == "seats-taken"
    assert "'S'" in master.last_response["detail"]

    # Without renewals, the lease expires.
    master.advance(200)
    assert master.seats_in_use() == {"S": 0, "A": 0, "B": 0}


def test_suite_dup_group_shares_suite_seat_but_not_component_seats():
    """With one suite, a user can run each of its components, but only once."""
    master = DispatcherHarness(suite_license("1 SUITE_DUP_GROUP=U"))
    assert master.checkout("0", holder="ann", feature="A") == 201
    assert master.checkout("1", holder="ann", feature="B") == 201
    assert master.checkout("2", holder="ann", feature="A") == "seats-taken"


def test_queues_of_suite_components_are_served_in_arrival_order():
    """Bob waits for component B and then Cy for A. Both need the suite's only seat."""
    master = DispatcherHarness(suite_license("1"))
    master.checkout("1", holder="ann")
    assert master.checkout("2", holder="bob", feature="B", queue=True) == 202
    assert master.checkout("3", holder="cy", queue=True) == 202

    master.checkin("1")
    assert master.checkout("3", holder="cy", queue=True) == 202
    assert master.checkout("2", holder="bob", feature="B", queue=True) == 201


@pytest.mark.long
@pytest.mark.parametrize("seed", range(10))
def test_usage_is_sum_of_each_users_largest_checkout(seed):
    """Compare random checkouts, check-ins, expiries, removals and restarts with a model.

    Suite S has five seats, and the components A and B.
    """
    rng = Random(seed)
    held = {}  # Lease ID -> (user, feature, count).
    master = DispatcherHarness(
        suite_license("5 DUP_GROUP=U"), options="MAX 3 S USER ALL_USERS" if seed % 2 else ""
    )

    def expected_usage(checkouts):
        """Sum each user's largest checkout per pool. Every checkout also uses the suite, S."""
        largest = {pool: Counter() for pool in "SAB"}
        for user, feature, count in checkouts:
            for pool in ("S", feature):
                largest[pool] |= {user: count}
        return {pool: seats.total() for pool, seats in largest.items()}

    for lease_id in map(str, range(200)):
        roll = rng.random()
        released_ids = rng.sample(list(held), min(len(held), rng.randint(1, 3)))
        if roll < 0.7:
            # A checkout must be granted exactly if the model has room for it.
            checkout = (rng.choice("xyz"), rng.choice("SAB"), rng.randint(1, 3))
            released_ids = []
            fits = expected_usage([*held.values(), checkout])["S"] <= 5
            assert master.checkout(lease_id, *checkout) == (201 if fits else "seats-taken")
            held |= {lease_id: checkout} if fits else {}
        elif roll < 0.8:
            master.checkin(*released_ids)
        elif roll < 0.9:
            # Let some leases expire. The TTL is 120 s.
            master.advance(100)
            master.renew(*held.keys() - released_ids)
            master.advance(100)
        else:
            # An administrator removes user x's checkouts of A, and the server restarts.
            master.remove("A", user="x")
            released_ids = [
                held_id for held_id, checkout in held.items() if checkout[:2] == ("x", "A")
            ]
            master.restart()

        # The server and the model must agree on the live leases and on the seats in use.
        held = {
            held_id: checkout for held_id, checkout in held.items() if held_id not in released_ids
        }
        assert master.renew(*held, *released_ids) == list(held)
        assert master.seats_in_use() == expected_usage(held.values())

    # Adding up the logged checkouts and check-ins must give the same usage.
    logged = dict.fromkeys("SAB", 0)
    for event in master.usage_events:
        seats = event.details.get("seats", event.checkout.count)
        logged[event.feature] += {"OUT": seats, "IN": -seats}.get(event.kind, 0)
    assert logged == master.seats_in_use()


def test_each_sharing_checkout_is_logged_but_seat_counts_once():
    """Tools that add up the log's lines rely on this documented behavior."""
    master = DispatcherHarness("FEATURE A acme 1.0 permanent 2 DUP_GROUP=UH")
    assert master.checkout("1") == 201
    assert master.checkout("2") == 201
    assert master.checkout("3") == 201

    master.checkin(*"123")
    assert [event.kind for event in master.usage_events] == ["OUT"] * 3 + ["IN"] * 3
    assert [event.details.get("seats", 1) for event in master.usage_events[:3]] == [1, 0, 0]


def test_largest_member_inherits_shared_seats():
    master = DispatcherHarness("FEATURE A acme 1 permanent 3 DUP_GROUP=U")
    master.checkout("owner", count=3)
    master.checkout("large", count=2)
    master.checkout("small", count=1)
    master.checkin("owner")
    assert master.seats_in_use() == {"A": 2}


def test_member_checked_in_with_owner_does_not_inherit_seat():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 DUP_GROUP=U")
    for lease_id in ("owner", "staying", "leaving"):
        master.checkout(lease_id)
    master.checkin("owner", "leaving")
    assert master.renew("owner", "staying", "leaving") == ["staying"]
    assert master.seats_in_use() == {"A": 1}


def test_reread_with_stricter_dup_group_stops_sharing_across_hosts():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 DUP_GROUP=U")
    assert master.checkout("1", holder="ann@pc") == 201
    assert master.checkout("2", holder="ann@lab") == 201
    master.reread("FEATURE A acme 1 permanent 1 DUP_GROUP=UH")
    assert master.checkout("3", holder="ann@home") == "seats-taken"


def test_checkout_does_not_share_users_seat_of_another_feature():
    master = DispatcherHarness(
        "FEATURE A acme 1 permanent 1 DUP_GROUP=U\nFEATURE B acme 1 permanent 1 DUP_GROUP=U"
    )
    master.checkout("1", holder="ann", feature="A")
    master.checkout("2", holder="ann", feature="B")
    assert master.seats_in_use() == {"A": 1, "B": 1}


@pytest.mark.parametrize("restart", [False, True])
def test_each_shared_seat_counts_under_highest_version_that_runs_on_it(restart):
    master = make_pool("3 permanent 9 DUP_GROUP=U")
    for lease_id, version, count in [("a", "1", 5), ("b", "3", 2), ("c", "2", 1), ("d", "3", 4)]:
        master.checkout(lease_id, version=version, count=count)
    master.checkin("d")
    if restart:
        master.restart()
    assert master.service.state.groups.pool_usage_by_version("A") == {
        ("1", False): 3,
        ("3", False): 2,
    }


def test_larger_member_inherits_seats_ahead_of_member_with_newer_version():
    master = make_pool("2 permanent 3 DUP_GROUP=U")
    for lease_id, version, count in [("owner", "1", 3), ("large", "1", 2), ("new", "2", 1)]:
        master.checkout(lease_id, version=version, count=count)
    master.checkin("owner")
    assert master.seats_in_use() == {"A": 2}


def test_group_on_two_lines_is_named_after_older_version():
    master = make_pool("1 permanent 1 DUP_GROUP=U", "2 permanent 1 DUP_GROUP=U")
    master.checkout("a")
    v1_name = master.table.first_seat("a").grant.group
    master.checkout("b", count=2)
    assert master.table.first_seat("b").grant.group == v1_name


@pytest.mark.parametrize(
    "version, shared_by, keeps_name",
    [("3", "user", True), ("1", "user", False), ("3", "host", False)],
)
def test_moved_group_keeps_name_only_on_line_that_covers_it(version, shared_by, keeps_name):
    master = make_pool("2 permanent 1 DUP_GROUP=U")
    master.checkout("a")
    grant = master.table.first_seat("a").grant
    (line,) = master.config.lines["A"]
    target = replace(line, version=version, shared_by=(shared_by,))
    name = group_name_after_relocation("A", grant, target, [target, line])
    assert name == group_name("A", line if keeps_name else target, grant.holder)


def test_standalone_checkout_does_not_share_seat_of_suite_that_excludes_it():
    terms = "1 permanent 1 DUP_GROUP=U"
    master = DispatcherHarness(suite_lines(terms) + pool_lines(terms), "EXCLUDE S HOST lab")
    assert master.checkout("standalone", holder="bob") == 201
    assert master.checkout("in suite", holder="ann") == 201
    assert master.checkout("a", holder="ann@lab") == "seats-taken"


def test_suite_dup_group_has_no_effect_on_plain_feature():
    master = make_pool("1 permanent 1 SUITE_DUP_GROUP=U")
    master.checkout("a")
    assert master.checkout("b") == "seats-taken"

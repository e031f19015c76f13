"""DUP_GROUP and packages."""

from collections import Counter
from random import Random

import pytest

from palserver.model.requests import Usage
from tests.support.simulated.dispatcher import DispatcherHarness

SUITE = 'PACKAGE S acme 1.0 COMPONENTS="A B" OPTIONS=SUITE\nINCREMENT S acme 1.0 permanent '


@pytest.mark.parametrize(
    "letters, sharing",
    [("UHD", 1), ("uh", 2), ("U", 3), ("SITE", 4), ("NONE", 0), ("UV", 0)],
)
def test_who_shares_a_seat(letters, sharing):
    """Each further holder differs in one more member."""
    master = DispatcherHarness(f"FEATURE A acme 1.0 permanent 1 DUP_GROUP={letters}")
    assert master.checkout("first", "ann@pc@0") == 201
    answers = [
        master.checkout(who, who) for who in ("ann@pc@0", "ann@pc@1", "ann@lab@1", "bob@x@2")
    ]
    assert answers == [201] * sharing + ["seats-taken"] * (4 - sharing)
    assert master.seats_in_use() == {"A": 1}


def test_the_seat_outlives_the_first_window_and_the_master():
    """The second window inherits it with its own ``seq``."""
    master = DispatcherHarness("FEATURE A acme 1.0 permanent 1 DUP_GROUP=UH")
    master.checkout("1")
    master.checkout("2")
    granted = master.last_response
    master.restart()
    master.advance(100)
    assert master.renew("2") == ["2"]
    master.advance(100)
    assert master.renew("1", "2") == ["2"]
    assert master.checkout("2") == 200
    assert master.last_response == granted
    assert master.checkout("3", "bob") == "seats-taken"
    master.request(Usage())
    (listed,) = master.last_response["features"][0]["holders"]
    assert listed["holder"] == {"user": "ann", "host": "pc"}
    master.advance(200)
    assert master.checkout("3", "bob") == 201


def test_a_second_window_passes_the_queue_and_max_and_only_the_last_lingers():
    """It takes nothing from anybody."""
    master = DispatcherHarness(
        "FEATURE A acme 1.0 permanent 1 DUP_GROUP=U", "MAX 1 A USER ann\nLINGER A 30"
    )
    assert [
        master.checkout("1"),
        master.checkout("b", "bob", queue=True),
        master.checkout("2"),
    ] == [
        201,
        202,
        201,
    ]
    master.checkin("1", "b")
    master.advance(60)
    master.checkin("2")
    assert master.checkout("c", "bob") == "seats-taken"
    assert [master.checkout("3"), master.checkout("4")] == [201, 201]


def test_sharing_a_seat_does_not_lift_a_user_over_max():
    """The users of one host share."""
    limits = "MAX 2 A USER bob\nMAX 0 A USER eve"
    master = DispatcherHarness("FEATURE A acme 1.0 permanent 9 DUP_GROUP=H", limits)
    assert master.checkout("1", "ann", count=2) == 201
    assert master.checkout("2", "bob", count=4) == "over-max"
    assert master.checkout("3", "eve") == "over-max"
    assert master.checkout("4", "bob", count=2) == 201
    assert master.seats_in_use() == {"A": 2}


def test_only_seats_of_a_line_that_allows_it_and_covers_the_version_are_shared():
    """The line for version 2 has no DUP_GROUP."""
    master = DispatcherHarness(
        "INCREMENT A acme 1 permanent 1 DUP_GROUP=U\nINCREMENT A acme 2 permanent 1"
    )
    answers = [master.checkout(str(n), version=version) for n, version in enumerate("1212")]
    assert answers == [201, 201, 201, "seats-taken"]


def test_a_borrowed_seat_is_not_shared():
    """Neither as owner nor as guest."""
    master = DispatcherHarness("FEATURE A acme 1.0 permanent 2 DUP_GROUP=U BORROW")
    assert [master.checkout("1", for_s=60), master.checkout("2")] == [201, 201]
    assert master.checkout("3", for_s=60) == "seats-taken"


def test_components_have_their_own_versions_and_multiplied_counts():
    """A copy of the PACKAGE line adds nothing; options for the package cover its components."""
    package = 'PACKAGE P acme 1.0 COMPONENTS="A:3.0:2 B"\n'
    master = DispatcherHarness(
        package * 2 + "INCREMENT P acme 1.00 permanent 2", "EXCLUDE P USER eve"
    )
    assert master.config.features == {"P": 2, "A": 4, "B": 2}
    assert master.checkout("1", count=4, version="3") == 201
    assert master.checkout("2", feature="B", version="3") == "version-not-covered"
    assert master.checkout("3", "eve", "B") == "excluded"
    assert master.seats_in_use() == {"P": 0, "A": 4, "B": 0}


def test_a_component_takes_a_seat_of_its_suite_for_as_long_as_it_is_held():
    """Seats of the component's own line come first, and need none."""
    master = DispatcherHarness(SUITE + "1\nINCREMENT A acme 1.0 permanent 1", "EXCLUDE S USER eve")
    assert [master.checkout("own", "eve"), master.checkout("1")] == [201, 201]
    assert master.checkout("e", "eve", "B", queue=True) == "excluded"
    master.restart()
    for _ in range(3):
        master.advance(100)
        master.renew("1")
    assert master.checkout("2", "bob", "B") == "seats-taken"
    assert "'S'" in master.last_response["detail"]
    master.advance(200)
    assert master.seats_in_use() == {"S": 0, "A": 0, "B": 0}


def test_suite_dup_group_shares_the_suite_but_not_its_components():
    """One user runs both components once."""
    master = DispatcherHarness(SUITE + "1 SUITE_DUP_GROUP=U")
    assert [master.checkout(str(n), "ann", name) for n, name in enumerate("ABA")] == [
        201,
        201,
        "seats-taken",
    ]


def test_the_components_of_a_suite_wait_in_one_order():
    """First come, first served, across the queues."""
    master = DispatcherHarness(SUITE + "1")
    master.checkout("1")
    assert [
        master.checkout("2", "bob", "B", queue=True),
        master.checkout("3", "cy", queue=True),
    ] == [202] * 2
    master.checkin("1")
    assert master.checkout("3", "cy", queue=True) == 202
    assert master.checkout("2", "bob", "B", queue=True) == 201


@pytest.mark.long
@pytest.mark.parametrize("seed", range(10))
def test_use_is_the_sum_of_each_groups_largest_checkout_whatever_happens(seed):
    """Random checkouts, returns, expiries, removals and restarts, against a model."""
    rng, held = Random(seed), {}
    master = DispatcherHarness(
        SUITE + "5 DUP_GROUP=U", "MAX 3 S USER ALL_USERS" if seed % 2 else ""
    )

    def needed(checkouts):
        largest = {pool: Counter() for pool in "SAB"}
        for user, feature, count in checkouts:
            for pool in ("S", feature):
                largest[pool] |= {user: count}
        return {pool: seats.total() for pool, seats in largest.items()}

    for name in map(str, range(200)):
        step, gone = rng.random(), rng.sample(list(held), min(len(held), rng.randint(1, 3)))
        if step < 0.7:
            asked, gone = (rng.choice("xyz"), rng.choice("SAB"), rng.randint(1, 3)), []
            fits = needed([*held.values(), asked])["S"] <= 5
            assert master.checkout(name, *asked) == (201 if fits else "seats-taken")
            held |= {name: asked} if fits else {}
        elif step < 0.8:
            master.checkin(*gone)
        elif step < 0.9:
            master.advance(100)
            master.renew(*held.keys() - gone)
            master.advance(100)
        else:
            master.remove("A", "x")
            gone = [key for key, asked in held.items() if asked[:2] == ("x", "A")]
            master.restart()
        held = {key: asked for key, asked in held.items() if key not in gone}
        assert master.renew(*held, *gone) == list(held)
        assert master.seats_in_use() == needed(held.values())
    logged = dict.fromkeys("SAB", 0)
    for event in master.usage_events:
        seats = event.details.get("seats", event.checkout.count)
        logged[event.feature] += {"OUT": seats, "IN": -seats}.get(event.kind, 0)
    assert logged == master.seats_in_use()


def test_each_window_is_logged_but_the_seat_counts_once():
    """docs/reference/licensing-rules.md says so, for tools that add up the lines of the log."""
    master = DispatcherHarness("FEATURE A acme 1.0 permanent 2 DUP_GROUP=UH")
    assert {master.checkout(name) for name in "123"} == {201}
    master.checkin(*"123")
    assert [event.kind for event in master.usage_events] == ["OUT"] * 3 + ["IN"] * 3
    assert [event.details.get("seats", 1) for event in master.usage_events[:3]] == [1, 0, 0]

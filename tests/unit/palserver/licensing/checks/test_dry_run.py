"""Predicting which current holders a new license would deny."""

from dataclasses import replace
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from palclient.licenses.options.reader import read_options_file
from palserver.licensing.checks.contention import select_contested
from palserver.licensing.checks.dry_run import preview_denials, preview_new_denials
from palserver.model.requests import Checkout
from tests.support.simulated.dispatcher import START_S, DispatcherHarness


def test_smaller_license_is_predicted_to_deny_newest_holder():
    master = DispatcherHarness("FEATURE A acme 1 permanent 2")
    master.checkout("released")
    master.checkout("older")
    master.checkin("released")
    master.checkout("newer")  # Takes the first seat, so seat order differs from grant order.
    one_seat_config = DispatcherHarness("FEATURE A acme 1 permanent 1").config
    denials = preview_denials(one_seat_config, master.table.held_seats("A"), START_S)
    assert list(denials) == ["newer"]


RULES = [
    "EXCLUDE A USER u0",
    "INCLUDE A USER u1",
    "INCLUDE A USER u2",
    "MAX 1 A USER u1",
    "MAX 0 A USER u2",
    "RESERVE 4 A USER u0",
]
rule_lists = st.lists(st.sampled_from(RULES), max_size=3)


@pytest.mark.long
@given(rule_lists, rule_lists, st.sets(st.sampled_from("012345"), max_size=2))
def test_new_denials_match_two_complete_replays(old_rules, new_rules, warned_ids):
    master = DispatcherHarness("FEATURE A acme 1 permanent 6")
    for number in range(6):
        master.checkout(str(number), f"u{number % 3}")
    held = list(master.table.held_checkouts())
    old, new = (
        replace(master.config, options=read_options_file("\n".join(rules).encode()))
        for rules in (old_rules, new_rules)
    )
    old_reasons = {
        key: denial.reason for key, denial in preview_denials(old, held, START_S).items()
    }
    assert preview_new_denials(old, new, held, warned_ids, START_S) == {
        key: denial
        for key, denial in preview_denials(new, held, START_S).items()
        if key in warned_ids or old_reasons.get(key) != denial.reason
    }


LINE_OPTIONS = ["", "", "BORROW=24", "BORROW=24", "DUP_GROUP=H", "OVERDRAFT=5"]
SUITE = "PACKAGE B acme 2 COMPONENTS=A OPTIONS=SUITE"
QUOTA_RULES = [
    *RULES,
    "GROUP g u0 u1\nMAX 3 A GROUP g",
    "MAX 2 A USER ALL_USERS",
    "RESERVE 15 A USER other",
    "BORROW_LOWWATER A 18",
    "EXCLUDE_BORROW A USER u1",
    "MAX_OVERDRAFT A 1",
]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(5))
def test_prediction_matches_a_master_that_receives_the_same_checkouts(seed):
    random = Random(seed)
    for _ in range(40):
        lines = [
            f"INCREMENT A acme {version} permanent {random.choice([2, 9, 20])}"
            f" {random.choice(LINE_OPTIONS)} SIGN={version:012}"
            for version in random.sample([1, 2], random.randint(1, 2))
        ]
        if random.random() < 0.2:
            lines = [SUITE]
        lines.append(f"INCREMENT B acme 2 permanent {random.choice([6, 9])} SIGN=00000000000B")
        options = "\n".join(random.sample(QUOTA_RULES, random.randrange(4)))
        old = DispatcherHarness(
            "\n".join(f"FEATURE {name} acme 2 permanent 99 BORROW=24" for name in "AB")
        )
        new = DispatcherHarness("\n".join(lines), options)
        expected = []
        for key in "01234567":
            request = {
                "holder": f"u{random.randrange(4)}",
                "feature": random.choice("AAAB"),
                "count": random.randint(1, 2),
                "version": random.choice("12"),
                "for_s": random.choice([0, 0, 3600]),
            }
            assert old.checkout(key, **request) == 201
            if (result := new.checkout(key, **request)) != 201:
                expected.append((key, result, new.last_response["detail"]))
        config = replace(new.config, options=read_options_file(options.encode()))
        denials = preview_denials(config, old.table.held_checkouts(), START_S)
        predicted = [(key, denial.reason, denial.detail) for key, denial in denials.items()]
        assert predicted == expected, (lines, options)


@pytest.mark.parametrize(
    "options, expected",
    [
        ("", ""),
        ("EXCLUDE A USER u0", "03"),
        ("MAX 1 A USER u1\nMAX 2 A USER u2", "14"),
        ("RESERVE 1 A USER other", "012345"),
    ],
)
def test_only_checkouts_that_matter_are_replayed(options, expected):
    master = DispatcherHarness("FEATURE A acme 1 permanent 6", options)
    requests = [
        Checkout(id=str(n), feature="A", version="1", count=1, holder={"user": f"u{n % 3}"})
        for n in range(6)
    ]
    contested = select_contested(requests, master.config, master.rules)
    assert "".join(request.id for request in contested) == expected


def test_lingering_seats_and_unlicensed_features_are_not_predicted_to_be_denied():
    lines = "FEATURE A acme 1 permanent 2"
    master = DispatcherHarness(f"{lines}\nFEATURE B acme 1 permanent 1", "LINGER A 600")
    master.checkout("dropped", feature="B")
    master.checkout("lingering")
    master.checkout("held")
    master.checkin("lingering")
    options = read_options_file(b"EXCLUDE A USER ann")
    config = replace(DispatcherHarness(lines).config, options=options)
    assert list(preview_denials(config, master.table.held_checkouts(), START_S)) == ["held"]


def test_holder_who_shares_a_seat_is_not_predicted_to_exceed_a_quota():
    master = DispatcherHarness("FEATURE A acme 1 permanent 9 DUP_GROUP=H")
    for holder in "bob@shared", "ann@own", "ann@shared":
        master.checkout(holder, holder)
    config = replace(master.config, options=read_options_file(b"MAX 1 A USER ann"))
    assert preview_denials(config, master.table.held_checkouts(), START_S) == {}


def test_borrower_is_predicted_to_be_denied_if_a_lease_has_the_last_borrowable_seat():
    master = DispatcherHarness("FEATURE A acme 1 permanent 9 BORROW=24")
    master.checkout("lease")
    master.checkout("first", for_s=3600)
    master.checkout("second", for_s=3600)
    lines = "INCREMENT A acme 1 permanent 9\nINCREMENT A acme 1 permanent 2 BORROW=24 sort=1"
    config = DispatcherHarness(lines).config
    denials = preview_denials(config, master.table.held_checkouts(), START_S)
    assert list(denials) == ["second"]

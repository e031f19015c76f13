"""Predicting which current holders a new license would deny."""

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from palclient.licenses.options.reader import read_options_file
from palserver.licensing.checks.dry_run import preview_denials, preview_new_denials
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

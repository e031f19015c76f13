"""Predicting which current holders a new license would deny."""

from palserver.licensing.checks.dry_run import preview_denials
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

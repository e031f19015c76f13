"""A running program recovers when its only server is rolled back to a lower term."""

import pytest

from tests.simulation.recovery.program import PROMISED_S, ROLLBACK_S, Worth
from tests.simulation.recovery.running import open_program

CLIENTS = pytest.mark.parametrize("words", ["sync", "async keys"])


@pytest.fixture
def program():
    """A program whose server has a snapshot, and is in a much higher term."""
    with open_program() as program:
        program.site.redirect("site", 0)
        program.site.snapshot(0)
        program.site.restore_backup(0)
        yield program
        assert not program.world.faults


def count_seats(program):
    report = program.world.read_usage(program.site.machines[0])
    return sum(pool["in_use"] for pool in report["features"])


@CLIENTS
def test_a_lease_reclaims_its_seat_after_each_rollback(program, words):
    site = program.site
    lease = program.hold(words, "F")
    for _ in range(2):
        term = lease.term
        site.revert(0)
        site.wait(site.world.ttl_s + 1)
        assert lease.valid
        assert lease.term < term
        assert count_seats(program) == 1
        site.restore_backup(0)
        site.wait(PROMISED_S)


@CLIENTS
@pytest.mark.parametrize("call", ["checkout", "usage", "borrow"])
def test_the_second_call_of_an_idle_client_succeeds(program, words, call):
    assert program.call(words, "checkout").worth is Worth.SUCCESS
    program.site.revert(0)
    assert "Try again in ten seconds" in program.call(words, call).text
    program.site.wait(ROLLBACK_S)
    assert program.call(words, call).worth is Worth.SUCCESS
    program.site.wait(5)
    assert count_seats(program) == (call == "borrow")


def test_a_borrowed_seat_stays_valid_and_can_be_returned(program):
    borrowed = program.hold("sync keys", "F")
    borrowed.borrow(for_s=3600)
    other = program.hold("sync keys", "M")
    program.site.revert(0)
    program.site.wait(program.world.ttl_s + 1)
    assert other.valid
    assert borrowed.valid
    assert borrowed.is_borrowed
    borrowed.return_borrowed()
    program.site.wait(PROMISED_S)
    assert borrowed.valid
    assert count_seats(program) == 2

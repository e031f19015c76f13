"""The calls that restart a lease's idle timer."""

from tests.support.simulated.redirects import IDLE_TIMEOUT_S


def test_idle_timer_restarts_when_busy_block_ends(scenario):
    lease = scenario.checkout()
    with lease.busy():
        scenario.simulation.advance(2 * IDLE_TIMEOUT_S)
    assert scenario.stays_valid_over_time(lease, IDLE_TIMEOUT_S - 1)

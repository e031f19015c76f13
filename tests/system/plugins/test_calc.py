"""The example add-in in a real LibreOffice Calc."""

import pytest

from palclient.issuing import PublisherKey
from tests.support.processes.children import wait_until
from tests.system.plugins.customer_site import SHORT_TTL_S

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

FEATURE = "RISK_IND80"
LICENSED = ["1000", "Licensed"]


def run_calc(site):
    return site.run_host("python3", driver="calc_driver.py")


def assert_unlicensed(calc, reason):
    total, status = calc.calculate()
    assert total == "#VALUE!"
    assert reason in status


def test_seat_is_held_from_first_use_until_exit(site):
    with run_calc(site) as calc:
        assert site.seats_in_use() == 0
        assert calc.calculate() == LICENSED
        assert site.seats_in_use() == 1
    assert site.seats_in_use() == 0


def test_server_of_another_publisher_is_rejected(site):
    site.write_license(PublisherKey.generate())
    site.start_server()
    with run_calc(site) as calc:
        assert_unlicensed(calc, "no license from the publisher")


def test_cells_recover_from_full_pool_and_outage(site):
    site.start_server("--ttl", SHORT_TTL_S)
    with run_calc(site) as calc:
        with site.fill_pool(FEATURE):
            assert_unlicensed(calc, "in use")
        wait_until(lambda: calc.calculate() == LICENSED, "the free seat is used")

        site.server.kill()
        wait_until(lambda: calc.calculate() != LICENSED, "the lease expires")
        assert_unlicensed(calc, "reached")
        site.start_server()
        wait_until(lambda: calc.calculate() == LICENSED, "the seat is reclaimed")


def test_cells_recover_from_idle_timeout_and_removal(site):
    site.start_server("--ttl", SHORT_TTL_S, options="TIMEOUTALL 10")
    with run_calc(site) as calc:
        assert calc.calculate() == LICENSED
        wait_until(lambda: site.seats_in_use() == 0, "the idle seat is released")
        assert calc.calculate() == LICENSED

        def has_new_seat():
            assert calc.calculate() == LICENSED
            return site.seats_in_use() == 1

        site.remove_seat(FEATURE)
        wait_until(has_new_seat, "the removed seat is replaced")

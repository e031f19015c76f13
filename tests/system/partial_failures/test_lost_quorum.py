"""What a server without a quorum, and its clients, say under a real partition."""

import sys

import pytest

from tests.support.etcd.cluster import RestartableProcess
from tests.system.partial_failures.triad import LICENSE_PORT, POOL_SEATS, SERVERNAME, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(400)]

UNSURE = "No seats are granted, unless the other two servers still reach each other"
PRINT_PAGE = f"""
import httpx
url = "http://lic3:{LICENSE_PORT}/"
print(httpx.get(url, headers={{"Accept": "text/html"}}, trust_env=False).text)
"""
WAITER = f"""
import palclient
with palclient.checkout("POOL", servers="{SERVERNAME}", count={POOL_SEATS}):
    palclient.checkout("POOL", servers="{SERVERNAME}", wait=20)
"""


def test_outage_is_definite_only_if_two_servers_report_it(triad, tmp_path):
    """The first computer can only reach the tertiary, and the second reaches all three."""
    first_pc, second_pc = triad.clients

    def read_status(pc):
        command = sys.executable, "-m", "palclient", "status", "--usage", "--servers", SERVERNAME
        return pc.run("sh", "-c", '"$@" || true', "sh", *command)

    triad.start()
    waiter = RestartableProcess(first_pc.command(sys.executable, "-c", WAITER), tmp_path / "waiter")
    triad.cleanup.callback(waiter.kill)
    waiter.restart()
    wait_for(lambda: "queued" in read_status(second_pc), "the application is queued")

    for server in triad.primary, triad.secondary:
        for machine in triad.tertiary.machine, first_pc:
            addresses = server.machine.address, machine.address
            triad.network.firewall.add_fault("drop_all", addresses, addresses[::-1])
    triad.wait_for_states("master", "standby", "no_quorum")
    assert read_status(first_pc).startswith(UNSURE)
    assert "No seats" not in read_status(second_pc)
    assert f'state">{UNSURE}' in first_pc.run(sys.executable, "-c", PRINT_PAGE)
    wait_for(lambda: not waiter.is_running, "the application gives up")
    assert f"CheckoutTimeout: {UNSURE}" in waiter.output

    triad.primary.power_off()
    wait_for(lambda: triad.secondary.status().get("state") == "no_quorum", "no quorum is left")
    assert read_status(second_pc).startswith("No seats are granted, and")

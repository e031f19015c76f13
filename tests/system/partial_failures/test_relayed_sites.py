"""Sites where some machines cannot reach the master, and a handover would not serve them all."""

import pytest

from tests.support.processes.children import PythonProcess
from tests.system.partial_failures.faults import TO_LICENSE_PORT, block_license_port
from tests.system.partial_failures.triad import LICENSE_PORT, SERVERNAME, wait_for
from tests.system.partial_failures.workload import MAX_GAP_S, ClientWorkload

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(400)]

TWO_CHECKOUTS = """
import sys
from palclient import Client

with Client(sys.argv[1], timeout=30) as client, client.checkout("POOL") as lease:
    print("holding", flush=True)
    input()
    client.checkout("SPARE").checkin()
    assert not lease.wait_lost(lease.expires_in() + 1)
"""


def test_office_that_lists_only_primary_is_served_after_handover(triad, watch):
    block_license_port(triad.primary, triad.clients[1])
    triad.start()
    ClientWorkload(triad, host="pc2", seats=0, can_relay=False)
    wait_for(triad.secondary.is_master, "an unrelayed client moves the master")
    watch(ClientWorkload(triad, servers=f"{LICENSE_PORT}@lic1")).assert_served(MAX_GAP_S)
    assert "is being relayed by 27000@lic1" in triad.secondary.output


def test_machines_that_reach_different_servers_are_both_served(triad, watch):
    office, laptop = triad.clients
    block_license_port(triad.primary, laptop)
    block_license_port(triad.secondary, office)
    block_license_port(triad.tertiary, office, laptop)
    triad.start()
    workload = ClientWorkload(triad)
    term = triad.current_term()
    visitor = ClientWorkload(triad, host="pc2", seats=0)
    watch(workload).assert_served(MAX_GAP_S)
    assert visitor.times_of("failed") == []
    assert triad.current_term() == term


def test_blocked_office_keeps_seats_while_master_serves_another_machine(triad, watch):
    triad.start()
    workload = ClientWorkload(triad)
    ClientWorkload(triad, host="pc2", seats=0)
    term = triad.current_term()
    block_license_port(triad.primary, triad.clients[0])
    watch(workload, min_s=1.5 * triad.ttl_s).assert_served(MAX_GAP_S)
    assert triad.current_term() == term


def test_forgotten_connection_causes_no_election_or_warning(triad):
    triad.start()
    prefix = triad.clients[0].command()
    with PythonProcess(TWO_CHECKOUTS, SERVERNAME, command_prefix=prefix) as application:
        application.wait_for_line("holding")
        term = triad.current_term()
        # Drop only the connections that are already open.
        triad.primary.filter_packets("ct state new ct mark set 1")
        triad.primary.filter_packets(f"{TO_LICENSE_PORT} ct mark 0 drop")
        application.send_line()
        assert application.wait_for_exit(120) == 0, application.stderr
    assert triad.current_term() == term
    assert "Some clients do not reach the master" not in triad.primary.output

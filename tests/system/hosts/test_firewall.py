"""A client's idle connections are broken by a firewall, an MTU black hole or an address change."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator

import pytest

from tests.support.processes.children import PythonProcess
from tests.system.hosts.machines import VirtualNetwork, create_network, namespace_skip_reason
from tests.system.hosts.servers import MultiHostFakeTriad

HEARTBEAT_S = 0.5
RENEWAL_ATTEMPT_S = 1.0
"""An upper bound for the first renewal attempt, which times out after 1/12 of the 5 s TTL."""

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(120)]

SEAT_HOLDER_SCRIPT = """
import json, sys, time
from pathlib import Path
from unittest.mock import patch
from palclient import Client, Lost, Recovered, Returned, Suspect
from palclient.transport import pool

servers = sys.argv[1]
held, connections = map(int, sys.argv[2:4])
ttl_s = float(sys.argv[4])
events = []
# Otherwise a renewal before the fault would close the idle connections on a slow machine.
pool.SURPLUS_IDLE_TIMEOUT_S = float("inf")

def open_connections():
    # State 01 is ESTABLISHED.
    return sum(line.split()[3] == "01" for line in Path("/proc/net/tcp").open())

# Force a new connection for each request. Concurrent threads would only open as many if no response
# arrived before the last request.
@patch.object(pool.ConnectionPool, "acquire_idle", lambda *_: None)
def open_idle_connections():
    for _ in range(2 * connections):
        if open_connections() < connections:
            client.usage()
    assert open_connections() >= connections, open_connections()

def events_of(kind):
    return [(at, event.lease_id) for at, event in events if isinstance(event, kind)]

with Client(servers, on_event=lambda event: events.append((time.monotonic(), event))) as client:
    leases = [client.checkout("F") for _ in range(held)]
    open_idle_connections()
    events.clear()
    print("holds", open_connections(), "connections", flush=True)
    sys.stdin.readline()
    leases[0].wait_lost(1.3 * ttl_s)
    valid = sum(lease.valid for lease in leases)
    suspect_since = {lease: at for at, lease in events_of(Suspect)}
    suspect_s = [at - suspect_since.get(lease, 0) for at, lease in events_of(Recovered)]
    lost = len(events_of(Lost))
deadline = time.monotonic() + 10
while len(events_of(Returned)) < held and time.monotonic() < deadline:
    time.sleep(0.01)  # another thread reports them
returned = sum(event.confirmed for _, event in events if isinstance(event, Returned))
print(json.dumps({"valid": valid, "lost": lost, "suspects": len(suspect_since),
    "returned": returned, "suspect_s": max(suspect_s, default=0)}), flush=True)
"""
"""Holds seats and idle connections. After a line of input, it reports how its leases fared."""


@pytest.fixture(scope="module")
def triad(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MultiHostFakeTriad]:
    """A running triad in network namespaces, with the client machine pc1."""
    if reason := namespace_skip_reason():
        pytest.skip(reason)
    directory = tmp_path_factory.mktemp("triad")
    with (
        create_network("lic1", "lic2", "lic3", "pc1") as virtual_network,
        MultiHostFakeTriad(virtual_network, {"F": 100}, HEARTBEAT_S, directory) as triad,
    ):
        triad.wait_until_serving(20)
        yield triad


def drop_connections(virtual_network: VirtualNetwork) -> None:
    """Make the firewall silently drop all established connections."""
    virtual_network.firewall.flush_connections()


def change_address(virtual_network: VirtualNetwork) -> None:
    """Give the client's machine a new address."""
    virtual_network.machines["pc1"].change_address(77)


def drop_large_packets(virtual_network: VirtualNetwork) -> None:
    """Silently drop packets of more than 1,200 bytes between the client and the servers."""
    client = virtual_network.machines["pc1"].address
    servers = [virtual_network.machines[name].address for name in ("lic1", "lic2", "lic3")]
    pairs = [pair for server in servers for pair in ((client, server), (server, client))]
    virtual_network.firewall.add_fault("drop_large", *pairs)


@pytest.mark.parametrize(
    "fault, seats, connections, max_failed_attempts",
    [
        (drop_connections, 1, 1, 1),
        (drop_connections, 1, 8, 1),
        (drop_connections, 1, 32, 1),
        (change_address, 1, 8, 1),
        # The responses to batches of 40, 20 and 10 renewals are all too large.
        (drop_large_packets, 40, 1, 3),
    ],
)
def test_client_keeps_seats_when_connections_silently_break(
    triad: MultiHostFakeTriad,
    fault: Callable[[VirtualNetwork], None],
    seats: int,
    connections: int,
    max_failed_attempts: int,
) -> None:
    """A client holds ``seats`` seats and ``connections`` open connections when ``fault`` strikes.

    Packets then vanish without an error. Renewals must recover within ``max_failed_attempts``.
    """
    arguments = (triad.servername, f"{seats}", f"{connections}", f"{triad.ttl_s}")
    command_prefix = triad.network.machines["pc1"].command()
    with PythonProcess(
        SEAT_HOLDER_SCRIPT, *arguments, command_prefix=command_prefix
    ) as application:
        application.wait_for_line("holds")
        fault(triad.network)
        # The application now waits for longer than one TTL, checks in, and reports.
        application.send_line()
        report = json.loads(application.wait_for_line("{"))
        triad.heal()

    assert report["valid"] == seats, report
    assert report["lost"] == 0, report
    assert report["returned"] == seats, report
    # The longest time for which a lease was overdue for renewal.
    assert report["suspect_s"] < max_failed_attempts * RENEWAL_ATTEMPT_S, report

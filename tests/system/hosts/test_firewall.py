"""A client with idle connections behind a stateful firewall, a narrow path, or a new address."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator

import pytest

from tests.support.processes.children import PythonProcess
from tests.system.hosts.machines import Network, network, why_not
from tests.system.hosts.servers import Triad

HEARTBEAT_S = 0.5
ATTEMPT_S = 1.0
"""More than the first attempt at a renewal takes, which is a twelfth of the ttl of 5 s."""

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(120)]

HOLDER = """
import json, sys, time
from pathlib import Path
from unittest.mock import patch
from palclient import Client, Lost, Recovered, Returned, Suspect
from palclient.transport import pool

servers, held, connections, ttl_s = sys.argv[1], *map(int, sys.argv[2:4]), float(sys.argv[4])
events = []
# Otherwise a renewal before the fault would close the idle connections on a slow machine.
pool.SURPLUS_IDLE_TIMEOUT_S = float("inf")

def open_connections():
    return sum(line.split()[3] == "01" for line in Path("/proc/net/tcp").open())

# Each request gets a new connection. A burst of threads would leave as many only if no answer
# came before its last request.
@patch.object(pool.ConnectionPool, "acquire_idle", lambda *_: None)
def open_idle_connections():
    for _ in range(2 * connections):
        if open_connections() < connections:
            client.usage()
    assert open_connections() >= connections, open_connections()

def of(kind):
    return [(at, event.lease_id) for at, event in events if isinstance(event, kind)]

with Client(servers, on_event=lambda event: events.append((time.monotonic(), event))) as client:
    leases = [client.checkout("F") for _ in range(held)]
    open_idle_connections()
    events.clear()
    print("holds", open_connections(), "connections", flush=True)
    sys.stdin.readline()
    leases[0].wait_lost(1.3 * ttl_s)
    valid = sum(lease.valid for lease in leases)
    began = {lease: at for at, lease in of(Suspect)}
    suspect_s = [at - began.get(lease, 0) for at, lease in of(Recovered)]
    lost = len(of(Lost))
until = time.monotonic() + 10
while len(of(Returned)) < held and time.monotonic() < until:
    time.sleep(0.01)  # another thread reports them
returned = sum(event.confirmed for _, event in events if isinstance(event, Returned))
print(json.dumps({"valid": valid, "lost": lost, "suspects": len(began), "returned": returned,
    "suspect_s": max(suspect_s, default=0)}), flush=True)
"""
"""Holds seats with some connections, and reports what became of them after the next line."""


@pytest.fixture(scope="module")
def triad(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Triad]:
    """Three servers, and a client's machine."""
    if reason := why_not():
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("triad")
    with (
        network("lic1", "lic2", "lic3", "pc1") as joined,
        Triad(joined, {"F": 100}, HEARTBEAT_S, folder) as triad,
    ):
        triad.wait_until_serving(20)
        yield triad


def forget(joined: Network) -> None:
    """Let the firewall lose its table."""
    joined.firewall.forget()


def change_address(joined: Network) -> None:
    """Give the client's machine a new address."""
    joined.machines["pc1"].move(77)


def narrow(joined: Network) -> None:
    """Drop packets of more than 1,200 bytes, without a word to their sender."""
    client = joined.machines["pc1"].address
    servers = [joined.machines[name].address for name in ("lic1", "lic2", "lic3")]
    ways = [way for server in servers for way in ((client, server), (server, client))]
    joined.firewall.add("narrow", *ways)


@pytest.mark.parametrize(
    "fault, held, connections, attempts",
    [
        (forget, 1, 1, 1),
        (forget, 1, 8, 1),
        (forget, 1, 32, 1),
        (change_address, 1, 8, 1),
        # Batches of 40, 20 and 10 do not pass: the answers are longer than the requests.
        (narrow, 40, 1, 3),
    ],
)
def test_a_client_keeps_its_seats(
    triad: Triad, fault: Callable[[Network], None], held: int, connections: int, attempts: int
) -> None:
    """So many attempts are lost at most."""
    arguments = (triad.servername, f"{held}", f"{connections}", f"{triad.ttl_s}")
    through = triad.network.machines["pc1"].command()
    with PythonProcess(HOLDER, *arguments, command_prefix=through) as program:
        program.wait_for_line("holds")
        fault(triad.network)
        program.send_line()
        kept = json.loads(program.wait_for_line("{"))
        triad.heal()
    assert kept["valid"] == held, kept
    assert kept["lost"] == 0, kept
    assert kept["returned"] == held, kept
    assert kept["suspect_s"] < attempts * ATTEMPT_S, kept

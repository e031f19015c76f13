"""A failover of three servers on machines of their own, against one on the loopback interface."""

from __future__ import annotations

import tempfile
from functools import partial
from pathlib import Path

from fakeserver import FakeTriad
from tests.bench.pairs import Row, in_turn
from tests.children import LIMIT_S, Child, wait_until
from tests.hosts.machines import network, why_not
from tests.hosts.servers import Triad

HEARTBEAT_S = 0.1

# Sends a signal to the master, and prints the seconds until it has another seat.
CLIENT = """
import os, signal, sys, time
from palclient import Client

servers, master, name = sys.argv[1:]
with Client(servers) as client:
    client.checkout("X").checkin()
    began = time.perf_counter()
    os.kill(int(master), signal.Signals[name])
    with client.checkout("X"):
        print(time.perf_counter() - began)
"""


def failovers(rounds: int) -> list[Row]:
    """Kill and freeze the master.  The machines are network namespaces, which need root."""
    if reason := why_not():
        print(f"The failover on three hosts is not measured: it {reason}.")
        return []
    with (
        tempfile.TemporaryDirectory() as folder,
        network("lic1", "lic2", "lic3", "pc1") as joined,
        Triad(joined, {"X": 100}, HEARTBEAT_S, Path(folder)) as remote,
        FakeTriad(features={"X": 100}, heartbeat_s=HEARTBEAT_S) as local,
    ):
        return [
            in_turn(
                rounds,
                partial(_failover_s, remote, name, joined.machines["pc1"].command()),
                partial(_failover_s, local, name, []),
                what=f"master {word}: a seat on three hosts, beside loopback",
                goal="about 1",
            )
            for word, name in (("killed", "SIGKILL"), ("frozen", "SIGSTOP"))
        ]


def _failover_s(triad: Triad | FakeTriad, signal_name: str, through: list[str]) -> float:
    primary = triad.primary
    wait_until(lambda: triad.wait_until_serving(LIMIT_S) is primary, "the primary is master")
    with Child(CLIENT, triad.servername, str(primary.pid), signal_name, through=through) as client:
        assert client.end() == 0, client.complained
    primary.kill()
    primary.restart()
    return float(client.said[0])

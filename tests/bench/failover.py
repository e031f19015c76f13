"""The time that a client adds to an election after the loss of the master."""

from __future__ import annotations

import statistics
from collections.abc import Callable
from time import monotonic
from typing import TYPE_CHECKING

from tests.bench.counting import counted_client
from tests.bench.pairs import Figure, Row
from tests.children import wait_until

if TYPE_CHECKING:
    from fakeserver import FakeNode, FakeTriad
    from palclient import Client
    from tests.bench.counting import CountingTransport

WAIT_S = 10.0


def losses(rounds: int) -> list[Row | Figure]:
    """Kill and freeze the master.

    The end of the election is in the new master's log, on the clock that the client reads.
    """
    from fakeserver import FakeTriad

    rows: list[Row | Figure] = []
    with (
        FakeTriad(features={"X": 5}) as triad,
        counted_client(triad.servername) as (client, transport),
    ):
        for word, goal, lose, regain in (
            ("killed", "15 ms", triad.primary.kill, triad.primary.restart),
            ("frozen", "15 ms", triad.primary.pause, triad.primary.resume),
        ):
            beyond = [episode(triad, client, transport, lose, regain) for _ in range(rounds)]
            election = statistics.median(e for e, _, _ in beyond)
            cost = sorted(c for _, c, _ in beyond)
            rows.append(
                Row(what=f"master {word}: election (the triad's own time)", ours_s=election)
            )
            rows.append(
                Row(
                    what=f"master {word}: client beyond the election, median of {rounds}",
                    ours_s=statistics.median(cost),
                    goal=goal,
                )
            )
            rows.append(
                Row(
                    what=f"master {word}: client beyond the election, worst of {rounds}",
                    ours_s=cost[-1],
                )
            )
            rows.append(
                Figure(
                    what=f"master {word}: requests of the client until its seat, most",
                    ours=max(n for _, _, n in beyond),
                    goal="<= 12",
                )
            )
    return rows


def encrypted_losses(rounds: int) -> list[Row]:
    """Kill the master of a triad with TLS, and in turn that of one without."""
    from fakeserver import FakeTriad

    with (
        FakeTriad(features={"X": 5}, tls=True) as encrypted,
        FakeTriad(features={"X": 5}) as plain,
        counted_client(encrypted.servername, str(encrypted.ca_file)) as ours,
        counted_client(plain.servername) as other,
    ):

        def beyond_s(triad: FakeTriad, counted: tuple[Client, CountingTransport]) -> float:
            return episode(triad, *counted, triad.primary.kill, triad.primary.restart)[1]

        pairs = [(beyond_s(encrypted, ours), beyond_s(plain, other)) for _ in range(rounds)]
    what = f"master killed: what TLS adds to the client's time, median of {rounds}"
    return [Row(what=what, ours_s=statistics.median(a - b for a, b in pairs), goal="10 ms")]


def black_holes(rounds: int) -> list[Row]:
    """Measure a new client's first checkout while the first node of SERVERNAME never answers.

    That node accepts connections and reads requests; the secondary is master.
    """
    from fakeserver import FakeTriad
    from palclient import Client

    taken_s = []
    with FakeTriad(features={"X": 5}, primary_is_master=False) as triad:
        triad.primary.kill()
        wait_until(lambda: triad.secondary.is_master, "the secondary is master")
        triad.primary.restart()
        wait_until(lambda: triad.primary.state == "standby", "the primary is back")
        triad.primary.blackhole(clients_only=True)
        for _ in range(rounds):
            with Client(triad.servername) as client:
                began = monotonic()
                lease = client.checkout("X")
                taken_s.append(monotonic() - began)
                lease.checkin()
    what = "first checkout, the primary a black hole to clients"
    return [
        Row(what=f"{what}, median of {rounds}", ours_s=statistics.median(taken_s), goal="100 ms"),
        Row(what=f"{what}, worst", ours_s=max(taken_s), goal="100 ms"),
    ]


def episode(
    triad: FakeTriad,
    client: Client,
    transport: CountingTransport,
    lose: Callable[[], None],
    regain: Callable[[], None],
) -> tuple[float, float, int]:
    """Return the seconds of the election, the seconds from there to the seat, and the requests."""
    from palclient.platforms.clock import monotonic as same_clock

    client.checkout("X").checkin()  # the client knows the master and has a warm connection
    lines = len(triad.secondary.report())
    lost_at = same_clock()
    requests = len(transport.sent_at)
    lose()
    lease = client.checkout("X", timeout=WAIT_S)
    granted_at = same_clock()
    requests = len(transport.sent_at) - requests
    at = elected_at(triad.secondary, lines)
    lease.checkin()
    regain()
    wait_until(lambda: triad.primary.is_master, "the primary is master")
    return at - lost_at, granted_at - at, requests


def elected_at(node: FakeNode, lines_before: int) -> float:
    """Return the time in the new master's report log, by the monotonic clock."""
    lines = node.report()[lines_before:]
    return next(float(line["at_s"]) for line in lines if line["event"] == "CONNECTED")

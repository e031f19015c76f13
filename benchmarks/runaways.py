"""Measure a well-behaved client while another floods the server and ignores ``Retry-After``.

Linux only. ``python -m benchmarks.runaways KIND PORT SECONDS HEADERS RUN`` is the flooding client.
It connects to a loopback port, and prints the number of responses with each status.
"""

import asyncio
import json
import os
import ssl
import statistics
import subprocess
import sys
import time
from collections import Counter
from contextlib import suppress
from itertools import count, repeat

from benchmarks import load, sites
from benchmarks.pairs import ROOT, TimingRow, ValueRow
from palclient import PalError
from palclient.events import Lost
from tests.support.etcd.cluster import ETCD

FLOOD_ADDRESS = "127.0.0.2"
CONNECTIONS = 200
HELD_SEATS = 500
"""Enough to fill a page of the usage report."""

TTL_S = 6
PAUSE_S = 0.05
STATUS_REQUEST = b"GET /v1/status HTTP/1.1\r\nhost: [::1]\r\n\r\n"


def _denied_checkouts(client_number):
    """Yield checkout requests by different users for ONE, a feature whose only seat is in use."""
    for serial in count():
        body = load.CHECKOUT_BODY.replace(b'"X"', b'"ONE"').replace(b"ann", b"u%d" % serial)
        yield load.checkout_request(load.make_lease_id(client_number, serial), body)


FLOODS = {
    "usage": lambda _: repeat(load.USAGE_REQUEST),
    "checkouts": lambda number: load.checkout_requests(number, with_checkins=True),
    "denials": _denied_checkouts,
    "handshakes": lambda _: repeat(STATUS_REQUEST),
    "unknown ids": lambda number: repeat(
        load.renewal_request(
            [load.make_lease_id(number, 2**40 + serial) for serial in range(1_000)]
        )
    ),
}


def measure_single_server(rounds):
    """Measure checkouts on a single server during each kind of flood, for 0.5 s per round."""
    with sites.run_single_server("--ttl", TTL_S, has_tls=True) as deployment:
        return _measure_floods(deployment, "one server", rounds / 2)


def measure_triad(rounds):
    """Measure checkouts on a triad during each kind of flood. Skipped without etcd."""
    if not ETCD:
        print("Skipped runaways-triad: it needs etcd. Run `make etcd`.", file=sys.stderr)
        return []
    with sites.run_triad("--ttl", TTL_S, has_tls=True) as deployment:
        return _measure_floods(deployment, "triad", rounds / 2)


def _measure_floods(deployment, name, seconds):
    """Compare checkout latency with and without each flood, and count errors and lost leases."""
    rows = []
    events = []
    errors = []
    with deployment.client(on_event=events.append) as client:
        # Hold leases throughout. This also fills the single-seat pool ONE.
        leases = [client.checkout("ONE"), *(client.checkout("X") for _ in range(HELD_SEATS))]
        # The election term changes if a flood causes a failover.
        initial_term = deployment.master.status()["term"]

        for number, kind in enumerate(FLOODS):
            quiet_s = _measure_checkout_s(client, seconds / 4, errors)

            # A subprocess floods the server, then prints its response counts by HTTP status.
            command = [sys.executable, "-m", "benchmarks.runaways", kind, deployment.master.port]
            command += [seconds, deployment.site.signature_headers.decode(), number]
            with subprocess.Popen(
                list(map(str, command)), cwd=ROOT, stdout=subprocess.PIPE
            ) as flooder:
                flooder.stdout.readline()  # Wait until it has connected.
                flooded_s = _measure_checkout_s(client, seconds, errors)
                statuses = Counter(json.load(flooder.stdout))

            label = f"{name}, checkout in a flood of {kind} : idle"
            rows += [
                TimingRow(
                    label=label,
                    time_s=flooded_s,
                    reference_s=quiet_s,
                    ratio=flooded_s / quiet_s,
                    target="<= 5",
                ),
                ValueRow(label="  responses to the flood", value=statuses.total()),
                ValueRow(label="  rejected as `overloaded`", value=statuses["503"]),
            ]

        lost = {event.lease_id for event in events if isinstance(event, Lost)}
        lost |= {lease.id for lease in leases if not lease.valid}
        term_changes = deployment.master.status()["term"] - initial_term
    return [
        *rows,
        ValueRow(label=f"{name}, failed checkouts", value=len(errors), target="0"),
        ValueRow(label=f"{name}, lost leases of {len(leases)}", value=len(lost), target="0"),
        ValueRow(label=f"{name}, term changes", value=term_changes, target="0"),
    ]


def _measure_checkout_s(client, seconds, errors):
    """Check out repeatedly, and return the median latency. Failures are appended to ``errors``."""
    durations_s = []
    deadline = time.perf_counter() + seconds
    while (started_at := time.perf_counter()) < deadline:
        try:
            with client.checkout("X"):
                durations_s.append(time.perf_counter() - started_at)
        except PalError as error:
            errors.append(error)
            durations_s.append(time.perf_counter() - started_at)
        time.sleep(PAUSE_S)
    return statistics.median(durations_s)


async def _flood_server(kind, port, seconds, headers, run):
    """Flood the benchmark's server, print the response counts by status, and exit the process.

    ``kind`` selects the requests. ``run`` numbers this flood, to give it distinct lease IDs.
    """
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    statuses = Counter()
    # Skip certificate verification, to leave more CPU time for generating load.
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    sites.pin_key_exchange(tls)
    connected = asyncio.Semaphore(0)

    async def send_on_new_connection(requests):
        """Open a TLS connection, send the requests in turn, and count responses by HTTP status."""
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", port, ssl=tls, local_addr=(FLOOD_ADDRESS, 0), limit=2**20
        )
        connected.release()
        try:
            for request in requests:
                writer.write(load.add_headers(request, headers))
                head = await reader.readuntil(b"\r\n\r\n")
                await reader.readexactly(int(head.split(b"content-length: ")[1].split(b"\r")[0]))
                statuses[head[9:12].decode()] += 1  # The three digits after "HTTP/1.1 ".
                # A handshake flood reconnects after every request.
                if kind == "handshakes":
                    return
        finally:
            writer.transport.abort()

    async def reconnect_forever(requests):
        while True:
            with suppress(OSError, EOFError):
                await send_on_new_connection(requests)

    first_client = int(run) * CONNECTIONS
    tasks = [
        asyncio.create_task(reconnect_forever(FLOODS[kind](first_client + n)))
        for n in range(CONNECTIONS)
    ]

    # Wait up to 10 s for the connections, then signal the parent process to start measuring.
    with suppress(TimeoutError):
        async with asyncio.timeout(10):
            for _ in tasks:
                await connected.acquire()
    print("looping", flush=True)
    await asyncio.sleep(seconds)
    print(json.dumps(statuses), flush=True)
    # Skip cleanup: uvloop would log an error for every cancelled TLS connection.
    os._exit(0)


if __name__ == "__main__":
    import uvloop

    kind, port, seconds, headers, run = sys.argv[1:]
    uvloop.run(_flood_server(kind, int(port), float(seconds), headers.encode(), run))

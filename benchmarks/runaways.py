"""A good client beside a program that loops on a server and ignores ``Retry-After``. Linux only.

``python -m benchmarks.runaways KIND PORT SECONDS FIELDS RUN`` is that program. It runs against a
port of this machine, and prints how many answers it got of each status.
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
from benchmarks.pairs import ROOT, Figure, Row
from palclient import PalError
from palclient.events import Lost
from tests.support.etcd.cluster import ETCD

SOURCE = "127.0.0.2"
CONNECTIONS = 200
HELD = 500
"""A full page of the usage report."""

TTL_S = 6
PAUSE_S = 0.05
STATUS = b"GET /v1/status HTTP/1.1\r\nhost: [::1]\r\n\r\n"


def _denials(number):
    for serial in count():
        body = load.BODY.replace(b'"X"', b'"ONE"').replace(b"ann", b"u%d" % serial)
        yield load.checkout_request(load.lease_id_of(number, serial), body)


KINDS = {
    "usage": lambda _: repeat(load.USAGE),
    "checkouts": lambda number: load.checkouts(number, returns=True),
    "denials": _denials,
    "handshakes": lambda _: repeat(STATUS),
    "unknown ids": lambda number: repeat(
        load.renewal_request([load.lease_id_of(number, 2**40 + each) for each in range(1_000)])
    ),
}


def beside_one_server(rounds):
    """Measure beside each kind for half as many seconds as there are rounds."""
    with sites.one_server("--ttl", TTL_S, has_tls=True) as running:
        return _measure(running, "one server", rounds / 2)


def beside_a_triad(rounds):
    """The same on a triad; nothing without etcd (``make etcd``)."""
    if not ETCD:
        print("runaways-triad is left out: it needs etcd. Run `make etcd`.", file=sys.stderr)
        return []
    with sites.three_servers("--ttl", TTL_S, has_tls=True) as running:
        return _measure(running, "triad", rounds / 2)


def _measure(running, name, seconds):
    rows, events, failed = [], [], []
    with running.client(on_event=events.append) as client:
        leases = [client.checkout("ONE"), *(client.checkout("X") for _ in range(HELD))]
        term = running.master.status()["term"]
        for number, kind in enumerate(KINDS):
            quiet_s = _checkout_s(client, seconds / 4, failed)
            command = [sys.executable, "-m", "benchmarks.runaways", kind, running.master.port]
            command += [seconds, running.site.fields.decode(), number]
            with subprocess.Popen(
                list(map(str, command)), cwd=ROOT, stdout=subprocess.PIPE
            ) as loop:
                loop.stdout.readline()
                beside_s = _checkout_s(client, seconds, failed)
                answers = Counter(json.load(loop.stdout))
            what = f"{name}, checkout beside {kind} : quiet"
            rows += [
                Row(
                    what=what,
                    ours_s=beside_s,
                    other_s=quiet_s,
                    ratio=beside_s / quiet_s,
                    goal="<= 5",
                ),
                Figure(what="  answers to the loop", ours=answers.total()),
                Figure(what="  of them `overloaded`", ours=answers["503"]),
            ]
        lost = {event.lease_id for event in events if isinstance(event, Lost)}
        lost |= {lease.id for lease in leases if not lease.valid}
        terms = running.master.status()["term"] - term
    return [
        *rows,
        Figure(what=f"{name}, failed checkouts", ours=len(failed), goal="0"),
        Figure(what=f"{name}, lost leases of {len(leases)}", ours=len(lost), goal="0"),
        Figure(what=f"{name}, changes of term", ours=terms, goal="0"),
    ]


def _checkout_s(client, seconds, failed):
    taken_s, until = [], time.perf_counter() + seconds
    while (began := time.perf_counter()) < until:
        try:
            with client.checkout("X"):
                taken_s.append(time.perf_counter() - began)
        except PalError as error:
            failed.append(error)
            taken_s.append(time.perf_counter() - began)
        time.sleep(PAUSE_S)
    return statistics.median(taken_s)


async def _run_away(kind, port, seconds, fields, run):
    tls, statuses = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), Counter()
    # The loop needs its CPU time for the load.
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.set_ecdh_curve(sites.KEY_EXCHANGE)
    connected = asyncio.Semaphore(0)

    async def use_one_connection(requests):
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", port, ssl=tls, local_addr=(SOURCE, 0), limit=2**20
        )
        connected.release()
        try:
            for request in requests:
                writer.write(load.with_fields(request, fields))
                head = await reader.readuntil(b"\r\n\r\n")
                await reader.readexactly(int(head.split(b"content-length: ")[1].split(b"\r")[0]))
                statuses[head[9:12].decode()] += 1
                if kind == "handshakes":
                    return
        finally:
            writer.transport.abort()

    async def loop(requests):
        while True:
            with suppress(OSError, EOFError):
                await use_one_connection(requests)

    first = int(run) * CONNECTIONS
    tasks = [asyncio.create_task(loop(KINDS[kind](first + n))) for n in range(CONNECTIONS)]
    with suppress(TimeoutError):
        async with asyncio.timeout(10):
            for _ in tasks:
                await connected.acquire()
    print("looping", flush=True)
    await asyncio.sleep(seconds)
    print(json.dumps(statuses), flush=True)
    # uvloop complains of each TLS connection that is cancelled.
    os._exit(0)


if __name__ == "__main__":
    import uvloop

    kind, port, seconds, fields, run = sys.argv[1:]
    uvloop.run(_run_away(kind, int(port), float(seconds), fields.encode(), run))

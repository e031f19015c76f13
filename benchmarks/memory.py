"""Measure a server's garbage collections, and its memory as clients reconnect. Linux only."""

import random
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks import admin, sites
from benchmarks.campus import TTL_S, ClientFleet
from benchmarks.pairs import TimingRow, ValueRow
from benchmarks.renewal_load import count_connections, renew_steadily
from benchmarks.throttle import process_cpu_s
from palserver.web.garbage import CHECK_INTERVAL_S
from palserver.web.listener import raise_descriptor_limit
from tests.support.processes.servers import ServerProcess

RECONNECTING_CLIENTS = 2_000
RECONNECTS_PER_ROUND = 3


def measure_reconnects(rounds):
    """Measure the memory per client as all clients repeatedly disconnect and come back."""
    raise_descriptor_limit()
    generator = random.Random(0)
    numbers = list(range(RECONNECTING_CLIENTS))
    with ExitStack() as stack:
        base_kib = ClientFleet(stack, 1).memory_kib()
        fleet = ClientFleet(stack, RECONNECTING_CLIENTS)
        for reconnects in range(1, rounds * RECONNECTS_PER_ROUND + 1):
            generator.shuffle(numbers)
            fleet.reconnect(numbers)
            if reconnects % RECONNECTS_PER_ROUND == 0:
                kib = round((fleet.memory_kib() - base_kib) / RECONNECTING_CLIENTS, 1)
                label = f"memory per client after {reconnects} reconnects each, KiB"
                yield ValueRow(label=label, value=kib)


def measure_collections(_rounds):
    """Time a full garbage collection on a busy server, without and with its frozen objects."""
    with tempfile.TemporaryDirectory() as directory, ServerProcess(Path(directory)) as server:
        site = sites.SiteCredentials(Path(directory), has_tls=True)
        site.write_license([server], server.vendor)
        site.start(server, "--ttl", TTL_S, clock_offset_s=0)
        deployment = sites.Deployment(site, server.servername, server)
        lease_ids = deployment.checkout_seats(admin.CLIENTS)
        yield TimingRow(
            label=f"CPU per full collection, {admin.CLIENTS:,} seats only", time_s=_collect(server)
        )
        with renew_steadily(deployment, lease_ids):
            time.sleep(1.5 * CHECK_INTERVAL_S)
            time_s = _collect(server)
            reference_s = _collect(server, "gc.unfreeze()")
        label = f"the same, {count_connections(admin.CLIENTS):,} connections, frozen : unfrozen"
        yield TimingRow(
            label=label, time_s=time_s, reference_s=reference_s, ratio=time_s / reference_s
        )


def _collect(server, preparation="pass"):
    before_s = process_cpu_s(server.process.pid)
    server.exec_python(f"import gc; {preparation}; gc.collect()")
    return process_cpu_s(server.process.pid) - before_s

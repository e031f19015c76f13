"""Compare a triad with an earlier commit's: ``make bench BASELINE=COMMIT``. Linux only."""

import os
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from itertools import count, islice
from pathlib import Path

from benchmarks import load
from benchmarks.pairs import measure_pairs
from benchmarks.throttle import process_cpu_s
from tests.support.etcd.cluster import ETCD, EtcdCluster
from tests.support.etcd.triad import PalserverTriad

CHECKOUTS = 100

_client_numbers = count()


def measure_checkouts(rounds):
    """Compare the three servers' CPU time for a checkout and check-in. It excludes etcd's."""
    baseline_python = os.environ.get("BASELINE_PYTHON")
    if not baseline_python or not ETCD:
        return []
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        etcd = stack.enter_context(EtcdCluster(Path(directory)))
        measures = []
        for name, python in ("current", sys.executable), ("baseline", baseline_python):
            triad = stack.enter_context(PalserverTriad(Path(directory, name), etcd))
            triad.write_license(X="permanent 5")
            for node in triad.nodes:
                # Replace the interpreter, and make it import its own palserver.
                node.command[:1] = ["env", "-u", "PYTHONPATH", python]
            measures.append(partial(_measure_cpu_s, triad, triad.start()))
        label = "triad CPU per checkout and check-in : baseline"
        return [measure_pairs(rounds, *measures, label=label, target="1.05")]


def _measure_cpu_s(triad, master):
    requests = load.checkout_requests(next(_client_numbers), with_checkins=True)
    before_s = sum(process_cpu_s(node.pid) for node in triad.nodes)
    list(load.send_concurrently(master.port, [islice(requests, 2 * CHECKOUTS)]))
    return (sum(process_cpu_s(node.pid) for node in triad.nodes) - before_s) / CHECKOUTS

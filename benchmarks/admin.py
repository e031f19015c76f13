"""Measure how much routine administration disturbs a busy master. Linux only.

``make bench PARTS=admin CLIENTS=50000`` changes the number of clients. They share connections if
the open file limit does not allow one each.
"""

import os
import subprocess
import sys
import tempfile
import time
from base64 import b64decode
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from statistics import median

import httpx

from benchmarks import sites
from benchmarks.admin_tasks import Administrator, write_records
from benchmarks.pairs import TimingRow, ValueRow
from benchmarks.renewal_load import count_connections, renew_steadily
from palclient.events import Lost
from palserver.triad.history.backup import SERVER_KEY
from tests.support.processes.children import wait_until
from tests.support.processes.servers import HOST

CLIENTS = int(os.environ.get("CLIENTS") or 15_000)
REAL_CLIENTS = 10
REAL_TTL_S = 12
"""Real clients renew often, so that every long task meets some of their requests."""

TTL_S = 3_600
UNDISTURBED_S = 3
BACKUP_TIMEOUT_S = 120


def measure_single_server(_rounds):
    """Run each task once on a single server."""
    with _run_site(sites.run_single_server) as (deployment, options_file, lease_ids):
        yield from _measure_tasks(deployment, options_file, lease_ids, "single", deployment.master)


def measure_triad(_rounds, role):
    """Run each task once on the "master" or the "standby", while the third server is stopped."""
    with _run_site(sites.run_triad) as (deployment, options_file, lease_ids):
        standby, tertiary = deployment.standbys
        # Reports read a stopped server's history from its backup in etcd.
        wait_until(lambda: _has_all_backups(deployment), "the backups end", BACKUP_TIMEOUT_S)
        tertiary.stop()
        servers = {"master": deployment.master, "standby": standby}
        yield from _measure_tasks(deployment, options_file, lease_ids, role, servers[role])


def _has_all_backups(deployment):
    time.sleep(1)
    everything = {"key": "AA==", "range_end": "AA==", "keys_only": True}
    response = httpx.post(f"{deployment.etcd_url}/v3/kv/range", json=everything, trust_env=False)
    keys = [b64decode(entry["key"]).decode() for entry in response.json()["kvs"]]
    return sum("history/" in key and key.endswith(f"/{SERVER_KEY}") for key in keys) == 3


@contextmanager
def _run_site(run_servers):
    with tempfile.TemporaryDirectory() as directory:
        options_file = Path(directory, "site.opt")
        options_file.write_text("# No rules yet.\n")
        records = Path(directory, "records")
        write_records(records, CLIENTS)
        flags = "--ttl", TTL_S, "--options", options_file
        with run_servers(*flags, has_tls=True, initial_state=records) as deployment:
            yield deployment, options_file, deployment.checkout_seats(CLIENTS)


def _measure_tasks(deployment, options_file, lease_ids, role, server):
    """Yield the renewal latency during each task on ``server``, and then any failures."""
    connections = count_connections(CLIENTS)
    events = []
    failed_tasks = 0
    with ExitStack() as stack:
        take_sample = stack.enter_context(renew_steadily(deployment, lease_ids))
        for _ in range(REAL_CLIENTS):
            client = stack.enter_context(deployment.client(on_event=events.append))
            stack.enter_context(client.checkout("X", ttl=REAL_TTL_S))
        first_term = deployment.master.status()["term"]
        time.sleep(UNDISTURBED_S)  # Let the server finish recording the checkouts.
        take_sample()
        time.sleep(UNDISTURBED_S)
        samples = [take_sample()]
        reference_s = median(samples[0].latencies_s)
        with closing(
            Administrator(server, deployment.site, options_file, CLIENTS)
        ) as administrator:
            for name, task in administrator.list_tasks().items():
                started_at = time.monotonic()
                failed_tasks += not _try_task(task)
                label = f"{role}: renewal during {name} ({time.monotonic() - started_at:.1f} s)"
                samples.append(take_sample())
                time_s = median(samples[-1].latencies_s)
                ratio = time_s / reference_s
                yield TimingRow(
                    label=label, time_s=time_s, reference_s=reference_s, ratio=ratio, target="<= 5"
                )
        slowest_s = max(max(sample.latencies_s) for sample in samples)
        yield TimingRow(label=f"slowest renewal, {connections:,} connections", time_s=slowest_s)
        failures = {
            "elections": deployment.master.status()["term"] - first_term,
            "failed tasks": failed_tasks,
            "refused renewals": sum(sample.refused for sample in samples),
            "leases that real clients lost": sum(isinstance(event, Lost) for event in events),
        }
        for label, value in failures.items():
            yield ValueRow(label=label, value=value, target="0")
        if deployment.standbys:
            yield ValueRow(label="relayed requests", value=_count_relayed_requests(deployment))


def _try_task(task):
    try:
        task()
    except (AssertionError, httpx.HTTPError, subprocess.TimeoutExpired) as error:
        print(f"A task failed: {error!r}", file=sys.stderr)
        return False
    return True


def _count_relayed_requests(deployment):
    url = f"https://{HOST}:{deployment.standbys[0].port}/metrics"
    text = httpx.get(url, verify=deployment.site.client_tls, trust_env=False).text
    return float(text.partition("\npalserver_relayed_requests_total ")[2].split()[0])

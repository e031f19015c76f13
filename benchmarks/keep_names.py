"""Measure how much a pass of ``keep-names`` disturbs checkouts, with full files. Linux only."""

import re
import shutil
import tempfile
import time
from contextlib import ExitStack, closing
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

from benchmarks.admin_tasks import DAYS, write_records
from benchmarks.pairs import TimingRow, ValueRow
from palclient import Client, PalError
from palserver.events.event import AuditEvent
from palserver.events.file import EventDatabase
from palserver.history.usage_counter import local_day
from palserver.state_dir.debug_log import BACKUP_COUNT, MAX_FILE_BYTES
from tests.support.etcd.cluster import ETCD, EtcdCluster
from tests.support.etcd.triad import PalserverTriad
from tests.support.old_names import log_section, shorten_retention_hour, start_of_day_s

EVENTS = 900_000
USERS = 5_000
GRACE_PERIOD_S = 40
"""The pass begins this long after the start. Until then, the usual checkouts are measured."""

WARM_UP_S = 15
PASS_TIMEOUT_S = 300
PAUSE_S = 0.02


def measure_passes(_rounds):
    """Measure a first pass, which deletes half a year, and a daily one, which keeps nearly all."""
    with tempfile.TemporaryDirectory() as directory:
        records = Path(directory, "records")
        _write_full_files(records)
        for server_count in (1, 3) if ETCD else (1,):
            for keep_days in (DAYS // 2, DAYS - 1):
                with tempfile.TemporaryDirectory() as site:
                    yield from _measure_pass(Path(site), records, server_count, keep_days)


def _write_full_files(state_dir):
    write_records(state_dir, USERS)
    (state_dir / "events.db").unlink()
    days = [local_day(time.time()) - timedelta(days=age) for age in range(DAYS, 0, -1)]
    with closing(EventDatabase(state_dir)) as events:
        for day in days:
            start_us = round(start_of_day_s(day) * 1e6)
            fields = "workstation-1234.design.example", "192.0.2.100", 1, "x" * 20
            numbers = range(EVENTS // DAYS + 1)
            events.add(
                [AuditEvent(start_us + n, "checkout", "F", f"user{n}", *fields) for n in numbers]
            )
    days_per_file = DAYS // (BACKUP_COUNT + 1)
    users = ["a-user-with-a-long-name"] * (MAX_FILE_BYTES // days_per_file // 53)
    for number in range(BACKUP_COUNT + 1):
        first = (BACKUP_COUNT - number) * days_per_file
        text = "".join(log_section(day, *users) for day in days[first : first + days_per_file])
        (state_dir / f"debug.log.{number}".removesuffix(".0")).write_text(text)


def _measure_pass(directory, records, server_count, keep_days):
    with ExitStack() as stack:
        etcd = stack.enter_context(EtcdCluster(directory)) if server_count == 3 else None
        site = _create_site(directory, etcd, keep_days)
        stack.enter_context(site)
        for node in site.nodes:
            shutil.copytree(records, node.state_dir)
        started_at = time.monotonic()
        master = site.start()
        first_term = master.status()["term"]
        client = stack.enter_context(Client(site.servername))
        _time_checkouts(client, lambda: time.monotonic() > started_at + WARM_UP_S)
        usual_s = _time_checkouts(client, lambda: time.monotonic() > started_at + GRACE_PERIOD_S)
        during_s = _time_checkouts(
            client, lambda: all("Deleted the names" in node.output for node in site.nodes)
        )
        pass_s = time.monotonic() - started_at - GRACE_PERIOD_S
        slowest_s, reference_s = (max(filter(None, times)) for times in (during_s, usual_s))
        name = "triad" if etcd else "single"
        yield TimingRow(
            label=f"{name}, keep-names {keep_days}: slowest checkout ({pass_s:.0f} s)",
            time_s=slowest_s,
            reference_s=reference_s,
            ratio=slowest_s / reference_s,
            target="<= 4",
        )
        yield ValueRow(label="  failed checkouts", value=during_s.count(None), target="0")
        yield ValueRow(label="  elections", value=master.status()["term"] - first_term, target="0")
        peak_mb = max(map(_read_peak_memory_mb, site.nodes))
        yield ValueRow(label="  peak memory", value=peak_mb, unit="MB", target="<= 250")


def _create_site(directory, etcd, keep_days):
    """Return an unstarted triad or, without ``etcd``, one that consists of a single server."""
    program = shorten_retention_hour(GRACE_PERIOD_S)
    endpoints = etcd or SimpleNamespace(urls=[], relays=None)
    site = PalserverTriad(directory, endpoints, "--keep-names", keep_days, program=program)
    if not etcd:
        del site.nodes[1:]
        command = site.primary.command
        del command[command.index("--node") : command.index("--keep-names")]
        site.write_license()
    return site


def _time_checkouts(client, is_done):
    """Return the duration of each checkout until ``is_done()``, or None for one that failed."""
    durations_s = []
    deadline = time.monotonic() + PASS_TIMEOUT_S
    while not is_done():
        assert time.monotonic() < deadline, "the pass did not finish"
        started_at = time.perf_counter()
        try:
            with client.checkout("F"):
                durations_s.append(time.perf_counter() - started_at)
        except PalError:
            durations_s.append(None)
        time.sleep(PAUSE_S)
    return durations_s


def _read_peak_memory_mb(node):
    status = Path(f"/proc/{node.pid}/status").read_text()
    return round(int(re.search(r"VmHWM:\s*(\d+)", status)[1]) * 1024 / 1e6)

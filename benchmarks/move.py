"""Measure a migration: running clients are redirected to a new server, and the old one is killed.

``python -m benchmarks.move INI`` runs one client process. It prints a line once it holds its
leases, and then a JSON report on them for each line on stdin.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from benchmarks.pairs import ROOT, ValueRow
from palclient import Client, Lease, Lost, plan_redirect

PROCESSES = 30
LEASES_PER_PROCESS = 100
LEASE_POLL_INTERVAL_S = 0.2
USAGE_POLL_INTERVAL_S = 2.0
# How long to keep monitoring after the leases on the old server would have expired.
EXTRA_WAIT_S = 10.0


def measure_migration(_rounds: int) -> list[ValueRow]:
    """Redirect running clients, kill the old server, and report whether their leases survive.

    This runs only once, because it takes longer than the default TTL.
    """
    from benchmarks.sites import run_single_server

    with (
        run_single_server() as old,
        run_single_server() as new,
        tempfile.TemporaryDirectory() as directory,
        ExitStack() as stack,
    ):
        ini_files = [Path(directory, f"client{number}.ini") for number in range(PROCESSES)]
        processes = [stack.enter_context(_start_client(ini, old.servername)) for ini in ini_files]
        (ttl_s,) = {_read_report(process)["ttl_s"] for process in processes}

        plan_redirect(directory, to=new.servername).apply()
        old.master.kill()
        killed_at = time.monotonic()
        moved_s = float("inf")
        peak_in_use = 0
        while (elapsed_s := time.monotonic() - killed_at) < ttl_s + EXTRA_WAIT_S:
            in_use = new.master.pool("X")["in_use"]
            peak_in_use = max(peak_in_use, in_use)
            if in_use >= PROCESSES * LEASES_PER_PROCESS:
                moved_s = min(moved_s, elapsed_s)
            time.sleep(USAGE_POLL_INTERVAL_S)

        for process in processes:
            print(file=process.stdin, flush=True)
        reports = [_read_report(process) for process in processes]
        renewed = sum(
            new.master.renews(grant_id) for report in reports for grant_id in report["ids"]
        )
        # Grants are numbered consecutively, so this also counts short-lived duplicates.
        grants = new.master.checkout(feature="X").body["seq"] - 1

    expected = f"{PROCESSES * LEASES_PER_PROCESS:,}"
    label = f"{expected} leases redirected, TTL {ttl_s:g} s"
    invalid = sum(report["invalid"] for report in reports)
    min_remaining_s = round(min(report["min_remaining_s"] for report in reports))
    return [
        ValueRow(label=f"{label}: ever invalid", value=invalid, target="0"),
        ValueRow(label=f"{label}: held by the new server", value=renewed, target=expected),
        ValueRow(label=f"{label}: peak seats in use", value=peak_in_use, target=expected),
        ValueRow(label=f"{label}: total grants", value=grants, target=expected),
        ValueRow(label=f"{label}: migration time", value=round(moved_s, 0), unit="s"),
        ValueRow(
            label=f"{label}: minimum time to expiry", value=min_remaining_s, unit="s", target="> 0"
        ),
    ]


def _start_client(ini: Path, servername: str) -> subprocess.Popen[str]:
    """Write an INI file for ``servername``, and start a client process that uses it."""
    ini.write_text(f"[License]\nSERVERNAME={servername}\n", encoding="ascii")
    command = [sys.executable, "-m", __name__, str(ini)]
    return subprocess.Popen(
        command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )


def _read_report(process: subprocess.Popen[str]) -> dict[str, Any]:
    assert process.stdout is not None
    report: dict[str, Any] = json.loads(process.stdout.readline())
    return report


class LeaseMonitor:
    """Records which leases were ever lost or expired, and the minimum time to expiry."""

    def __init__(self) -> None:
        self.invalid_ids: set[str] = set()
        self.min_remaining_s = float("inf")

    def on_event(self, event: object) -> None:
        """Record the ID of a lost lease."""
        if isinstance(event, Lost):
            self.invalid_ids.add(event.lease_id)

    def poll_leases(self, leases: list[Lease], stop_event: threading.Event) -> None:
        """Sample every lease's time to expiry until stopped."""
        while not stop_event.wait(LEASE_POLL_INTERVAL_S):
            for lease in leases:
                remaining_s = lease.expires_in()
                self.min_remaining_s = min(self.min_remaining_s, remaining_s)
                if remaining_s <= 0:
                    self.invalid_ids.add(lease.id)


def run_client(ini: str) -> None:
    """Hold leases until stdin closes, and print a JSON report on them for each input line."""
    monitor = LeaseMonitor()
    stop_event = threading.Event()
    with Client(ini=ini, on_event=monitor.on_event, timeout=60) as client:
        leases = [client.checkout("X") for _ in range(LEASES_PER_PROCESS)]
        threading.Thread(target=monitor.poll_leases, args=(leases, stop_event), daemon=True).start()
        print(json.dumps({"ttl_s": leases[0].grant.ttl_s}), flush=True)
        for _ in sys.stdin:
            ids = [lease.grant.id for lease in leases]
            report = {
                "invalid": len(monitor.invalid_ids),
                "min_remaining_s": monitor.min_remaining_s,
                "ids": ids,
            }
            print(json.dumps(report), flush=True)
        stop_event.set()


if __name__ == "__main__":
    run_client(sys.argv[1])

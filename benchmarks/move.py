"""A site moves to a new server while its programs run, and the old server is killed.

``python -m benchmarks.move INI`` is one of the programs. It prints a line when it has its leases,
and answers each line of its input with what has happened to them so far, as JSON.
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

from benchmarks.pairs import ROOT, Figure
from palclient import Client, Lease, Lost, plan_redirect

PROCESSES, LEASES = 30, 100  # of each process
WATCH_EVERY_S, COUNT_EVERY_S = 0.2, 2.0
# The programs are watched for this long after their leases at the old server would have ended.
AFTER_S = 10.0


def moves(_rounds: int) -> list[Figure]:
    """Measure once, since that takes longer than the default ttl."""
    from benchmarks.sites import one_server

    with (
        one_server() as old,
        one_server() as new,
        tempfile.TemporaryDirectory() as folder,
        ExitStack() as stack,
    ):
        files = [Path(folder, f"desktop{number}.ini") for number in range(PROCESSES)]
        programs = [stack.enter_context(_start(each, old.servername)) for each in files]
        (ttl_s,) = {_read(each)["ttl_s"] for each in programs}
        plan_redirect(folder, to=new.servername).apply()
        old.master.kill()
        killed_at, moved_s, most = time.monotonic(), float("inf"), 0
        while (passed_s := time.monotonic() - killed_at) < ttl_s + AFTER_S:
            in_use = new.master.pool("X")["in_use"]
            most = max(most, in_use)
            if in_use >= PROCESSES * LEASES:
                moved_s = min(moved_s, passed_s)
            time.sleep(COUNT_EVERY_S)
        for each in programs:
            print(file=each.stdin, flush=True)
        found = [_read(each) for each in programs]
        renewed = sum(new.master.renews(grant_id) for each in found for grant_id in each["ids"])
        # The server numbers its grants, so a seat that was given twice for a moment counts too.
        grants = new.master.checkout(feature="X").body["seq"] - 1
    due = f"{PROCESSES * LEASES:,}"
    what = f"{due} leases redirected, ttl {ttl_s:g} s"
    invalid = sum(each["invalid"] for each in found)
    least_s = round(min(each["least_s"] for each in found))
    return [
        Figure(what=f"{what}: with an invalid moment", ours=invalid, goal="0"),
        Figure(what=f"{what}: held by the new server", ours=renewed, goal=due),
        Figure(what=f"{what}: most seats in use there", ours=most, goal=due),
        Figure(what=f"{what}: its grants in all", ours=grants, goal=due),
        Figure(what=f"{what}: until all have moved", ours=round(moved_s, 0), unit="s"),
        Figure(what=f"{what}: least time left", ours=least_s, unit="s", goal="> 0"),
    ]


def _start(ini: Path, servername: str) -> subprocess.Popen[str]:
    ini.write_text(f"[License]\nSERVERNAME={servername}\n", encoding="ascii")
    command = [sys.executable, "-m", __name__, str(ini)]
    return subprocess.Popen(
        command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )


def _read(program: subprocess.Popen[str]) -> dict[str, Any]:
    assert program.stdout is not None
    report: dict[str, Any] = json.loads(program.stdout.readline())
    return report


class Watch:
    """Notes each lease that is reported as lost or seen as invalid, and the least time left."""

    def __init__(self) -> None:
        self.invalid: set[str] = set()
        self.least_s = float("inf")

    def hear(self, event: object) -> None:
        """Take an event of the client."""
        if isinstance(event, Lost):
            self.invalid.add(event.lease_id)

    def keep_looking(self, leases: list[Lease], has_ended: threading.Event) -> None:
        """Look at every lease several times a second."""
        while not has_ended.wait(WATCH_EVERY_S):
            for lease in leases:
                left_s = lease.expires_in()
                self.least_s = min(self.least_s, left_s)
                if left_s <= 0:
                    self.invalid.add(lease.id)


def run_program(ini: str) -> None:
    """Hold the leases until the input ends."""
    watch, has_ended = Watch(), threading.Event()
    with Client(ini=ini, on_event=watch.hear, timeout=60) as client:
        leases = [client.checkout("X") for _ in range(LEASES)]
        threading.Thread(target=watch.keep_looking, args=(leases, has_ended), daemon=True).start()
        print(json.dumps({"ttl_s": leases[0].grant.ttl_s}), flush=True)
        for _ in sys.stdin:
            ids = [lease.grant.id for lease in leases]
            report = {"invalid": len(watch.invalid), "least_s": watch.least_s, "ids": ids}
            print(json.dumps(report), flush=True)
        has_ended.set()


if __name__ == "__main__":
    run_program(sys.argv[1])

"""``palclient demo``: show that a seat survives two failovers of a fake triad.

After each step, the demo checks what the client and the triad report. The exit code indicates
whether all checks passed.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from time import monotonic, sleep
from typing import TYPE_CHECKING

from palclient.cli.browser import open_browser
from palclient.cli.exit_codes import ExitCode
from palclient.cli.output import print_json, print_message, print_result, styled
from palclient.client.client import Client
from palclient.client.lease import Lease
from palclient.events import Event, Lost, Reacquired
from palclient.platforms.extras import format_requirement

if TYPE_CHECKING:
    from fakeserver import Control, FakeTriad

FEATURE = "RISK_IND80"
SEATS = 5
STEP_TIMEOUT_S = 10.0  # A step normally takes about a tenth of this.
BROWSER_TIMEOUT_S = 5.0  # A browser normally starts in one or two seconds.
# Three checks in each of the triad's five states, one after each failover, and one at the end.
EXPECTED_CHECKS = 5 * 3 + 2 + 1

# Scripts identify steps and checks by their text in --json, so only the console rewords them.
_CONSOLE_WORDING = {
    "a whole lease time": "one full TTL",
    "lease time": "TTL",
    "the secondary serves": "the secondary takes over",
    "primary thawed": "primary resumed",
    "it is master again": "master again",
    "the seat is held, and was never lost": "seat kept without interruption",
    "it is counted once": "seat counted exactly once",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``palclient demo`` to the parser."""
    parser.add_argument("--json", action="store_true", help="print the timeline as JSON")
    parser.add_argument("--page", action="store_true", help="also open the dashboard in a browser")
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Start a fake triad and run the failover demo. Exit with 0 only if all checks pass."""
    try:
        from fakeserver import Control, FakeTriad
    except ImportError as error:
        print_message(f"The demo needs {error.name}: install {format_requirement('fakeserver')}.")
        return ExitCode.USAGE
    timeline = DemoTimeline(print_entries=not options.json)
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="palclient-demo-"))
        start_s = monotonic()
        triad = stack.enter_context(FakeTriad(features={FEATURE: SEATS}, primary_is_master=True))
        timeline.add_step("three server processes started on loopback", monotonic() - start_s)
        if options.page:
            _open_dashboard(stack.enter_context(Control(triad)))
        _run_steps(timeline, triad, Path(directory) / "Palisade_NetworkClient.ini")
        if options.json:
            print_json({"kept": timeline.all_passed, "steps": timeline.entries})
        else:
            timeline.print_total()
        if options.page and sys.stdin.isatty():
            print_message("The servers will keep running until you press Enter.")
            sys.stdin.readline()
    return ExitCode.OK if timeline.all_passed else ExitCode.FAILED


def _open_dashboard(control: Control) -> None:
    """Open the triad's dashboard, and wait for the browser to load it."""
    print_message(f"Page: {control.page}")
    if open_browser(control.page):
        control.wait_for_page(BROWSER_TIMEOUT_S)


def _display_text(text: str) -> str:
    """Return the console wording of a step or check."""
    for json_text, console_text in _CONSOLE_WORDING.items():
        text = text.replace(json_text, console_text)
    return text


class DemoTimeline:
    """Records the demo's steps and checks with timestamps, optionally printing each one."""

    def __init__(self, *, print_entries: bool) -> None:
        self._print_entries = print_entries
        self._start_s = monotonic()
        self.entries: list[dict[str, object]] = []

    def add_step(self, text: str, took_s: float | None = None) -> None:
        """Add a step, and how many seconds it took."""
        took_ms = None if took_s is None else round(took_s * 1000, 1)
        at_s = self._add_entry(step=text, took_ms=took_ms)
        took = "" if took_ms is None else styled(f"{took_ms:8.1f} ms", "cyan", sys.stdout)
        self._print(f"{at_s:7.3f} s  {_display_text(text):<62} {took}".rstrip())

    def add_check(self, text: str, *, passed: bool, actual: object = "") -> None:
        """Record the result of a check, and the value that was observed."""
        self._add_entry(promise=text, kept=passed, found=str(actual))
        result = "ok" if passed else f"FAILED: {actual}"
        style = "green" if passed else "red"
        self._print(f"{'':11}- {_display_text(text)}: {styled(result, style, sys.stdout)}")

    @property
    def all_passed(self) -> bool:
        """Whether every expected check ran and passed."""
        return self._count_passed() == EXPECTED_CHECKS

    def print_total(self) -> None:
        """Print how many checks passed."""
        style = "green" if self.all_passed else "red"
        self._print(
            styled(f"{self._count_passed()} of {EXPECTED_CHECKS} checks passed.", style, sys.stdout)
        )

    def _count_passed(self) -> int:
        return sum(entry.get("kept") is True for entry in self.entries)

    def _add_entry(self, **fields: object) -> float:
        at_s = monotonic() - self._start_s
        self.entries.append({"at_ms": round(at_s * 1000, 1), **fields})
        return at_s

    def _print(self, line: str) -> None:
        if self._print_entries:
            print_result(line)


def _run_steps(timeline: DemoTimeline, triad: FakeTriad, ini: Path) -> None:
    """Check out a seat, fail and restore the primary twice, then check the seat back in."""
    triad.wait_for_master(timeout=STEP_TIMEOUT_S)
    triad.write_ini(ini)
    timeline.add_step(f"INI file written: SERVERNAME={triad.servername}")
    events: list[Event] = []
    # The user's TLS and proxy settings are meant for real servers.
    with Client(ini=ini, tls=False, proxy="none", on_event=events.append) as client:
        start_s = monotonic()
        with client.checkout(FEATURE) as lease:
            text = f"seat checked out: {FEATURE}, lease time {lease.grant.ttl_s:g} s"
            timeline.add_step(text, monotonic() - start_s)
            scenario = FailoverScenario(
                timeline=timeline, triad=triad, client=client, lease=lease, events=events
            )
            primary = triad.primary
            failback = "it is master again (PRIMARY_IS_MASTER)"
            scenario.check_state(master="primary")
            scenario.fail_primary("primary killed (SIGKILL): the secondary serves", primary.kill)
            scenario.restore_primary(f"primary restarted: {failback}", primary.restart)
            scenario.fail_primary("primary frozen (SIGSTOP): the secondary serves", primary.pause)
            scenario.restore_primary(f"primary thawed: {failback}", primary.resume)
            start_s = monotonic()  # Time the check-in, which happens on leaving the block.
        timeline.add_step("seat returned", monotonic() - start_s)
        in_use = client.usage()[0].in_use
        timeline.add_check(
            f"all {SEATS} seats are free again", passed=in_use == 0, actual=f"{in_use} in use"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class FailoverScenario:
    """Fails and restores the primary server, checking that the lease survives each step."""

    timeline: DemoTimeline
    triad: FakeTriad
    client: Client
    lease: Lease
    events: list[Event]

    def fail_primary(self, text: str, action: Callable[[], None]) -> None:
        """Take down the primary with ``action``, and check that the secondary renews the seat."""
        start_s = monotonic()
        action()
        # This request blocks until a new master has been elected.
        self.client.usage(timeout=STEP_TIMEOUT_S)
        self.timeline.add_step(text, monotonic() - start_s)
        self.check_state(master="secondary")
        ttl_s = self.lease.grant.ttl_s
        is_lost = self.lease.wait_lost(ttl_s)
        self.timeline.add_step(f"a whole lease time ({ttl_s:g} s) has passed")
        self.timeline.add_check(
            "the new master renews the seat",
            passed=not is_lost and self.lease.valid,
            actual=self.lease.state.value,
        )

    def restore_primary(self, text: str, action: Callable[[], None]) -> None:
        """Restore the primary with ``action``, and check that it becomes the master again."""
        start_s = monotonic()
        action()
        while not self.triad.primary.is_master and monotonic() < start_s + STEP_TIMEOUT_S:
            sleep(0.005)
        self.timeline.add_step(text, monotonic() - start_s)
        self.check_state(master="primary")

    def check_state(self, *, master: str) -> None:
        """Check that ``master`` is the only master, and that our seat is held and counted once."""
        pool = self.client.usage(timeout=STEP_TIMEOUT_S)[0]
        masters = [node.role for node in self.triad.nodes if node.is_master]
        self.timeline.add_check(
            f"the {master} is the only master",
            passed=masters == [master],
            actual=masters or "no master",
        )
        losses = [event for event in self.events if isinstance(event, (Lost, Reacquired))]
        self.timeline.add_check(
            "the seat is held, and was never lost",
            passed=self.lease.valid and not losses,
            actual=losses or self.lease.state.value,
        )
        holder_pids = [seat.holder.pid for seat in pool.holders]
        self.timeline.add_check(
            "it is counted once",
            passed=holder_pids == [os.getpid()] and pool.in_use == 1,
            actual=f"{pool.in_use} in use by processes {holder_pids}",
        )

"""Run `applications` against a triad, and measure what a fault does to them."""

import sys
import time
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from tests.support.etcd.cluster import RestartableProcess
from tests.system.partial_failures.triad import POLL_INTERVAL_S, POOL_SEATS, SERVERNAME, wait_for

MAX_GAP_S = 30
"""Only tells a recovery from an outage. The measured gaps are printed after the run."""

MAX_WATCH_S = 45.0

STEADY_PERIOD_S = 12.0
"""Outlasts an etcd lease and a handover, which can interrupt service well after the fault."""

MAX_STEADY_GAP_S = 2.5


class WorkloadResult(NamedTuple):
    """What the applications experienced.

    Attributes:
        gap_s: The longest time between two new checkouts. It is 1 s without any fault.
        extra_grants: How often the competitor got a seat of the full pool.
    """

    gap_s: float
    lost_leases: int
    extra_grants: int

    def describe(self):
        """Return the figures for the table at the end of a run."""
        return f"{self.gap_s:5.1f} s, {self.lost_leases} leases lost"

    def assert_served(self, max_gap_s):
        """Check that checkouts resumed in time, and that the holders kept their seats."""
        assert self.gap_s <= max_gap_s, self
        assert self.lost_leases == 0, self
        assert self.extra_grants == 0, self


class ClientWorkload:
    """Starts the applications on a client machine. They run until the triad is closed."""

    def __init__(self, triad, *, host="pc1", can_relay=True, servers=SERVERNAME, seats=POOL_SEATS):
        """Start the client applications on ``host``, and wait for their first checkout attempt.

        They hold ``seats`` seats. Without ``can_relay``, only a handover brings them to a master.
        """
        self._ttl_s = triad.ttl_s
        script = Path(__file__).with_name("applications.py")
        # Linux shares the CPU among sessions, so setsid keeps the servers from starving clients.
        machine = triad.network.machines[host]
        flags = [] if can_relay else ["--no-relay"]
        command = machine.command("setsid", sys.executable, script, servers, seats, *flags)
        self._program = RestartableProcess(command, triad.directory / host)
        self._program.environment = triad.client_settings
        triad.cleanup.callback(self._program.kill)
        self._program.restart()
        wait_for(lambda: self.times_of("granted") or self.times_of("failed"), "the first checkout")
        self._started_at = time.monotonic()

    def times_of(self, kind):
        """Return the times of all events of a kind, in order."""
        assert self._program.is_running, self._program.output
        lines = self._program.output.split("\n")[:-1]
        return sorted(float(line.split()[1]) for line in lines if line.startswith(f"{kind} "))

    def watch(self, *, min_s=0.0, max_s=MAX_WATCH_S):
        """Wait from ``min_s`` to ``max_s`` for steady service. Return the whole run's outcome."""
        since = time.monotonic()
        time.sleep(min_s)
        while time.monotonic() < since + max_s and not self._is_steady(since):
            time.sleep(POLL_INTERVAL_S)
        gap_start, gap_end = self.longest_gap(self._started_at)
        return WorkloadResult(
            gap_s=gap_end - gap_start,
            lost_leases=len(self.times_of("lost")),
            extra_grants=len(self.times_of("overdrawn")),
        )

    def longest_gap(self, since):
        """Return the start and end of the longest time without a checkout, from ``since`` on."""
        return max(self._gaps(since), key=lambda gap: gap[1] - gap[0])

    def count_starts(self, outcome, since):
        """Count the applications that were "granted" or "failed", except in the longest gap."""
        gap_start, gap_end = self.longest_gap(since)
        starts = self.times_of(f"start-of-{outcome}")
        return sum(at > since and not gap_start < at < gap_end for at in starts)

    def _gaps(self, since):
        """Return the (start, end) intervals between successful checkouts, from ``since`` to now."""
        grants = [at for at in self.times_of("granted") if at > since]
        return pairwise([since, *grants, time.monotonic()])

    def _is_steady(self, since):
        """Whether checkouts have worked for a while, during which every lease was renewed."""
        recoveries = [end for start, end in self._gaps(since) if end - start > MAX_STEADY_GAP_S]
        recovered_at = max(recoveries, default=since)
        has_renewed = self.times_of("held-until")[-1] > recovered_at + self._ttl_s
        return has_renewed and time.monotonic() > recovered_at + STEADY_PERIOD_S

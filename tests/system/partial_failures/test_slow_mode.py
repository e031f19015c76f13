"""With default settings, a triad keeps serving while its quorum depends on slow machines.

The slowness lasts until the servers have timed their writes again.
SLOW_S=300 makes it five minutes.
"""

import os
import signal
import sys
import time
from pathlib import Path

import pytest

from tests.support.etcd.cluster import RestartableProcess
from tests.system.partial_failures.faults import limit_cpu
from tests.system.partial_failures.triad import (
    DEFAULT_TTL_S,
    NORMAL_FAILOVER_S,
    POOL_SEATS,
    SERVERNAME,
    wait_for,
)
from tests.system.partial_failures.workload import ClientWorkload

SLOW_S = float(os.environ.get("SLOW_S") or 80)

MAX_PAUSE_S = 30
MIN_STARTED_SHARE = 0.8
MAX_FAILOVER_S = 45
MAX_RECOVERY_S = 70

pytestmark = [pytest.mark.slow, pytest.mark.real, pytest.mark.timeout(SLOW_S + 500)]


@pytest.fixture
def ttl_s():
    return DEFAULT_TTL_S


@pytest.fixture
def assert_keeps_serving(record_property):
    """Return a function that watches a workload for SLOW_S, and checks what it experienced."""

    def watch_and_check(workload):
        since = time.monotonic()
        outcome = workload.watch(min_s=SLOW_S, max_s=SLOW_S)
        started = workload.count_starts("granted", since)
        total = started + workload.count_starts("failed", since)
        record_property("gap", f"{outcome.describe()}, {started} of {total} other starts worked")
        outcome.assert_served(MAX_PAUSE_S)
        assert started >= MIN_STARTED_SHARE * total
        wait_for_renewals(workload, since)

    return watch_and_check


def wait_for_renewals(workload, since):
    """Wait until every lease has been renewed after ``since``, since a run may be below a TTL."""
    wait_for(lambda: workload.times_of("held-until")[-1] > since + DEFAULT_TTL_S, "the renewals")
    assert not workload.times_of("lost")
    assert not workload.times_of("overdrawn")


def slow_down(disks, flush_s):
    for disk in disks.values():
        disk.delay_s = flush_s


def is_in_slow_mode(server):
    return server.status().get("failover_s", 0) > NORMAL_FAILOVER_S


def start_waiters(triad, count):
    """Start the `waiters` script, and return its process once all of them are queued."""
    script = Path(__file__).with_name("waiters.py")
    command = triad.clients[1].command("setsid", sys.executable, script, SERVERNAME, count)
    waiters = RestartableProcess(command, triad.directory / "waiters")
    triad.cleanup.callback(waiters.kill)
    waiters.restart()
    wait_for(lambda: waiters.output, "the applications are queued")
    return waiters


@pytest.mark.parametrize("flush_s", [0.3, 0.5])
def test_triad_serves_on_three_slow_disks_and_recovers(
    triad, disks, assert_keeps_serving, record_property, flush_s
):
    triad.start()
    workload = ClientWorkload(triad)
    slow_down(disks, flush_s)
    assert_keeps_serving(workload)

    slow_down(disks, 0)
    recovered_at = time.monotonic()
    triad.wait_for_normal_failover(MAX_RECOVERY_S)
    record_property("gap", f"{time.monotonic() - recovered_at:5.1f} s until slow mode ended")
    workload.watch().assert_served(MAX_PAUSE_S)


def test_slow_mode_ends_on_disks_that_are_always_somewhat_slow(triad, disks):
    """The normal lease copes with these flushes, but an interruption can start slow mode."""
    triad.start()
    workload = ClientWorkload(triad)
    slow_down(disks, 0.5)
    wait_for(lambda: all(map(is_in_slow_mode, triad.servers)), "slow mode starts")
    slow_down(disks, 0.12)
    triad.wait_for_normal_failover()
    workload.watch().assert_served(MAX_PAUSE_S)
    assert not any(map(is_in_slow_mode, triad.servers))


@pytest.mark.parametrize("stopped, slow", [("tertiary", "primary"), ("primary", "tertiary")])
def test_triad_serves_with_one_stopped_server_and_one_slow_disk(
    triad, disks, assert_keeps_serving, stopped, slow
):
    triad.start()
    getattr(triad, stopped).stop()
    workload = ClientWorkload(triad)
    disks[getattr(triad, slow)].delay_s = 0.5
    assert_keeps_serving(workload)


def test_triad_serves_with_tenth_of_core_for_each_machine(triad, assert_keeps_serving):
    triad.start()
    workload = ClientWorkload(triad)
    for server in triad.servers:
        limit_cpu(triad, server, cores=0.1)
    assert_keeps_serving(workload)


def test_leases_and_queue_survive_loss_of_master_on_slow_disks(triad, disks, record_property):
    """The master's machine also leads etcd, which is the worst case."""
    for server in triad.servers:
        triad.write_license(server, POOL=POOL_SEATS, SPARE=1000, SINGLE=1)
    triad.start()
    triad.move_etcd_leader(triad.primary)
    workload = ClientWorkload(triad)
    waiters = start_waiters(triad, count=5)
    slow_down(disks, 0.5)
    wait_for(lambda: all(map(is_in_slow_mode, triad.servers)), "slow mode starts")
    slow_since = time.monotonic()
    wait_for(lambda: workload.times_of("start-of-granted")[-1] > slow_since + 10, "new seats")

    # The secondary may have taken over, and there is no failback in slow mode.
    master = triad.primary if triad.primary.is_master() else triad.secondary
    # Unplug it first, because a lost machine does not close its connections.
    master.machine.set_link("down")
    lost_at = time.monotonic()
    master.power_off()
    wait_for(lambda: workload.times_of("start-of-granted")[-1] > lost_at, "a successor serves")
    _, resumed_at = workload.longest_gap(lost_at)
    record_property("gap", f"{resumed_at - lost_at:5.1f} s until a successor served")
    assert resumed_at - lost_at <= MAX_FAILOVER_S
    wait_for_renewals(workload, resumed_at)

    waiters.process.send_signal(signal.SIGUSR1)
    wait_for(lambda: not waiters.is_running, "each waiter gets the seat")
    assert waiters.output.splitlines() == ["queued", "[0, 1, 2, 3, 4]"]

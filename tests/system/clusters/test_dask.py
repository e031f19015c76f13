"""Test the Dask integration: one seat per worker, or a budget that all tasks share."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest

from fakeserver import FakeTriad
from palclient import CheckoutDenied, Client, ConfigError, LeaseLost, NoServerReachable, seat
from palclient.redirect import plan_redirect
from tests.support.processes.children import wait_until
from tests.system.clusters.recipes import (
    FEATURE,
    THREE_SEAT_TRIAD,
    assert_released_as_documented,
    assert_seats_checked_in,
    assert_seats_expire,
    documented_releases,
    hold_until_removed,
    holder_pids,
    seats_in_use,
    start_module,
    suspend_task,
    write_recipe,
)

pytestmark = [
    pytest.mark.real,
    pytest.mark.filterwarnings("ignore"),
    THREE_SEAT_TRIAD,
]

DASK_LEASE_TIMEOUT_S = 2.0
"""Dask's lease-timeout in the tests that wait for it."""


@contextmanager
def dask_cluster(
    workers: int, threads: int = 1, lease_timeout_s: float = 30.0, **options: Any
) -> Iterator[Any]:
    """Start a local Dask scheduler and workers, and yield a connected Dask client."""
    import dask
    from distributed import Client as DaskClient
    from distributed import LocalCluster

    locks = {"lease-timeout": f"{lease_timeout_s}s", "lease-validation-interval": "200ms"}
    with (
        dask.config.set({"distributed.scheduler.locks": locks}),
        LocalCluster(
            n_workers=workers, threads_per_worker=threads, dashboard_address=None, **options
        ) as cluster,
        DaskClient(cluster) as client,
    ):
        yield client


def get_worker_pid(_: int) -> int:
    """A short task that returns the pid of the worker that runs it."""
    time.sleep(0.02)
    return os.getpid()


def echo_with_seat(number: int, budget: Any, duration_s: float = 0.0) -> int:
    """A task that holds one of the budget's seats for ``duration_s``, and returns ``number``."""
    with budget.seat():
        time.sleep(duration_s)
        return number


class NullBudget:
    """A stand-in for ``SeatBudget`` that does no licensing, as a performance baseline."""

    def seat(self) -> Any:
        """Return a context that does nothing."""
        return nullcontext()


def crash_on_first_attempt(budget: Any, marker_file: Path) -> None:
    """A task that kills its worker while holding a seat, and succeeds when Dask retries it."""
    with budget.seat():
        if not marker_file.exists():
            marker_file.touch()
            os.kill(os.getpid(), signal.SIGKILL)


# ------------------------------------------------------------------------------------------ recipes


@pytest.mark.parametrize("name", ["dask_seats.py", "dask_budget.py"])
def test_dask_recipe_runs_and_releases_seats(name: str, triad: FakeTriad, tmp_path: Path) -> None:
    with start_module(triad, tmp_path, write_recipe(name, tmp_path).stem) as child:
        assert child.wait_for_exit() == 0, child.stderr
    # The guide's script prints the results of its three tasks.
    assert child.stdout_lines == ["[5, 5, 4]"]
    assert_seats_checked_in(triad)


# ------------------------------------------------------------------------------ one seat per worker


@pytest.mark.triad(features={FEATURE: 1})
def test_worker_without_seat_runs_no_tasks(triad: FakeTriad) -> None:
    """Two workers compete for one seat. The second takes over when the first is killed."""
    from palclient.integrations.dask import SeatPlugin

    warnings: list[str] = []
    with dask_cluster(workers=2) as client:
        client.subscribe_topic("warn", lambda event: warnings.append(event[1]))
        client.register_plugin(SeatPlugin(FEATURE, servers=triad.servername, ttl=1))
        (holder_pid,) = holder_pids(triad)
        assert set(client.gather(client.map(get_worker_pid, range(50)))) == {holder_pid}
        wait_until(lambda: bool(warnings), "the client is warned about the queued worker")
        assert "number 1 of 1 in the queue" in warnings[0]

        tasks = client.map(get_worker_pid, range(50, 200))
        os.kill(holder_pid, signal.SIGKILL)
        wait_until(
            lambda: holder_pids(triad) not in ({holder_pid}, set()), "the other worker has the seat"
        )
        assert triad.journal.named("expired")
        wait_until(lambda: triad.usage()["features"][0]["queued"] == 1, "a new worker waits")
        # A new worker is sent tasks before the scheduler knows that it has no seat.
        assert set(client.gather(tasks)) <= {holder_pid, *holder_pids(triad)}


@pytest.mark.slow
@pytest.mark.triad(features={FEATURE: 1})
def test_worker_without_seat_hands_back_resource_constrained_tasks(triad: FakeTriad) -> None:
    """Dask keeps tasks that need resources in a separate queue, which must be emptied too."""
    from distributed import Event

    from palclient.integrations.dask import SeatPlugin

    def has_constrained_task(dask_worker: Any) -> bool:
        return bool(dask_worker.state.constrained)

    with (
        Client(triad.servername) as other_client,
        dask_cluster(workers=1, resources={"GPU": 1}) as client,
    ):
        finish = Event()
        # This task occupies the only GPU, so the next one waits on the worker.
        _running = client.submit(finish.wait, 60, resources={"GPU": 1}, priority=1)
        task = client.submit(get_worker_pid, 1, resources={"GPU": 1})
        wait_until(
            lambda: any(client.run(has_constrained_task).values()), "the task waits on the worker"
        )
        # Another client takes the only seat.
        with other_client.checkout(FEATURE):
            client.register_plugin(SeatPlugin(FEATURE, servers=triad.servername))
            wait_until(
                lambda: not any(client.run(has_constrained_task).values()),
                "the task is handed back",
            )
        finish.set()
        # The worker got the freed seat, and then ran the task, which returns its pid.
        assert {task.result()} == holder_pids(triad)


@pytest.mark.slow
def test_restarted_and_closed_workers_release_seats(triad: FakeTriad) -> None:
    """Workers must check their seats in on a restart, and when the cluster scales down."""
    from palclient.integrations.dask import SeatPlugin

    with dask_cluster(workers=2) as client:
        client.register_plugin(SeatPlugin(FEATURE, servers=triad.servername, ttl=1))
        old_pids = holder_pids(triad)
        client.restart()
        wait_until(
            lambda: seats_in_use(triad) == 2 and not holder_pids(triad) & old_pids,
            "both new workers have seats",
        )
        client.cluster.scale(0)
        assert_seats_checked_in(triad)


def test_seat_of_killed_worker_expires(triad: FakeTriad) -> None:
    """A killed worker cannot check in, so its seat must expire.

    Dask's replacement worker takes its own seat, which unregistering the plugin releases.
    """
    from palclient.integrations.dask import SeatPlugin

    with dask_cluster(workers=1) as client:
        client.register_plugin(SeatPlugin(FEATURE, servers=triad.servername, ttl=1))
        (worker_pid,) = holder_pids(triad)
        os.kill(worker_pid, signal.SIGKILL)
        wait_until(
            lambda: not holder_pids(triad) <= {worker_pid}, "the replacement worker has a seat"
        )
        client.unregister_worker_plugin(f"palclient-{FEATURE}")
        assert_seats_expire(triad)


def use_seat_until_removed(ini: Path, path: Path) -> None:
    """A task that creates a file, and verifies that its seat is held until the file is removed."""
    with seat(FEATURE, ini=ini) as lease:
        path.touch()
        while path.exists():
            lease.ensure_held()
            time.sleep(0.02)


def test_workers_and_budgets_follow_redirect(
    triad: FakeTriad, triad_ini: Path, tmp_path: Path
) -> None:
    """When the INI file names a new triad, no running task fails and no worker is paused."""
    from palclient.integrations.dask import SeatBudget, SeatPlugin

    settings = {"ini": triad_ini, "ttl": 8}
    marker_file = tmp_path / "running"
    with FakeTriad(features={FEATURE: 3}) as new_triad, dask_cluster(workers=1) as client:
        new_triad.wait_until_serving()
        client.register_plugin(SeatPlugin(FEATURE, **settings))
        with SeatBudget(FEATURE, 2, **settings) as budget:
            task = client.submit(use_seat_until_removed, triad_ini, marker_file)
            wait_until(marker_file.exists, "the task runs")
            plan_redirect(triad_ini, to=new_triad.servername).apply(journal=tmp_path / "journal")
            for node in triad.nodes:
                node.kill()
            # One seat for the worker, and two for the budget.
            wait_until(lambda: seats_in_use(new_triad) == 3, "all seats have moved")
            marker_file.unlink()
            task.result()
            assert client.submit(echo_with_seat, 7, budget).result() == 7
        assert not client.get_events("warn")


@pytest.mark.triad(features={FEATURE: 2})
def test_worker_pauses_during_outage_and_reclaims_exactly_one_seat(
    triad: FakeTriad, triad_ini: Path
) -> None:
    from palclient.integrations.dask import SeatPlugin

    def get_status(dask_worker: Any) -> str:
        return dask_worker.status.name

    with dask_cluster(workers=1) as client:
        client.register_plugin(SeatPlugin(FEATURE, ini=triad_ini, ttl=2))
        for node in triad.nodes:
            node.kill()
        wait_until(lambda: [*client.run(get_status).values()] == ["paused"], "the worker is paused")
        task = client.submit(get_worker_pid, 1)
        for node in triad.nodes:
            node.restart()
        worker_pid = task.result()
        wait_until(
            lambda: (holder_pids(triad), seats_in_use(triad)) == ({worker_pid}, 1),
            "the worker has one seat",
        )


@pytest.mark.slow
def test_register_plugin_raises_checkout_errors(triad: FakeTriad) -> None:
    """The worker runs tasks again once a plugin with valid settings replaces the failed ones."""
    from palclient.integrations.dask import SeatPlugin

    with dask_cluster(workers=1) as client:
        with pytest.raises(CheckoutDenied, match="no license for the feature 'RUSK'"):
            client.register_plugin(SeatPlugin("RUSK", servers=triad.servername))
        with pytest.raises(NoServerReachable):
            client.register_plugin(SeatPlugin(FEATURE, servers="1@127.0.0.1", timeout=0.1))
        # The task returns the pid of its worker, which must be the holder of the seat.
        task = client.submit(get_worker_pid, 1)
        client.unregister_worker_plugin("palclient-RUSK")
        client.register_plugin(SeatPlugin(FEATURE, servers=triad.servername))
        assert {task.result()} == holder_pids(triad)


LOCAL_CLUSTER_SCRIPT = """
import sys
from dask.distributed import Client, LocalCluster
from palclient.integrations.dask import SeatBudget, SeatPlugin

if __name__ == "__main__":
    cluster = LocalCluster(n_workers=1, dashboard_address=None)
    client = Client(cluster)
    if sys.argv[1] == "plugin":
        client.register_plugin(SeatPlugin("RISK_IND80", ttl=1))
    else:
        budget = SeatBudget("RISK_IND80", 2, ttl=1)
    print("ready", flush=True)
    sys.stdin.readline()
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["plugin", "budget"])
def test_seats_expire_when_local_cluster_process_is_killed(
    kind: str, triad: FakeTriad, tmp_path: Path
) -> None:
    """Dask terminates the workers abruptly when their parent dies, so nothing is checked in."""
    (tmp_path / "dask_job.py").write_text(LOCAL_CLUSTER_SCRIPT)
    with start_module(triad, tmp_path, "dask_job", kind) as child:
        child.wait_for_line("ready")
        assert seats_in_use(triad) > 0
        child.process.kill()
        if kind == "plugin":
            assert_seats_expire(triad)
        else:
            assert_seats_expire(triad)


@pytest.mark.slow
def test_workers_release_seats_when_scheduler_is_lost(triad: FakeTriad, tmp_path: Path) -> None:
    """The scheduler and the worker are independent processes, as in a multi-machine cluster."""
    from distributed import Client as DaskClient

    from palclient.integrations.dask import SeatPlugin

    scheduler_file = str(tmp_path / "scheduler.json")
    common_args = ["--host", "127.0.0.1", "--no-dashboard", "--scheduler-file", scheduler_file]
    with (
        start_module(
            triad, tmp_path, "dask", "scheduler", "--port", "0", *common_args
        ) as scheduler,
        start_module(triad, tmp_path, "dask", "worker", "--nthreads", "1", *common_args),
    ):
        client = DaskClient(scheduler_file=scheduler_file, timeout=60)
        # Wait for start-up, since the nanny kills a worker that loses the scheduler before then.
        client.submit(get_worker_pid, 1).result()
        client.register_plugin(SeatPlugin(FEATURE, ttl=1))
        wait_until(lambda: seats_in_use(triad) == 1, "the worker has a seat")
        scheduler.process.kill()
        assert_released_as_documented(triad, "Dask", "the scheduler is lost")
        client.close(timeout=1)


# --------------------------------------------------------------------------------------- the budget


@pytest.mark.triad(features={FEATURE: 40})
def test_thousand_tasks_share_twenty_seats(
    triad: FakeTriad, capsys: pytest.CaptureFixture[str]
) -> None:
    """A budget of 20 seats must serve 1,000 tasks without taking more from a larger pool.

    The throughput depends on the machine, so it is printed but not asserted.
    """
    from palclient.integrations.dask import SeatBudget

    seat_counts: set[int] = set()
    stop = threading.Event()

    def sample_seats_in_use() -> None:
        while not stop.wait(0.02):
            seat_counts.add(seats_in_use(triad))

    def time_tasks(client: Any, budget: Any) -> float:
        """Run the 1,000 tasks under a budget, and return the elapsed seconds."""
        started_at = time.monotonic()
        tasks = client.map(echo_with_seat, range(1000), budget=budget, duration_s=0.1, pure=False)
        assert client.gather(tasks) == list(range(1000))
        return time.monotonic() - started_at

    sampler = threading.Thread(target=sample_seats_in_use)
    with dask_cluster(workers=2, threads=10) as client:
        # Warm up all worker threads.
        client.gather(client.map(time.sleep, [0.1] * 20, pure=False))

        # Time the tasks without licensing, and then with it.
        sampler.start()
        try:
            unlicensed_s = time_tasks(client, NullBudget())
            with SeatBudget(FEATURE, 20, servers=triad.servername) as budget:
                licensed_s = time_tasks(client, budget)
                semaphores = client.cluster.scheduler.extensions["semaphores"]
                acquisitions = max(semaphores.metrics["acquire_total"].values())
        finally:
            stop.set()
            sampler.join()

        with capsys.disabled():
            print(  # noqa: T201 - reports the measurement
                f"\n1,000 tasks of 0.1 s: {licensed_s:.1f} s with 20 seats,"
                f" {unlicensed_s:.1f} s without licensing;"
                f" throughput {unlicensed_s / licensed_s:.2f};"
                f" at most {max(seat_counts)} seats taken;"
                f" {acquisitions} loans"
            )

        assert max(seat_counts) == 20
        # A thread reuses its seat for consecutive tasks, instead of acquiring one per task.
        assert acquisitions < 500


@pytest.mark.slow
def test_budget_lends_only_seats_it_holds(triad: FakeTriad) -> None:
    """The pool has three seats. The budget starts with the free one, and gets the others later."""
    from palclient.integrations.dask import SeatBudget

    with Client(triad.servername) as other_client, dask_cluster(workers=1, threads=3) as client:
        other_lease = other_client.checkout(FEATURE, count=2)
        with SeatBudget(FEATURE, 3, servers=triad.servername) as budget:
            assert budget.lendable == 1
            assert client.gather(client.map(echo_with_seat, range(5), budget=budget)) == list(
                range(5)
            )
            other_lease.checkin()
            wait_until(lambda: budget.lendable == 3, "the budget has all three")
        task_after_close = client.submit(echo_with_seat, 1, budget)
        assert isinstance(task_after_close.exception(), LeaseLost)


@pytest.mark.slow
def test_budget_stops_lending_lost_seat_despite_connection_error(
    triad: FakeTriad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A budget withdraws a lost seat by acquiring its Dask semaphore, and must retry that call."""
    from distributed import Semaphore

    from palclient.integrations import dask, dask_budget, held_seats

    real_acquire = Semaphore.acquire
    failures = iter([OSError("cut")])

    def acquire_failing_once(self: Any, timeout: float | None = None) -> Any:
        for error in failures:
            raise error
        return real_acquire(self, timeout)

    monkeypatch.setattr(dask_budget, "RETRY_INTERVAL_S", 0.05)
    monkeypatch.setattr(held_seats, "RETRY_INTERVAL_S", 0.05)
    with dask_cluster(workers=1), dask.SeatBudget(FEATURE, 3, servers=triad.servername) as budget:
        assert budget.lendable == 3
        monkeypatch.setattr(Semaphore, "acquire", acquire_failing_once)
        # Simulate the loss of one seat.
        monkeypatch.setattr(held_seats.SharedSeatPool, "count", 2)
        wait_until(lambda: budget.lendable == 2, "the lost seat is not lent")
        # The injected error has been raised.
        assert next(failures, None) is None


@pytest.mark.slow
def test_budget_reuses_seat_of_killed_worker(triad: FakeTriad, tmp_path: Path) -> None:
    """A task kills its worker while using the budget's only seat, which later tasks still get.

    The first assertion checks that the cluster guide documents this.
    """
    from palclient.integrations.dask import SeatBudget

    assert documented_releases()["Dask budget", "a worker is killed"].startswith(
        "stays with the job"
    )
    with (
        dask_cluster(workers=1, lease_timeout_s=DASK_LEASE_TIMEOUT_S) as client,
        SeatBudget(FEATURE, 1, servers=triad.servername) as budget,
    ):
        # Wait for start-up, since the nanny does not restart a worker that is killed before then.
        assert client.submit(echo_with_seat, 6, budget).result() == 6
        client.submit(crash_on_first_attempt, budget, tmp_path / "killed").result()
        assert (tmp_path / "killed").exists()
        assert seats_in_use(triad) == 1
        assert client.submit(echo_with_seat, 7, budget).result() == 7


def test_suspended_task_loses_budget_seat_and_raises_lease_lost(
    triad: FakeTriad, tmp_path: Path
) -> None:
    """A suspended task must lose the only seat to another caller, and fail when it resumes."""
    from palclient.integrations.dask import SeatBudget

    with (
        dask_cluster(workers=1, lease_timeout_s=DASK_LEASE_TIMEOUT_S) as client,
        SeatBudget(FEATURE, 1, servers=triad.servername) as budget,
    ):
        task = client.submit(hold_until_removed, budget, str(tmp_path / "pid"))
        # This blocks until the suspended task's hold on the only seat has timed out.
        with suspend_task(tmp_path / "pid"), budget.seat():
            pass
        assert isinstance(task.exception(), LeaseLost)
        with budget.seat() as task_seat:
            task_seat.ensure_held()


PUBLISH_BUDGET_SCRIPT = f"""
import sys
import dask
from distributed import Client
from palclient.integrations.dask import SeatBudget

dask.config.set({{"distributed.scheduler.locks.lease-timeout": {DASK_LEASE_TIMEOUT_S}}})
with Client(sys.argv[1]) as client, SeatBudget("RISK_IND80", 5, ttl=1) as budget:
    client.publish_dataset(budget=budget)
    print("ready", flush=True)
    sys.stdin.readline()
"""


@pytest.mark.slow
def test_budget_lends_nothing_while_its_owner_is_suspended(
    triad: FakeTriad, tmp_path: Path
) -> None:
    """The owning process cannot renew its seats, so tasks must be refused until it resumes."""
    (tmp_path / "dask_job.py").write_text(PUBLISH_BUDGET_SCRIPT)
    with (
        dask_cluster(workers=1, lease_timeout_s=DASK_LEASE_TIMEOUT_S) as client,
        start_module(triad, tmp_path, "dask_job", client.scheduler.address) as child,
    ):
        child.wait_for_line("ready")
        budget = client.get_dataset("budget")

        def is_refused() -> bool:
            return isinstance(
                client.submit(echo_with_seat, 1, budget, pure=False).exception(), LeaseLost
            )

        wait_until(lambda: not is_refused(), "a task gets a seat")
        os.kill(child.pid, signal.SIGSTOP)
        try:
            assert_seats_expire(triad)
            wait_until(is_refused, "a task gets no seat")
            assert is_refused()
        finally:
            os.kill(child.pid, signal.SIGCONT)
        wait_until(lambda: seats_in_use(triad) == 3 and not is_refused(), "tasks get seats again")


def test_budget_rejects_infinite_dask_lease_timeout(triad: FakeTriad) -> None:
    """Without that timeout, a budget could not detect a killed worker or client."""
    import dask

    from palclient.integrations.dask import SeatBudget

    infinite_timeout = {"distributed.scheduler.locks.lease-timeout": "inf"}
    with dask.config.set(infinite_timeout), pytest.raises(ConfigError, match="needs a finite"):
        SeatBudget(FEATURE, 1, servers=triad.servername)
    assert seats_in_use(triad) == 0


@pytest.mark.triad(features={FEATURE: 2}, access_key="secret-0123456789")
def test_plugin_and_budget_use_access_key_without_exposing_it(triad):
    from palclient.integrations.dask import SeatBudget, SeatPlugin

    settings = {"servers": triad.servername, "access_key": "secret-0123456789"}
    with dask_cluster(workers=1) as client:
        client.register_plugin(plugin := SeatPlugin(FEATURE, **settings))
        with SeatBudget(FEATURE, 1, **settings) as budget:
            assert client.submit(echo_with_seat, 7, budget).result() == 7
            assert triad.usage()["features"][0]["in_use"] == 2
    assert "secret-" not in repr(vars(plugin))

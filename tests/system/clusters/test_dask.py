"""Seats in the workers of Dask: one for each, or a budget that they share."""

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
    TRIAD,
    check_ending,
    hold,
    holders,
    in_use,
    paused,
    recipe,
    start,
    table,
)

pytestmark = [
    pytest.mark.real,
    pytest.mark.filterwarnings("ignore"),
    TRIAD,
]

LOAN_S = 2.0
"""Dask's lease-timeout in the tests that wait for it."""


@contextmanager
def cluster(workers: int, threads: int = 1, loan_s: float = 30.0, **more: Any) -> Iterator[Any]:
    """Start a scheduler and workers, and return a client of them."""
    import dask
    from distributed import Client as DaskClient
    from distributed import LocalCluster

    locks = {"lease-timeout": f"{loan_s}s", "lease-validation-interval": "200ms"}
    with (
        dask.config.set({"distributed.scheduler.locks": locks}),
        LocalCluster(
            n_workers=workers, threads_per_worker=threads, dashboard_address=None, **more
        ) as cluster,
        DaskClient(cluster) as client,
    ):
        yield client


def work(_: int) -> int:
    """Return the process that runs this task."""
    time.sleep(0.02)
    return os.getpid()


def borrow(number: int, budget: Any, duration_s: float = 0.0) -> int:
    """Hold a seat of the budget for a while."""
    with budget.seat():
        time.sleep(duration_s)
        return number


class Unlicensed:
    """A budget of no seats that lends any number."""

    def seat(self) -> Any:
        """Return a context that does nothing."""
        return nullcontext()


def die_once(budget: Any, mark: Path) -> None:
    """Kill the worker that holds a seat, but not its successor, which repeats the task."""
    with budget.seat():
        if not mark.exists():
            mark.touch()
            os.kill(os.getpid(), signal.SIGKILL)


# ------------------------------------------------------------------------------------------ recipes


@pytest.mark.parametrize("name", ["dask_seats.py", "dask_budget.py"])
def test_the_recipes_run(name: str, triad: FakeTriad, tmp_path: Path) -> None:
    """All seats are returned at the end."""
    with start(triad, tmp_path, recipe(name, tmp_path).stem) as child:
        assert child.wait_for_exit() == 0, child.stderr
    assert child.stdout_lines == ["[5, 5, 4]"]
    check_ending(triad, "Dask", "a worker is closed or restarted")


# ---------------------------------------------------------------------------------- a seat for each


@pytest.mark.triad(features={FEATURE: 1})
def test_a_worker_without_a_seat_runs_no_tasks(triad: FakeTriad) -> None:
    """It waits for the seat of a killed one, others do its tasks, the client is told."""
    from palclient.integrations.dask import SeatPlugin

    warnings: list[str] = []
    with cluster(2) as client:
        client.subscribe_topic("warn", lambda event: warnings.append(event[1]))
        client.register_plugin(SeatPlugin(FEATURE, servers=triad.servername, ttl=1))
        (holder,) = holders(triad)
        assert set(client.gather(client.map(work, range(50)))) == {holder}
        wait_until(lambda: bool(warnings), "the client is told that one worker waits")
        assert "number 1 of 1 in the queue" in warnings[0]

        tasks = client.map(work, range(50, 200))
        os.kill(holder, signal.SIGKILL)
        wait_until(lambda: holders(triad) not in ({holder}, set()), "the other worker has it")
        assert triad.journal.named("expired")
        wait_until(lambda: triad.usage()["features"][0]["queued"] == 1, "a new worker waits")
        # A worker that joins is sent tasks before the scheduler knows that it has no seat.
        assert set(client.gather(tasks)) <= {holder, *holders(triad)}


@pytest.mark.slow
@pytest.mark.triad(features={FEATURE: 1})
def test_a_worker_without_a_seat_passes_on_tasks_that_need_resources(triad: FakeTriad) -> None:
    """Dask keeps them in a queue of their own."""
    from distributed import Event

    from palclient.integrations.dask import SeatPlugin

    def is_kept(dask_worker: Any) -> bool:
        return bool(dask_worker.state.constrained)

    with Client(triad.servername) as colleague, cluster(1, resources={"GPU": 1}) as client:
        go = Event()
        _running = client.submit(go.wait, 60, resources={"GPU": 1}, priority=1)
        task = client.submit(work, 1, resources={"GPU": 1})
        wait_until(lambda: any(client.run(is_kept).values()), "the task waits on the worker")
        with colleague.checkout(FEATURE):
            client.register_plugin(SeatPlugin(FEATURE, servers=triad.servername))
            wait_until(lambda: not any(client.run(is_kept).values()), "it has passed it on")
        go.set()
        assert {task.result()} == holders(triad)


@pytest.mark.slow
def test_closed_and_restarted_workers_return_their_seats(triad: FakeTriad) -> None:
    """By ``restart``, and by ``scale`` as an adaptive cluster does it."""
    from palclient.integrations.dask import SeatPlugin

    with cluster(2) as client:
        client.register_plugin(SeatPlugin(FEATURE, servers=triad.servername, ttl=1))
        before = holders(triad)
        client.restart()
        wait_until(lambda: in_use(triad) == 2 and not holders(triad) & before, "both are new")
        client.cluster.scale(0)
        check_ending(triad, "Dask", "a worker is closed or restarted")


def test_the_seat_of_a_killed_worker_expires(triad: FakeTriad) -> None:
    """Its successor has another one."""
    from palclient.integrations.dask import SeatPlugin

    with cluster(1) as client:
        client.register_plugin(SeatPlugin(FEATURE, servers=triad.servername, ttl=1))
        (worker,) = holders(triad)
        os.kill(worker, signal.SIGKILL)
        wait_until(lambda: not holders(triad) <= {worker}, "its successor has one")
        client.unregister_worker_plugin(f"palclient-{FEATURE}")
        check_ending(triad, "Dask", "a worker is killed")


def use_seat_until(ini: Path, path: Path) -> None:
    """Use the worker's seat from when this file exists until it is removed."""
    with seat(FEATURE, ini=ini) as lease:
        path.touch()
        while path.exists():
            lease.ensure_held()
            time.sleep(0.02)


def test_workers_and_budgets_follow_a_redirect(
    triad: FakeTriad, triad_ini: Path, tmp_path: Path
) -> None:
    """A running task keeps its seat, and no worker is paused."""
    from palclient.integrations.dask import SeatBudget, SeatPlugin

    settings, running = {"ini": triad_ini, "ttl": 8}, tmp_path / "running"
    with FakeTriad(features={FEATURE: 3}) as new, cluster(1) as client:
        new.wait_until_serving()
        client.register_plugin(SeatPlugin(FEATURE, **settings))
        with SeatBudget(FEATURE, 2, **settings) as budget:
            task = client.submit(use_seat_until, triad_ini, running)
            wait_until(running.exists, "the task runs")
            plan_redirect(triad_ini, to=new.servername).apply(journal=tmp_path / "journal")
            for node in triad.nodes:
                node.kill()
            wait_until(lambda: in_use(new) == 3, "all seats have moved")
            running.unlink()
            task.result()
            assert client.submit(borrow, 7, budget).result() == 7
        assert not client.get_events("warn")


@pytest.mark.triad(features={FEATURE: 2})
def test_a_worker_takes_one_seat_after_a_loss(triad: FakeTriad, triad_ini: Path) -> None:
    """It runs no task in between."""
    from palclient.integrations.dask import SeatPlugin

    def find_status(dask_worker: Any) -> str:
        return dask_worker.status.name

    with cluster(1) as client:
        client.register_plugin(SeatPlugin(FEATURE, ini=triad_ini, ttl=2))
        for node in triad.nodes:
            node.kill()
        wait_until(lambda: [*client.run(find_status).values()] == ["paused"], "the loss")
        task = client.submit(work, 1)
        for node in triad.nodes:
            node.restart()
        worker = task.result()
        wait_until(lambda: (holders(triad), in_use(triad)) == ({worker}, 1), "it has one seat")


@pytest.mark.slow
def test_a_client_is_told_why_its_workers_get_no_seat(triad: FakeTriad) -> None:
    """``register_plugin`` raises what ``checkout`` raises, and the workers stay closed."""
    from palclient.integrations.dask import SeatPlugin

    with cluster(1) as client:
        with pytest.raises(CheckoutDenied, match="no license for the feature 'RUSK'"):
            client.register_plugin(SeatPlugin("RUSK", servers=triad.servername))
        with pytest.raises(NoServerReachable):
            client.register_plugin(SeatPlugin(FEATURE, servers="1@127.0.0.1", timeout=0.1))
        task = client.submit(work, 1)
        client.unregister_worker_plugin("palclient-RUSK")
        client.register_plugin(SeatPlugin(FEATURE, servers=triad.servername))
        assert {task.result()} == holders(triad)


HOLD = """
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
def test_a_program_with_its_own_cluster_is_killed(
    kind: str, triad: FakeTriad, tmp_path: Path
) -> None:
    """Dask ends the workers without a warning when the program is gone."""
    (tmp_path / "dask_job.py").write_text(HOLD)
    with start(triad, tmp_path, "dask_job", kind) as child:
        child.wait_for_line("ready")
        assert in_use(triad) > 0
        child.process.kill()
        if kind == "plugin":
            check_ending(triad, "Dask", "a `LocalCluster`'s process is killed")
        else:
            check_ending(triad, "Dask budget", "the client is killed")


@pytest.mark.slow
def test_the_workers_return_their_seats_when_the_scheduler_is_lost(
    triad: FakeTriad, tmp_path: Path
) -> None:
    """Scheduler and worker are programs of their own, as on several machines."""
    from distributed import Client as DaskClient

    from palclient.integrations.dask import SeatPlugin

    file = str(tmp_path / "scheduler.json")
    common = ["--host", "127.0.0.1", "--no-dashboard", "--scheduler-file", file]
    with (
        start(triad, tmp_path, "dask", "scheduler", "--port", "0", *common) as scheduler,
        start(triad, tmp_path, "dask", "worker", "--nthreads", "1", *common),
    ):
        client = DaskClient(scheduler_file=file, timeout=60)
        # A worker that loses the scheduler while it starts is killed by its nanny.
        client.submit(work, 1).result()
        client.register_plugin(SeatPlugin(FEATURE, ttl=1))
        wait_until(lambda: in_use(triad) == 1, "the worker has a seat")
        scheduler.process.kill()
        check_ending(triad, "Dask", "the scheduler is lost")
        client.close(timeout=1)


# --------------------------------------------------------------------------------------- the budget


@pytest.mark.triad(features={FEATURE: 40})
def test_a_thousand_tasks_share_twenty_seats(
    triad: FakeTriad, capsys: pytest.CaptureFixture[str]
) -> None:
    """The throughput is printed, not judged: it depends on the machine."""
    from palclient.integrations.dask import SeatBudget

    seen: set[int] = set()
    done = threading.Event()

    def watch() -> None:
        while not done.wait(0.02):
            seen.add(in_use(triad))

    def measure(client: Any, budget: Any) -> float:
        began = time.monotonic()
        tasks = client.map(borrow, range(1000), budget=budget, duration_s=0.1, pure=False)
        assert client.gather(tasks) == list(range(1000))
        return time.monotonic() - began

    watching = threading.Thread(target=watch)
    with cluster(2, threads=10) as client:
        client.gather(client.map(time.sleep, [0.1] * 20, pure=False))
        watching.start()
        try:
            without_s = measure(client, Unlicensed())
            with SeatBudget(FEATURE, 20, servers=triad.servername) as budget:
                with_s = measure(client, budget)
                semaphores = client.cluster.scheduler.extensions["semaphores"]
                loans = max(semaphores.metrics["acquire_total"].values())
        finally:
            done.set()
            watching.join()
        with capsys.disabled():
            print(  # noqa: T201 - the figure
                f"\n1,000 tasks of 0.1 s: {with_s:.1f} s with 20 seats, {without_s:.1f} s without"
                f" licensing; throughput {without_s / with_s:.2f}; at most {max(seen)} seats taken;"
                f" {loans} loans"
            )
        assert max(seen) == 20
        # One for each thread, and again only after a pause: not one for each task.
        assert loans < 500


@pytest.mark.slow
def test_a_budget_lends_no_more_than_it_holds(triad: FakeTriad) -> None:
    """It begins with the seats that are free, and gets the others when they are returned."""
    from palclient.integrations.dask import SeatBudget

    with Client(triad.servername) as colleague, cluster(1, threads=3) as client:
        other = colleague.checkout(FEATURE, count=2)
        with SeatBudget(FEATURE, 3, servers=triad.servername) as budget:
            assert budget.lendable == 1
            assert client.gather(client.map(borrow, range(5), budget=budget)) == list(range(5))
            other.checkin()
            wait_until(lambda: budget.lendable == 3, "the budget has all three")
        late = client.submit(borrow, 1, budget)
        assert isinstance(late.exception(), LeaseLost)


@pytest.mark.slow
def test_a_budget_survives_an_interrupted_connection(
    triad: FakeTriad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else it would go on to lend seats that are lost."""
    from distributed import Semaphore

    from palclient.integrations import dask, dask_budget, held_seats

    honest, failures = Semaphore.acquire, iter([OSError("cut")])

    def acquire(self: Any, timeout: float | None = None) -> Any:
        for error in failures:
            raise error
        return honest(self, timeout)

    monkeypatch.setattr(dask_budget, "RETRY_INTERVAL_S", 0.05)
    monkeypatch.setattr(held_seats, "RETRY_INTERVAL_S", 0.05)
    with cluster(1), dask.SeatBudget(FEATURE, 3, servers=triad.servername) as budget:
        assert budget.lendable == 3
        monkeypatch.setattr(Semaphore, "acquire", acquire)
        monkeypatch.setattr(held_seats.SharedSeatPool, "count", 2)
        wait_until(lambda: budget.lendable == 2, "the lost seat is not lent")
        assert next(failures, None) is None


@pytest.mark.slow
def test_the_loan_of_a_killed_worker_ends(triad: FakeTriad, tmp_path: Path) -> None:
    """The seat itself stays with the job."""
    from palclient.integrations.dask import SeatBudget

    assert table()["Dask budget", "a worker is killed"].startswith("stays with the job")
    with (
        cluster(1, loan_s=LOAN_S) as client,
        SeatBudget(FEATURE, 1, servers=triad.servername) as budget,
    ):
        # A worker that is killed while it still starts is not started again by its nanny.
        assert client.submit(borrow, 6, budget).result() == 6
        client.submit(die_once, budget, tmp_path / "killed").result()
        assert (tmp_path / "killed").exists()
        assert in_use(triad) == 1
        assert client.submit(borrow, 7, budget).result() == 7


def test_a_paused_task_notices_that_its_loan_ended(triad: FakeTriad, tmp_path: Path) -> None:
    """Another one has its seat meanwhile."""
    assert "gets `LeaseLost`" in table()["Dask budget", "a task is paused"]
    from palclient.integrations.dask import SeatBudget

    with (
        cluster(1, loan_s=LOAN_S) as client,
        SeatBudget(FEATURE, 1, servers=triad.servername) as budget,
    ):
        task = client.submit(hold, budget, str(tmp_path / "pid"))
        with paused(tmp_path / "pid"), budget.seat():
            pass
        assert isinstance(task.exception(), LeaseLost)
        with budget.seat() as loan:
            loan.ensure_held()


PUBLISH = f"""
import sys
import dask
from distributed import Client
from palclient.integrations.dask import SeatBudget

dask.config.set({{"distributed.scheduler.locks.lease-timeout": {LOAN_S}}})
with Client(sys.argv[1]) as client, SeatBudget("RISK_IND80", 5, ttl=1) as budget:
    client.publish_dataset(budget=budget)
    print("ready", flush=True)
    sys.stdin.readline()
"""


@pytest.mark.slow
def test_a_budget_lends_nothing_while_its_process_is_paused(
    triad: FakeTriad, tmp_path: Path
) -> None:
    """Its seats expire, and the workers go on without it."""
    (tmp_path / "dask_job.py").write_text(PUBLISH)
    with (
        cluster(1, loan_s=LOAN_S) as client,
        start(triad, tmp_path, "dask_job", client.scheduler.address) as child,
    ):
        child.wait_for_line("ready")
        budget = client.get_dataset("budget")

        def is_refused() -> bool:
            return isinstance(client.submit(borrow, 1, budget, pure=False).exception(), LeaseLost)

        wait_until(lambda: not is_refused(), "a task gets a seat")
        os.kill(child.pid, signal.SIGSTOP)
        try:
            check_ending(triad, "Dask budget", "the client is paused")
            wait_until(is_refused, "a task gets no seat")
            assert is_refused()
        finally:
            os.kill(child.pid, signal.SIGCONT)
        wait_until(lambda: in_use(triad) == 3 and not is_refused(), "it lends again")


def test_a_budget_refuses_loans_that_never_end(triad: FakeTriad) -> None:
    """It would notice neither a killed worker nor a killed client."""
    import dask

    from palclient.integrations.dask import SeatBudget

    endless = {"distributed.scheduler.locks.lease-timeout": "inf"}
    with dask.config.set(endless), pytest.raises(ConfigError, match="needs a finite"):
        SeatBudget(FEATURE, 1, servers=triad.servername)
    assert in_use(triad) == 0


@pytest.mark.triad(features={FEATURE: 2}, access_key="secret-0123456789")
def test_workers_and_budgets_take_an_access_key(triad):
    from palclient.integrations.dask import SeatBudget, SeatPlugin

    given = {"servers": triad.servername, "access_key": "secret-0123456789"}
    with cluster(1) as client:
        client.register_plugin(plugin := SeatPlugin(FEATURE, **given))
        with SeatBudget(FEATURE, 1, **given) as budget:
            assert client.submit(borrow, 7, budget).result() == 7
            assert triad.usage()["features"][0]["in_use"] == 2
    assert "secret-" not in repr(vars(plugin))

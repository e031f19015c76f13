"""Test the Ray integration: a budget that tasks share, and actors that each hold a seat."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import palclient
from fakeserver import FakeTriad
from palclient import CheckoutDenied, ConfigError, LeaseLost
from tests.support.processes.children import wait_until
from tests.system.clusters.recipes import (
    FEATURE,
    THREE_SEAT_TRIAD,
    assert_released_as_documented,
    assert_seats_checked_in,
    assert_seats_expire,
    documented_releases,
    hold_until_removed,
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

LOAN_S = 2.0


@pytest.fixture(scope="module")
def ray_address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start a local Ray cluster, connect to it, and yield its address."""
    with pytest.MonkeyPatch.context() as patch:
        # Ray writes a file there, which the drivers of this cluster need.
        home = tmp_path_factory.mktemp("home")
        patch.setenv("HOME", str(home))
        # Without this file, Ray queries cloud metadata addresses even if its statistics are off.
        (home / "ray_bootstrap_config.yaml").write_text("{}")
        patch.setenv("RAY_USAGE_STATS_ENABLED", "0")
        # This makes Ray's servers listen on the loopback interface.
        patch.setenv("RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER", "0")
        import ray

        context = ray.init(
            num_cpus=3,
            include_dashboard=False,
            log_to_driver=False,
            configure_logging=False,
        )
        yield context.address_info["address"]
        ray.shutdown()


def write_user_ini(triad: FakeTriad) -> None:
    """Write the user's INI file, since actors do not inherit the driver's environment."""
    directory = Path(os.environ["HOME"], ".config", "palclient")
    directory.mkdir(parents=True, exist_ok=True)
    triad.write_ini(directory / "palclient.ini")


class LicensedActor:
    """An actor that holds a seat for its lifetime."""

    def __init__(self, servername: str) -> None:
        self.lease = palclient.checkout(FEATURE, servers=servername, ttl=1)

    def pid(self) -> int:
        """Return the actor's process ID."""
        return os.getpid()


def use_seat(budget: Any, duration_s: float = 0.0) -> float:
    """A task that holds a budget seat for ``duration_s``, and returns the time it got it."""
    with budget.seat():
        acquired_at = time.monotonic()
        time.sleep(duration_s)
        return acquired_at


def crash_with_seat(budget: Any) -> None:
    """A task that kills its process while holding one of the budget's seats."""
    with budget.seat():
        os.kill(os.getpid(), signal.SIGKILL)


@pytest.mark.parametrize("name", ["ray_budget.py", "ray_actor.py"])
def test_ray_recipe_runs_and_releases_seats(
    name: str, ray_address: str, triad: FakeTriad, tmp_path: Path
) -> None:
    """Run an example script from the cluster guide, which prints the results of its three tasks."""
    write_user_ini(triad)
    module = write_recipe(name, tmp_path).stem
    with start_module(triad, tmp_path, module, RAY_ADDRESS=ray_address) as child:
        assert child.wait_for_exit() == 0, child.stderr
    assert child.stdout_lines == ["[5, 5, 4]"]
    assert_seats_checked_in(triad)


@pytest.mark.parametrize("exit_method", ["out of scope", "palclient", "ray.kill", "SIGKILL"])
@pytest.mark.usefixtures("ray_address")
def test_terminated_actor_releases_seat(exit_method: str, triad: FakeTriad) -> None:
    """The seat is checked in, except after ``ray.kill`` or SIGKILL, when it has to expire."""
    import ray

    from palclient.integrations.ray import kill

    actor = ray.remote(num_cpus=0)(LicensedActor).remote(triad.servername)
    pid = ray.get(actor.pid.remote())
    assert seats_in_use(triad) == 1
    if exit_method == "out of scope":
        del actor
    elif exit_method == "palclient":
        kill(actor)
    elif exit_method == "ray.kill":
        ray.kill(actor)
    else:
        os.kill(pid, signal.SIGKILL)
    if exit_method in {"out of scope", "palclient"}:
        assert_seats_checked_in(triad)
    else:
        assert_released_as_documented(triad, "Ray", "`ray.kill` or `ray.shutdown`")


@pytest.mark.parametrize("loan_s", [0, -1, "30"])
def test_budget_rejects_invalid_loan_s(loan_s: Any) -> None:
    """If a task's hold on a seat expired immediately, more tasks would run than there are seats."""
    from palclient.integrations.ray import SeatBudget

    with pytest.raises(ConfigError, match=f"got {loan_s!r}"):
        SeatBudget(FEATURE, 2, loan_s=loan_s)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_address")
def test_budget_limits_concurrency_and_reuses_seats_of_killed_tasks(triad: FakeTriad) -> None:
    """Follow a budget, which checks out seats once and lends them to tasks, from open to close."""
    import ray

    from palclient.integrations.ray import SeatBudget

    task = ray.remote(use_seat)
    with SeatBudget(FEATURE, 2, servers=triad.servername, loan_s=LOAN_S) as budget:
        assert seats_in_use(triad) == 2
        # Ray has three CPUs, but only two tasks may run at a time.
        start_times = sorted(ray.get([task.remote(budget, 0.2) for _ in range(9)]))
        assert all(
            third - first >= 0.2 for first, third in zip(start_times, start_times[2:], strict=False)
        )

        # Two tasks crash while holding the seats, which a later task can still use.
        assert documented_releases()["Ray budget", "a task is killed or paused"].startswith(
            "stays with the job"
        )
        for crashed_task in [
            ray.remote(max_retries=0)(crash_with_seat).remote(budget) for _ in range(2)
        ]:
            with pytest.raises(ray.exceptions.WorkerCrashedError):
                ray.get(crashed_task)
        assert seats_in_use(triad) == 2
        assert ray.get(task.remote(budget))

    # Closing the budget releases the seats, and later tasks fail.
    assert seats_in_use(triad) == 0
    with pytest.raises(LeaseLost, match="cannot get a seat: the budget was closed"):
        ray.get(task.remote(budget))

    # Opening a budget for an unlicensed feature raises the server's denial.
    with pytest.raises(CheckoutDenied, match="no license for the feature 'RUSK'"):
        SeatBudget("RUSK", 2, servers=triad.servername)


def test_only_newest_task_fails_renewal_when_shared_pool_shrinks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A Ray actor assigns two seats to two tasks. If one is lost, the older task continues."""
    from palclient.integrations import ray

    seat_pool = SimpleNamespace(count=2)
    monkeypatch.setattr(ray, "SharedSeatPool", lambda *_, **__: seat_pool)

    async def renew_after_losing_seat() -> list[bool]:
        """Assign two seats, shrink the pool to one, and return whether each task can renew."""
        lender = ray.LenderActor(loan_s=30.0)
        await lender.begin(FEATURE, 2, {})  # two seats, with no other checkout arguments
        assignment_ids = [await lender.borrow(), await lender.borrow()]
        seat_pool.count = 1
        return [
            await lender.renew(assignment_id)
            for assignment_id in assignment_ids
            if assignment_id is not None
        ]

    assert asyncio.run(renew_after_losing_seat()) == [True, False]


@pytest.mark.usefixtures("ray_address")
def test_suspended_task_loses_budget_seat_and_raises_lease_lost(
    triad: FakeTriad, tmp_path: Path
) -> None:
    """A suspended task must lose the only seat to another caller, and fail when it resumes."""
    import ray

    from palclient.integrations.ray import SeatBudget

    with SeatBudget(FEATURE, 1, servers=triad.servername, loan_s=LOAN_S) as budget:
        task = ray.remote(hold_until_removed).remote(budget, str(tmp_path / "pid"))
        # This blocks until the suspended task's hold on the only seat has timed out.
        with suspend_task(tmp_path / "pid"), budget.seat():
            pass
        with pytest.raises(LeaseLost, match="not renewed for more than 2 s"):
            ray.get(task)
        with budget.seat() as task_seat:
            task_seat.ensure_held()


DRIVER_SCRIPT = """
import sys
import ray
from palclient.integrations.ray import SeatBudget

if __name__ == "__main__":
    ray.init()
    budget = SeatBudget("RISK_IND80", 2, ttl=1)
    print("ready", flush=True)
    sys.stdin.readline()
    ray.shutdown()
"""


@pytest.mark.slow
@pytest.mark.parametrize("exit_method", ["SIGKILL", "ray.shutdown"])
def test_budget_seats_expire_when_driver_exits(
    exit_method: str, ray_address: str, triad: FakeTriad, tmp_path: Path
) -> None:
    """When the driver dies or shuts down, Ray kills the actor that holds the seats."""
    write_user_ini(triad)
    (tmp_path / "ray_job.py").write_text(DRIVER_SCRIPT)
    with start_module(triad, tmp_path, "ray_job", RAY_ADDRESS=ray_address) as child:
        child.wait_for_line("ready")
        assert seats_in_use(triad) == 2
        if exit_method == "SIGKILL":
            child.process.kill()
            assert_seats_expire(triad)
        else:
            child.send_line()
            assert_released_as_documented(triad, "Ray", "`ray.kill` or `ray.shutdown`")


class FlakyActorProxy:
    """Wraps an actor handle to simulate a temporary network failure."""

    def __init__(self, actor, failures):
        self.actor = actor
        self.failures = failures
        self.calls = Counter()

    def __getattr__(self, name):
        """Return a remote method whose first ``failures`` calls fail.

        ``give_back`` never fails, because the budget does not retry it.
        """

        def remote(*arguments):
            from ray.exceptions import ActorUnavailableError

            self.calls[name] += 1
            if name != "give_back" and self.calls[name] <= self.failures:
                raise ActorUnavailableError("the network is down", None)
            return getattr(self.actor, name).remote(*arguments)

        return SimpleNamespace(remote=remote)


@pytest.mark.usefixtures("ray_address")
def test_budget_retries_while_its_actor_is_unavailable(triad, monkeypatch):
    """Taking a seat, renewing it and closing the budget each succeed after two failed calls."""
    import ray

    from palclient.integrations.ray import SeatBudget

    # Closing the budget kills its actor, for which Ray needs the real handle, not the proxy.
    kill = ray.kill
    monkeypatch.setattr(ray, "kill", lambda flaky: kill(flaky.actor))
    with SeatBudget(FEATURE, 1, servers=triad.servername, loan_s=5) as budget:
        flaky = budget._lender = FlakyActorProxy(budget._lender, failures=2)
        with budget.seat():
            wait_until(lambda: flaky.calls["renew"] > 2, "a renewal gets through")
    assert seats_in_use(triad) == 0


def test_kill_falls_back_to_ray_kill_for_unavailable_actor(monkeypatch):
    """An unreachable actor may still be running, so it must not be assumed dead."""
    from palclient.integrations.ray import kill

    killed = []
    actor = FlakyActorProxy(None, failures=float("inf"))
    monkeypatch.setattr("ray.kill", killed.append)
    kill(actor, timeout=0.1)
    assert killed == [actor]


@pytest.mark.usefixtures("ray_address")
@pytest.mark.triad(access_key="secret-0123456789")
def test_budget_uses_access_key(triad):
    from palclient.integrations.ray import SeatBudget

    with pytest.raises(CheckoutDenied, match="needs an access key"):
        SeatBudget(FEATURE, 1, servers=triad.servername)
    with SeatBudget(FEATURE, 1, servers=triad.servername, access_key="secret-0123456789"):
        assert seats_in_use(triad) == 1

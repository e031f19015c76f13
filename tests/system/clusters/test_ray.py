"""Seats in Ray: a budget that tasks share, and actors with a seat of their own."""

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
    TRIAD,
    check_ending,
    hold,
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


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start Ray once, and connect to it."""
    with pytest.MonkeyPatch.context() as patch:
        # Ray writes a file there, which the drivers of this cluster need.
        home = tmp_path_factory.mktemp("home")
        patch.setenv("HOME", str(home))
        # Without this file, Ray queries cloud metadata addresses even if its statistics are off.
        (home / "ray_bootstrap_config.yaml").write_text("{}")
        patch.setenv("RAY_USAGE_STATS_ENABLED", "0")
        # Its servers listen on the loopback interface then.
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


def name_servers(triad: FakeTriad) -> None:
    """Write the INI file that actors find: they do not have the environment of their driver."""
    folder = Path(os.environ["HOME"], ".config", "palclient")
    folder.mkdir(parents=True, exist_ok=True)
    triad.write_ini(folder / "palclient.ini")


class Holder:
    """An actor with a seat of its own."""

    def __init__(self, servername: str) -> None:
        self.lease = palclient.checkout(FEATURE, servers=servername, ttl=1)

    def pid(self) -> int:
        """Return the process of the actor."""
        return os.getpid()


def borrow(budget: Any, duration_s: float = 0.0) -> float:
    """Hold a seat of the budget for a while, and return since when."""
    with budget.seat():
        began = time.monotonic()
        time.sleep(duration_s)
        return began


def die(budget: Any) -> None:
    """Kill the process of a task that holds a seat."""
    with budget.seat():
        os.kill(os.getpid(), signal.SIGKILL)


@pytest.mark.parametrize("name", ["ray_budget.py", "ray_actor.py"])
def test_the_recipes_run(name: str, address: str, triad: FakeTriad, tmp_path: Path) -> None:
    """All seats are returned at the end."""
    name_servers(triad)
    module = recipe(name, tmp_path).stem
    with start(triad, tmp_path, module, RAY_ADDRESS=address) as child:
        assert child.wait_for_exit() == 0, child.stderr
    assert child.stdout_lines == ["[5, 5, 4]"]
    check_ending(triad, "Ray", "an actor exits, or `palclient.integrations.ray.kill`")


@pytest.mark.parametrize("way", ["out of scope", "palclient", "ray.kill", "SIGKILL"])
@pytest.mark.usefixtures("address")
def test_the_end_of_an_actor(way: str, triad: FakeTriad) -> None:
    """Only ``ray.kill`` and a signal leave its seat taken until the ttl ends."""
    import ray

    from palclient.integrations.ray import kill

    actor = ray.remote(num_cpus=0)(Holder).remote(triad.servername)
    process_id = ray.get(actor.pid.remote())
    assert in_use(triad) == 1
    if way == "out of scope":
        del actor
    elif way == "palclient":
        kill(actor)
    elif way == "ray.kill":
        ray.kill(actor)
    else:
        os.kill(process_id, signal.SIGKILL)
    if way in {"out of scope", "palclient"}:
        check_ending(triad, "Ray", "an actor exits, or `palclient.integrations.ray.kill`")
    else:
        check_ending(triad, "Ray", "`ray.kill`, `ray.shutdown`, or a killed process")


@pytest.mark.parametrize("loan_s", [0, -1, "30"])
def test_loans_that_end_at_once_are_refused(loan_s: Any) -> None:
    """More tasks would run than there are seats."""
    from palclient.integrations.ray import SeatBudget

    with pytest.raises(ConfigError, match=f"got {loan_s!r}"):
        SeatBudget(FEATURE, 2, loan_s=loan_s)


@pytest.mark.slow
@pytest.mark.usefixtures("address")
def test_tasks_share_the_seats_of_a_budget(triad: FakeTriad) -> None:
    """Three tasks run at a time, and two seats are taken; that of a killed task is lent again."""
    import ray

    from palclient.integrations.ray import SeatBudget

    task = ray.remote(borrow)
    with SeatBudget(FEATURE, 2, servers=triad.servername, loan_s=LOAN_S) as budget:
        assert in_use(triad) == 2
        began = sorted(ray.get([task.remote(budget, 0.2) for _ in range(9)]))
        assert all(third - first >= 0.2 for first, third in zip(began, began[2:], strict=False))

        assert table()["Ray budget", "a task is killed"].startswith("stays with the job")
        for killed in [ray.remote(max_retries=0)(die).remote(budget) for _ in range(2)]:
            with pytest.raises(ray.exceptions.WorkerCrashedError):
                ray.get(killed)
        assert in_use(triad) == 2
        assert ray.get(task.remote(budget))
    assert in_use(triad) == 0
    with pytest.raises(LeaseLost, match="cannot get a seat: the budget was closed"):
        ray.get(task.remote(budget))
    with pytest.raises(CheckoutDenied, match="no license for the feature 'RUSK'"):
        SeatBudget("RUSK", 2, servers=triad.servername)


def test_the_last_task_notices_that_the_budget_has_lost_a_seat(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The others keep theirs."""
    from palclient.integrations import ray

    held = SimpleNamespace(count=2)
    monkeypatch.setattr(ray, "SharedSeatPool", lambda *_, **__: held)

    async def lose_a_seat() -> list[bool]:
        lender = ray.LenderActor(loan_s=30.0)
        await lender.begin(FEATURE, 2, {})
        loans = [await lender.borrow(), await lender.borrow()]
        held.count = 1
        return [await lender.renew(loan) for loan in loans if loan is not None]

    assert asyncio.run(lose_a_seat()) == [True, False]


@pytest.mark.usefixtures("address")
def test_a_paused_task_notices_that_its_loan_ended(triad: FakeTriad, tmp_path: Path) -> None:
    """Another one has its seat meanwhile."""
    assert "gets `LeaseLost`" in table()["Ray budget", "a task is paused"]
    import ray

    from palclient.integrations.ray import SeatBudget

    with SeatBudget(FEATURE, 1, servers=triad.servername, loan_s=LOAN_S) as budget:
        task = ray.remote(hold).remote(budget, str(tmp_path / "pid"))
        with paused(tmp_path / "pid"), budget.seat():
            pass
        with pytest.raises(LeaseLost, match="not renewed for more than 2 s"):
            ray.get(task)
        with budget.seat() as loan:
            loan.ensure_held()


HOLD = """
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
@pytest.mark.parametrize("way", ["SIGKILL", "ray.shutdown"])
def test_the_end_of_the_driver(way: str, address: str, triad: FakeTriad, tmp_path: Path) -> None:
    """Ray kills the actor that holds the seats."""
    name_servers(triad)
    (tmp_path / "ray_job.py").write_text(HOLD)
    with start(triad, tmp_path, "ray_job", RAY_ADDRESS=address) as child:
        child.wait_for_line("ready")
        assert in_use(triad) == 2
        if way == "SIGKILL":
            child.process.kill()
            check_ending(triad, "Ray budget", "the driver is killed")
        else:
            child.send_line()
            check_ending(triad, "Ray", "`ray.kill`, `ray.shutdown`, or a killed process")


class Flaky:
    """An actor whose methods are unavailable at their first calls."""

    def __init__(self, actor, failures):
        self.actor, self.failures, self.calls = actor, failures, Counter()

    def __getattr__(self, name):
        def remote(*arguments):
            from ray.exceptions import ActorUnavailableError

            self.calls[name] += 1
            if name != "give_back" and self.calls[name] <= self.failures:
                raise ActorUnavailableError("the network is down", None)
            return getattr(self.actor, name).remote(*arguments)

        return SimpleNamespace(remote=remote)


@pytest.mark.usefixtures("address")
def test_a_budget_outlasts_an_actor_that_is_unavailable_for_a_moment(triad, monkeypatch):
    """A loan is given and renewed, and the seats are returned."""
    import ray

    from palclient.integrations.ray import SeatBudget

    kill = ray.kill
    monkeypatch.setattr(ray, "kill", lambda flaky: kill(flaky.actor))
    with SeatBudget(FEATURE, 1, servers=triad.servername, loan_s=5) as budget:
        flaky = budget._lender = Flaky(budget._lender, failures=2)
        with budget.seat():
            wait_until(lambda: flaky.calls["renew"] > 2, "a renewal gets through")
    assert in_use(triad) == 0


def test_an_actor_that_stays_unavailable_is_killed(monkeypatch):
    """It is not taken for dead."""
    from palclient.integrations.ray import kill

    killed, actor = [], Flaky(None, failures=float("inf"))
    monkeypatch.setattr("ray.kill", killed.append)
    kill(actor, timeout=0.1)
    assert killed == [actor]


@pytest.mark.usefixtures("address")
@pytest.mark.triad(access_key="secret-0123456789")
def test_a_budget_takes_an_access_key(triad):
    from palclient.integrations.ray import SeatBudget

    with pytest.raises(CheckoutDenied, match="needs an access key"):
        SeatBudget(FEATURE, 1, servers=triad.servername)
    with SeatBudget(FEATURE, 1, servers=triad.servername, access_key="secret-0123456789"):
        assert in_use(triad) == 1

"""Background jobs give way to the event loop."""

import asyncio
import json
import math
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest.mock import Mock, patch

import pytest

from palclient.text.pacing import paced
from palserver import background
from palserver.background import run_in_background
from palserver.config.files.loader import load_files
from palserver.licensing.tracking.seat_counts import RECOUNT_BATCH_SIZE, HeldSeatCounts
from palserver.model.paced_json import decode_json, encode_json
from palserver.model.requests import Checkout, ClientCall, Return
from tests.support.background_guard import pop_violations
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.simulated.server import SimulatedServer


@pytest.fixture(autouse=True)
def _pause_at_every_checkpoint(monkeypatch):
    monkeypatch.setattr(background, "QUIET_SLICE_S", 0)
    monkeypatch.setattr(background, "STOPPED_LOOP_TIMEOUT_S", WAIT_TIMEOUT_S)


def run(coroutine):
    return asyncio.run(asyncio.wait_for(coroutine, WAIT_TIMEOUT_S))


def count_to(limit):
    return list(paced(range(limit)))


@pytest.mark.parametrize("job_count", [1, 4])
def test_jobs_wait_until_event_loop_is_idle(monkeypatch, job_count):
    monkeypatch.setattr(background, "MAX_PAUSE_S", math.inf)
    monkeypatch.setattr(background, "IDLE_ITERATION_S", 0)

    async def scenario():
        jobs = [asyncio.create_task(run_in_background(count_to, 3)) for _ in range(job_count)]
        finished, _ = await asyncio.wait(jobs, timeout=0.1)
        assert not finished
        monkeypatch.setattr(background, "IDLE_ITERATION_S", math.inf)
        return await asyncio.gather(*jobs)

    assert run(scenario()) == [[0, 1, 2]] * job_count


def test_job_finishes_although_event_loop_is_never_idle(monkeypatch):
    monkeypatch.setattr(background, "IDLE_ITERATION_S", 0)
    assert run(run_in_background(count_to, 3)) == [0, 1, 2]


def test_job_pauses_during_overload_even_if_event_loop_is_idle(monkeypatch):
    monkeypatch.setattr(background, "OVERLOAD_PAUSE_S", WAIT_TIMEOUT_S)

    async def scenario():
        await run_in_background(count_to, 1)
        loop = asyncio.get_running_loop()
        background.record_overload(loop)
        delays = []

        def skip_delay(delay_s, *callback):
            delays.append(delay_s)
            loop.call_soon(*callback)

        with patch.object(loop, "call_later", skip_delay):
            assert await run_in_background(count_to, 3) == [0, 1, 2]
        return delays

    assert run(scenario()).count(background.OVERLOAD_PAUSE_S) == 3


def test_cancelled_job_ends_at_next_checkpoint():
    cancelled = threading.Event()
    ended = threading.Event()
    items = []

    def work(cancel):
        cancel()
        cancelled.wait(WAIT_TIMEOUT_S)
        try:
            items.extend(count_to(3))
        finally:
            ended.set()

    async def scenario():
        loop = asyncio.get_running_loop()
        job = loop.create_task(
            run_in_background(work, lambda: loop.call_soon_threadsafe(job.cancel))
        )
        await asyncio.wait([job])
        cancelled.set()
        assert await asyncio.to_thread(ended.wait, WAIT_TIMEOUT_S)

    run(scenario())
    assert items == []


def test_blocked_job_delays_neither_other_jobs_nor_default_executor():
    async def scenario():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        released = threading.Event()
        blocked = asyncio.create_task(
            run_in_background(lambda: count_to(1) and released.wait(WAIT_TIMEOUT_S))
        )
        await run_in_background(count_to, 30)
        await asyncio.to_thread(released.set)
        return await blocked

    assert run(scenario())


def test_short_slices_apply_only_while_clients_are_served(tmp_path, monkeypatch):
    monkeypatch.setattr(background, "SLICE_S", 0)
    monkeypatch.setattr(background, "QUIET_SLICE_S", math.inf)
    monkeypatch.setattr(background, "QUIET_AFTER_S", math.inf)
    enqueue = Mock(side_effect=threading.Event.set)
    monkeypatch.setattr(background._JobScheduler, "enqueue", enqueue)
    with SimulatedServer(tmp_path, "1.0 permanent 1") as server:
        server.start().run(run_in_background(count_to, 3))
        assert enqueue.call_count == 0
        server.checkout("a", "ann")
        server.run(run_in_background(count_to, 3))
        assert enqueue.call_count == 3


def test_plain_thread_has_no_checkpoints():
    items = [1, 2]
    assert run(asyncio.to_thread(paced, items)) is items


@pytest.mark.parametrize("size", [0, 1, 100, 251])
def test_paced_json_matches_standard_library(size):
    rows = [("é\udc80", number / 7, {"a": None}) for number in range(size)]
    value = {"result": {'"rows"': rows, "empty": {}, "numbers": {1: math.inf}}}
    text = run(run_in_background(encode_json, value))
    assert text == json.dumps(value)
    assert run(run_in_background(decode_json, text.encode())) == json.loads(text)


TASKS = {
    "reread": lambda admin: admin.reread(),
    "served": lambda admin: admin.execute("served", {}),
    "events": lambda admin: admin.execute("events", {}),
    "remove": lambda admin: admin.remove(feature="F", user="nobody", host=None, force=False),
    "file check": lambda admin: admin.refresh_warnings(),
}


@pytest.mark.parametrize("task", TASKS)
def test_admin_task_has_checkpoint_for_each_item(tmp_path, monkeypatch, task):
    users = [f"user{number}" for number in range(30)]
    checkpoints = []
    with SimulatedServer(tmp_path, "1.0 permanent 30") as server:
        server.start()
        for user in users:
            assert server.checkout(user, user) == 201
        server.options.write_text("".join(f"MAX 1 F USER {user}\n" for user in users))
        monkeypatch.setattr(
            background._BackgroundJob, "_checkpoint", lambda _: checkpoints.append(1)
        )
        server.run(TASKS[task](server.admin))
    assert len(checkpoints) >= len(users)


def test_new_quota_is_enforced_as_soon_as_reread_applies_it(tmp_path, monkeypatch):
    """Without finished counts, the checkouts would have to be retried."""
    monkeypatch.setattr(HeldSeatCounts, "count_next_batch", lambda _: None)

    async def count_while_seats_change(job):
        await run_in_background(job)
        late = Checkout(id="late", feature="F", version="1", count=3, holder={"user": "ann"})
        for request in Return(ids=("returned",)), late:
            await server.node.handle_call(ClientCall(request=request))

    monkeypatch.setattr("palserver.node.master.run_in_background", count_while_seats_change)
    with SimulatedServer(tmp_path, "1.0 permanent 9") as server:
        server.start().checkout("kept")
        server.checkout("returned")
        server.options.write_text("MAX 5 F USER ann\n")
        server.run(server.admin.reread())
        assert [server.checkout("last"), server.checkout("excess")] == [201, "over-max"]


@pytest.mark.parametrize("seats, update_count", [(5, 0), (6, 1)])
def test_reread_updates_history_only_for_new_seat_count(tmp_path, seats, update_count):
    with SimulatedServer(tmp_path, "1.0 permanent 5") as server:
        server.start().write_license(f"1.0 permanent {seats}")
        with patch.object(server.node.history, "accrue_time") as accrue_time:
            server.run(server.admin.reread())
    assert accrue_time.call_count == update_count


@pytest.mark.long(each_python=True)
def test_seats_are_recounted_in_small_batches_when_license_lines_change(tmp_path):
    async def count_iterations():
        server.node.configure(load_files(server.settings))
        for iteration in range(1_000):
            if server.node.master.service.state.counts.is_complete:
                return iteration
            await asyncio.sleep(0)
        pytest.fail("the recount did not finish")

    with SimulatedServer(tmp_path, "1.0 permanent 400") as server:
        server.start()
        for number in range(300):
            server.checkout(str(number), "ann")
        server.options.write_text("MAX 301 F USER ann\n")
        assert server.run(count_iterations()) >= 100 // RECOUNT_BATCH_SIZE
        assert server.checkout("last", "ann") == 201
        assert server.checkout("excess", "ann") != 201


@pytest.mark.parametrize("live", [{}.keys(), {}.values(), {}.items(), iter({}), map(str, {})])
def test_guard_rejects_live_views_and_iterators(live):
    for job in [(list, live), (partial(dict, seats=live),)]:
        with pytest.raises(TypeError, match="Pass a copy"):
            run(run_in_background(*job))
        assert pop_violations()


def test_no_module_was_imported_before_guard():
    for name, module in list(sys.modules.items()):
        if name.startswith("palserver."):
            assert vars(module).get("run_in_background") in (None, run_in_background), name


def test_admin_commands_give_jobs_copies_of_held_checkouts(tmp_path):
    with SimulatedServer(tmp_path, "1.0 permanent 3") as server:
        server.start()
        server.checkout("a")
        server.write_license("1.0 permanent 4")
        assert server.run(server.admin.execute("served", {}))["held"]
        assert server.run(server.admin.reread())["changes"]
        removal = server.admin.remove(feature="F", user="nobody", host=None, force=False)
        assert not server.run(removal)["removed"]

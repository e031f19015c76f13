"""A handshake is not spent on a client that is about to give up."""

import asyncio
import socket
from types import SimpleNamespace

import pytest

from palserver.web import handshakes
from palserver.web.scheduler import RequestScheduler
from tests.support.systems import needs_linux


def is_begun(monkeypatch, waited_s, gives_up_after_s):
    """Whether a handshake begins whose turn comes after ``waited_s``, on a virtual clock."""
    ours, theirs = socket.socketpair()
    clock = SimpleNamespace(now=0.0)

    async def sleep(seconds):
        clock.now += max(0.0, seconds)
        if clock.now >= gives_up_after_s:
            theirs.close()

    async def wait_for_handshake(_address, is_stale):
        await sleep(waited_s - clock.now)
        return not is_stale()

    monkeypatch.setattr(handshakes, "perf_counter", lambda: clock.now)
    monkeypatch.setattr(handshakes, "asyncio", SimpleNamespace(sleep=sleep))
    scheduler = SimpleNamespace(wait_for_handshake=wait_for_handshake)
    with ours, theirs:
        try:
            asyncio.run(handshakes.wait_for_admission(scheduler, "192.0.2.7", ours))
        except ConnectionError:
            return False
    return True


@needs_linux("POLLRDHUP")
@pytest.mark.parametrize(
    "waited_s, gives_up_after_s, begins",
    [(3.0, 5.0, True), (4.9, 5.0, False), (2.0, 1.3, False), (4.9, 30.0, True), (9.0, 30.0, True)],
)
def test_only_a_client_that_will_stay_gets_one(monkeypatch, waited_s, gives_up_after_s, begins):
    assert is_begun(monkeypatch, waited_s, gives_up_after_s) == begins


@pytest.mark.parametrize("waited_s, begins", [(3.0, True), (4.9, False)])
def test_other_systems_close_a_late_connection(monkeypatch, waited_s, begins):
    monkeypatch.setattr(handshakes, "sys", SimpleNamespace(platform="win32"))
    assert is_begun(monkeypatch, waited_s, 30.0) == begins


def start_waiting(scheduler, sock):
    return asyncio.create_task(handshakes.wait_for_admission(scheduler, "192.0.2.7", sock))


@needs_linux("POLLRDHUP")
def test_late_handshakes_start_one_at_a_time(monkeypatch):
    """A flood that never times out must not block the event loop, which renews the etcd lease."""
    monkeypatch.setattr(handshakes, "MAX_QUEUE_WAIT_S", -1)
    monkeypatch.setattr(handshakes, "CLIENT_TIMEOUT_S", 0)

    async def count_first_batch():
        scheduler = RequestScheduler(lambda: False, 0.0)
        tasks = [start_waiting(scheduler, ours) for _ in range(20)]
        started, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.gather(*tasks)
        return len(started)

    ours, theirs = socket.socketpair()
    with ours, theirs:
        assert asyncio.run(count_first_batch()) == 1


@needs_linux("POLLRDHUP")
@pytest.mark.parametrize("closed_by", ["client", "server"])
def test_queue_skips_closed_connection(closed_by):
    async def close_while_queued():
        scheduler = RequestScheduler(lambda: False, 0.0)
        tasks = [start_waiting(scheduler, sock) for sock in (live, ours, live)]
        await asyncio.sleep(0)
        if closed_by == "server":
            tasks[1].cancel()
            ours.close()
        else:
            theirs.close()
        return await asyncio.wait_for(asyncio.gather(*tasks, return_exceptions=True), 30)

    ours, theirs = socket.socketpair()
    live, live_peer = socket.socketpair()
    with ours, theirs, live, live_peer:
        _, closed, last = asyncio.run(close_while_queued())
    assert isinstance(closed, ConnectionAbortedError | asyncio.CancelledError)
    assert last is None

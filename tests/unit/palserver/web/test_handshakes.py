"""A handshake is not spent on a client that is about to give up."""

import asyncio
import socket
from types import SimpleNamespace

import pytest

from palserver.web import handshakes
from tests.support.systems import needs_linux


def is_begun(monkeypatch, waited_s, gives_up_after_s):
    """Whether a handshake begins whose turn comes after ``waited_s``, on a virtual clock."""
    ours, theirs = socket.socketpair()
    clock = SimpleNamespace(now=0.0)

    async def sleep(seconds):
        clock.now += max(0.0, seconds)
        if clock.now >= gives_up_after_s:
            theirs.close()

    monkeypatch.setattr(handshakes, "perf_counter", lambda: clock.now)
    monkeypatch.setattr(handshakes, "asyncio", SimpleNamespace(sleep=sleep))
    shares = SimpleNamespace(get_bucket=lambda *_: None)
    scheduler = SimpleNamespace(
        on_handshake=lambda: None, fair_queue=shares, wait_for_admission=lambda _: sleep(waited_s)
    )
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

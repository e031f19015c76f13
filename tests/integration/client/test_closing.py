"""Closing a client aborts the calls of other threads, and check-ins need not block."""

from __future__ import annotations

import threading
from functools import partial

import pytest

from fakeserver import FakeTriad
from palclient import Client, ClientClosed
from palclient.core import checkout as flows
from palclient.core.checkout import CheckinResult
from palclient.core.flow import Flow
from tests.support.processes.children import (
    SLOW_HEARTBEAT_S,
    WAIT_TIMEOUT_S,
    PythonProcess,
    wait_until,
)
from tests.support.stubs import faulty_servers

pytestmark = pytest.mark.real


@pytest.mark.parametrize("method_name", ["checkout", "usage", "status"])
def test_close_aborts_call_blocked_in_another_thread(method_name: str) -> None:
    with faulty_servers.StubServer(faulty_servers.StubConnection.wait_for_disconnect) as server:
        client = Client(f"{server.port}@127.0.0.1")
        errors: list[Exception] = []

        def call() -> None:
            arguments = ("X",) if method_name == "checkout" else ()
            try:
                getattr(client, method_name)(*arguments, timeout=3600)
            except ClientClosed as error:
                errors.append(error)

        thread = threading.Thread(target=call)
        thread.start()
        wait_until(lambda: bool(server.connections), "the client has connected")

        client.close()
        thread.join(WAIT_TIMEOUT_S)
        assert not thread.is_alive()
        assert len(errors) == 1


def test_close_sends_no_checkin_for_checkout_that_never_connected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """No seat can have been granted, so closing must not wait for unreachable servers."""
    checked_in_ids: list[tuple[str, ...]] = []

    def record_checkin(ids: tuple[str, ...], *_: object, **__: object) -> Flow[CheckinResult]:
        checked_in_ids.append(ids)
        raise NotImplementedError  # This function must never be called.

    monkeypatch.setattr(flows, "send_checkin", record_checkin)
    # Connecting to this port hangs, so the checkout is never sent.
    with faulty_servers.blackholed_port() as port:
        client = Client(f"{port}@127.0.0.1")
        # The thread checks out, and expects ClientClosed.
        thread = threading.Thread(target=partial(pytest.raises, ClientClosed, client.checkout, "X"))
        thread.start()
        wait_until(lambda: bool(client._provider.open().active_flows), "the checkout has started")

        client.close()
        thread.join(WAIT_TIMEOUT_S)
    assert not thread.is_alive()
    assert checked_in_ids == []


def test_nonblocking_close_aborts_checkout_without_waiting_for_checkin() -> None:
    """The thread in ``checkout`` must exit while the server still withholds its responses."""
    thread_had_exited: list[bool] = []

    def stall_checkout_and_observe_checkin(connection: faulty_servers.StubConnection) -> None:
        """Never respond. When the check-in arrives, record whether the checkout's thread exits."""
        # The first connection carries the checkout.
        if (
            b"/v1/checkouts" in connection.read_request().partition(b"\r\n")[0]
            and not connection.number
        ):
            connection.wait_for_disconnect()
        else:
            # This is the check-in for the seat that the server may have granted.
            thread.join(1)
            thread_had_exited.append(not thread.is_alive())

    with faulty_servers.StubServer(stall_checkout_and_observe_checkin) as server:
        client = Client(f"{server.port}@127.0.0.1")
        # The thread checks out, and expects ClientClosed.
        thread = threading.Thread(target=partial(pytest.raises, ClientClosed, client.checkout, "X"))
        thread.start()
        assert server.request_received.wait(WAIT_TIMEOUT_S)

        client.close(timeout=0)
        wait_until(lambda: bool(thread_had_exited), "the check-in has arrived")
        thread.join(WAIT_TIMEOUT_S)
    assert thread_had_exited[0]


@pytest.mark.triad(features={"X": 1}, ttl_s=300.0, heartbeat_s=SLOW_HEARTBEAT_S)
def test_nonblocking_checkin_returns_seat_in_background(triad: FakeTriad) -> None:
    with Client(triad.servername) as client:
        lease = client.checkout("X")
        lease.checkin(wait=False)
        assert not lease.valid
        wait_until(lambda: triad.usage()["features"][0]["in_use"] == 0, "the seat is free")


@pytest.mark.triad(features={"X": 1}, ttl_s=300.0, heartbeat_s=SLOW_HEARTBEAT_S)
def test_nonblocking_close_returns_seat_in_background(triad: FakeTriad) -> None:
    """A desktop application closes its client this way when the user clicks Cancel."""
    client = Client(triad.servername)
    lease = client.checkout("X")
    client.close(timeout=0)
    assert not lease.valid
    wait_until(lambda: triad.usage()["features"][0]["in_use"] == 0, "the seat is free")


@pytest.mark.long(each_python=True)
@pytest.mark.triad(features={"X": 1}, ttl_s=300.0, heartbeat_s=SLOW_HEARTBEAT_S)
def test_exit_right_after_nonblocking_close_returns_seat(triad: FakeTriad) -> None:
    """No background thread gets to send the check-in, so the exit handler must send it."""
    program = """
import sys, threading
from palclient import Client

def fail_to_start(thread):
    raise RuntimeError("can't start new thread")

client = Client(sys.argv[1])
lease = client.checkout("X")
threading.Thread.start = fail_to_start
client.close(timeout=0)
"""
    with PythonProcess(program, triad.servername) as child:
        assert child.wait_for_exit() == 0, child.stderr
        assert child.stderr == ""
    assert triad.usage()["features"][0]["in_use"] == 0


SLOW_RENEWAL_THREAD_PROGRAM = """
import atexit, functools, os, sys, threading, time
from palclient import checkout
from palclient.runtime import process_exit

process_exit.THREAD_EXIT_TIMEOUT_S = process_exit.TOTAL_EXIT_TIMEOUT_S = 90
process_exit.close_each = functools.partial(process_exit.close_each, per_owner_s=90)
is_busy, is_done = threading.Event(), threading.Event()
atexit.register(lambda: print(is_done.is_set(), flush=True))  # Runs after palclient's handler.

def work():
    is_busy.set()
    time.sleep(0.5)
    is_done.set()

lease = checkout("X", servers=sys.argv[1])
if hasattr(os, "fork"):
    if (child := os.fork()) == 0:
        sys.exit()  # The child has no renewal thread, and must not wait for one.
    os.waitpid(child, 0)
lease._session.renewal_thread.call_soon(work)
is_busy.wait()
"""


@pytest.mark.long(each_python=True)
@pytest.mark.triad(features={"X": 1}, ttl_s=300.0, heartbeat_s=SLOW_HEARTBEAT_S)
def test_exit_waits_for_renewal_thread(triad: FakeTriad) -> None:
    """Before 3.11.6, Python may crash if that thread starts another one during shutdown."""
    with PythonProcess(SLOW_RENEWAL_THREAD_PROGRAM, triad.servername) as child:
        assert child.wait_for_exit() == 0, child.stderr
    assert child.stdout_lines[-1] == "True"

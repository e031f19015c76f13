"""Closing a client ends what its other threads wait for, and returning need not block."""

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


@pytest.mark.parametrize("name", ["checkout", "usage", "status"])
def test_a_call_under_way_in_another_thread_ends(name: str) -> None:
    """api, ``Client.close``: the call raises ClientClosed and does not wait for its own timeout."""
    with faulty_servers.StubServer(faulty_servers.StubConnection.wait_for_disconnect) as server:
        client, raised = Client(f"{server.port}@127.0.0.1"), list[Exception]()

        def call() -> None:
            arguments = ("X",) if name == "checkout" else ()
            try:
                getattr(client, name)(*arguments, timeout=3600)
            except ClientClosed as error:
                raised.append(error)

        thread = threading.Thread(target=call)
        thread.start()
        wait_until(lambda: bool(server.connections), "the server is asked")
        client.close()
        thread.join(WAIT_TIMEOUT_S)
        assert not thread.is_alive()
        assert len(raised) == 1


def test_no_seat_is_returned_whose_request_never_left(monkeypatch: pytest.MonkeyPatch) -> None:
    """Closing what holds nothing costs nothing, also while all servers are dead."""
    returned = list[tuple[str, ...]]()

    def give_back(ids: tuple[str, ...], *_: object, **__: object) -> Flow[CheckinResult]:
        returned.append(ids)
        raise NotImplementedError

    monkeypatch.setattr(flows, "send_checkin", give_back)
    with faulty_servers.blackholed_port() as port:
        client = Client(f"{port}@127.0.0.1")
        thread = threading.Thread(target=partial(pytest.raises, ClientClosed, client.checkout, "X"))
        thread.start()
        wait_until(lambda: bool(client._provider.open().active_flows), "the server is dialled")
        client.close()
        thread.join(WAIT_TIMEOUT_S)
    assert not thread.is_alive()
    assert returned == []


def test_a_checkout_under_way_ends_before_its_seat_is_returned() -> None:
    """api, ``Client.close(timeout=0)``: no thread of the application waits for a silent server."""
    ended = list[bool]()

    def serve(visit: faulty_servers.StubConnection) -> None:
        if b"/v1/checkouts" in visit.read_request().partition(b"\r\n")[0] and not visit.number:
            visit.wait_for_disconnect()
        else:
            # The return of what the server may have granted.
            thread.join(1)
            ended.append(not thread.is_alive())

    with faulty_servers.StubServer(serve) as server:
        client = Client(f"{server.port}@127.0.0.1")
        thread = threading.Thread(target=partial(pytest.raises, ClientClosed, client.checkout, "X"))
        thread.start()
        assert server.request_received.wait(WAIT_TIMEOUT_S)
        client.close(timeout=0)
        wait_until(lambda: bool(ended), "the seat is returned")
        thread.join(WAIT_TIMEOUT_S)
    assert ended[0]


@pytest.mark.triad(features={"X": 1}, ttl_s=300.0, heartbeat_s=SLOW_HEARTBEAT_S)
def test_a_checkin_without_waiting_returns_the_seat_soon(triad: FakeTriad) -> None:
    """api, ``Lease.checkin(wait=False)``: the renewal thread returns it."""
    with Client(triad.servername) as client:
        lease = client.checkout("X")
        lease.checkin(wait=False)
        assert not lease.valid
        wait_until(lambda: triad.usage()["features"][0]["in_use"] == 0, "the seat is back")


@pytest.mark.triad(features={"X": 1}, ttl_s=300.0, heartbeat_s=SLOW_HEARTBEAT_S)
def test_a_close_that_does_not_wait_returns_the_seat_soon(triad: FakeTriad) -> None:
    """api, ``Client.close``: as the Cancel button of a desktop program calls it."""
    client = Client(triad.servername)
    lease = client.checkout("X")
    client.close(timeout=0)
    assert not lease.valid
    wait_until(lambda: triad.usage()["features"][0]["in_use"] == 0, "the seat is back")


@pytest.mark.triad(features={"X": 1}, ttl_s=300.0, heartbeat_s=SLOW_HEARTBEAT_S)
def test_an_exit_right_after_such_a_close_returns_the_seat(triad: FakeTriad) -> None:
    """No thread has the time for it then."""
    program = """
import sys, threading
from palclient import Client

def refuse(thread):
    raise RuntimeError("can't start new thread")

client = Client(sys.argv[1])
lease = client.checkout("X")
threading.Thread.start = refuse
client.close(timeout=0)
"""
    with PythonProcess(program, triad.servername) as child:
        assert child.wait_for_exit() == 0, child.stderr
        assert child.stderr == ""
    assert triad.usage()["features"][0]["in_use"] == 0

"""Leases that are dropped, or checked in from finalizers and signal handlers."""

import asyncio
import gc
import signal
import sys
import threading
from contextlib import suppress
from itertools import count

import pytest

from fakeserver import FakeTriad
from palclient import Acquired, AsyncClient, Client, ClientClosed, LeaseState, Returned, checkout
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess, wait_until

pytestmark = pytest.mark.long

ADVICE = "Keep a reference to the lease"


class Solver:
    """Owns a lease, and is freed only by the cyclic garbage collector."""

    def __init__(self, lease=None):
        self.lease = lease
        self.me = self

    def __del__(self):
        self.lease.checkin()
        assert self.lease.state is LeaseState.RETURNED


@pytest.fixture(scope="module")
def servers():
    features = {"X": 5000, "Y": 5}
    with FakeTriad(features, heartbeat_s=10.0, ttl_s=600.0) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad.servername


@pytest.fixture
def returns():
    """Whether each lease's checkin waited for the server, by lease ID."""
    return {}


@pytest.fixture
def client(servers, returns, monkeypatch):
    monkeypatch.setattr("palclient.client.sessions.checkin.CHECKIN_TIMEOUT_S", WAIT_TIMEOUT_S)

    def note(event):
        if isinstance(event, Returned):
            returns[event.lease_id] = event.confirmed

    with Client(servers, on_event=note, timeout=WAIT_TIMEOUT_S) as client:
        yield client


@pytest.fixture
def _manual_collection():
    gc.disable()
    yield
    gc.enable()


def has_waited(returns, lease_id):
    wait_until(lambda: lease_id in returns, "the checkin is reported")
    return returns[lease_id]


@pytest.mark.usefixtures("_manual_collection")
@pytest.mark.parametrize("thread", ["caller", "background"])
def test_a_collection_at_every_line_neither_blocks_nor_leaks(client, returns, thread, monkeypatch):
    monkeypatch.setattr("palclient.runtime.reentry.HAND_OFF_S", 0.01)
    leases = [client.checkout("X") for _ in range(900)]
    ids = {lease.id for lease in leases}
    seen, turn = set(), threading.Lock()

    def collect(frame, _event, _argument):
        module = frame.f_globals.get("__name__", "")
        if not module.startswith(("palclient.", "httpcore.")):
            return None
        place = (frame.f_code, frame.f_lineno)
        is_shared = module.startswith(("palclient.runtime", "palclient.transport")) or (
            module.endswith(("session", "lease_table", "family", "connection_pool"))
        )
        if is_shared and place not in seen and turn.acquire(blocking=False):
            seen.add(place)
            if leases and frame.f_code.co_name != "call_listener":
                Solver(leases.pop())
                gc.collect(0)
            turn.release()
        return collect

    install = sys.settrace if thread == "caller" else threading.settrace
    previous = sys.gettrace() if thread == "caller" else threading.gettrace()
    client._provider.open().route.drop_connections()  # only new worker threads are traced
    install(collect)
    try:
        client.checkout("Y").checkin()
    finally:
        install(previous)
        turn.acquire()
    gc.collect()
    collected = ids - {lease.id for lease in leases}
    try:
        assert len(collected) > 100
        confirmations = [has_waited(returns, lease_id) for lease_id in collected]
        assert thread == "caller" or not any(confirmations)
        wait_until(lambda: client.usage()[0].in_use == len(leases), "the seats are free")
    finally:
        client.close(timeout=WAIT_TIMEOUT_S)


@pytest.mark.usefixtures("_manual_collection")
@pytest.mark.parametrize("is_owner_first", [True, False])
def test_a_finalizer_in_application_code_waits_and_does_not_warn(
    client, returns, caplog, is_owner_first
):
    if is_owner_first:
        solver = Solver()
        solver.lease = client.checkout("Y")
    else:
        solver = Solver(client.checkout("Y"))
    lease_id = solver.lease.id
    del solver
    gc.collect()
    assert has_waited(returns, lease_id)
    assert ADVICE not in caplog.text


def test_a_checkin_on_our_thread_is_deferred_before_our_code_runs_there(client, returns):
    lease = client.checkout("Y")
    thread = threading.Thread(target=lease.checkin, name="palclient-call")
    thread.start()
    thread.join(WAIT_TIMEOUT_S)
    assert not has_waited(returns, lease.id)


def test_a_checkin_from_a_listener_still_waits(client, returns):
    def check_in(event):
        if isinstance(event, Acquired):
            event.lease.checkin()

    lease = client.checkout("Y", on_event=check_in)
    assert has_waited(returns, lease.id)


def interrupt(function, handler, call):
    """Run ``call``, with a signal when it first enters the function of this qualified name."""
    calls = count()

    def watch(frame, _event, _argument):
        if frame.f_code.co_qualname == function and next(calls) == 0:
            signal.raise_signal(signal.SIGTERM)

    previous = signal.signal(signal.SIGTERM, lambda *_: handler())
    sys.setprofile(watch)
    try:
        return call()
    finally:
        sys.setprofile(None)
        signal.signal(signal.SIGTERM, previous)


def test_a_signal_handler_that_interrupts_a_request_waits(client, returns, monkeypatch):
    monkeypatch.setattr("palclient.runtime.reentry.HAND_OFF_S", WAIT_TIMEOUT_S)
    lease = client.checkout("Y")
    interrupt("Client.usage", lease.checkin, client.usage)
    assert not lease.valid
    assert has_waited(returns, lease.id)


def test_a_signal_handler_does_not_deadlock_on_the_lease_table(client):
    lease = client.checkout("Y")
    with lease._session.leases.lock:
        interrupt("Lease.__enter__", lease.checkin, lease.__enter__)
        assert lease.state is LeaseState.RETURNED
    wait_until(lambda: client.usage()[1].in_use == 0, "the seat is free")


@pytest.mark.parametrize("function", ["Lease.wait_lost", "Condition.wait"])
def test_a_checkin_in_a_signal_handler_ends_wait_lost(client, returns, function):
    lease = client.checkout("Y")
    assert interrupt(function, lease.checkin, lambda: lease.wait_lost(WAIT_TIMEOUT_S))
    assert has_waited(returns, lease.id)


@pytest.mark.parametrize("line", range(6))
def test_close_can_interrupt_a_request_of_the_same_client(client, servers, monkeypatch, line):
    monkeypatch.setattr("palclient.runtime.reentry.HAND_OFF_S", 0.05)
    monkeypatch.setattr("palclient.client.sessions.session.CHECKIN_TIMEOUT_S", WAIT_TIMEOUT_S)
    other = Client(servers, timeout=WAIT_TIMEOUT_S)
    lease = other.checkout("X")
    lines = count()
    closed = []

    def close(frame, event, _argument):
        if event == "line" and next(lines) == line:
            other.close(timeout=WAIT_TIMEOUT_S)
            closed.append(other.is_closed)
        return close if frame.f_code.co_qualname == "RequestExecutor.submit" else None

    previous = sys.gettrace()
    sys.settrace(close)
    try:
        with suppress(ClientClosed):
            other.usage()
    finally:
        sys.settrace(previous)
    assert closed == [True]
    wait_until(lambda: not (lease.valid or client.usage()[0].in_use), "the seat is free")


def test_close_in_a_signal_handler_releases_the_seats_before_it_returns(client, monkeypatch):
    monkeypatch.setattr("palclient.runtime.reentry.HAND_OFF_S", WAIT_TIMEOUT_S)
    lease = client.checkout("Y")

    def close():
        client.close(timeout=WAIT_TIMEOUT_S)
        sys.exit(lease.state.name)

    with pytest.raises(SystemExit, match="RETURNED"):
        interrupt("Client.usage", close, client.usage)


def test_a_reentrant_checkin_of_a_local_license_is_reported(client, local_license):
    local_license.write("CAM")
    heard = []
    lease = checkout("CAM", on_event=heard.append, **local_license.arguments)
    interrupt("RequestExecutor.submit", lease.checkin, client.usage)
    wait_until(lambda: Returned(lease_id=lease.id, confirmed=True) in heard, "it is reported")


def test_a_dropped_async_lease_on_a_local_license_is_logged(local_license, caplog):
    local_license.write("CAM")

    async def drop():
        async with AsyncClient(**local_license.arguments) as client:
            await client.checkout("CAM")

    with pytest.warns(ResourceWarning, match="dropped"):
        asyncio.run(drop())
    assert [text[:4] for text in caplog.messages if ADVICE in text] == ["CAM:"]


PROGRAM = """
import sys, palclient
def take(feature="Y"): return palclient.checkout(feature, servers=sys.argv[1], timeout=45)
"""


@pytest.mark.parametrize(
    "code, lines",
    [
        ("take(); take(); take('X')", 2),
        ("import logging; take()", 1),
        ("import logging; logging.basicConfig(); take()", 1),
        ("import logging; logging.basicConfig(stream=sys.stdout); take()", 0),
        ("import logging; logging.getLogger('palclient').setLevel('ERROR'); take()", 0),
        ("sys.stderr = None; take()", 0),
        ("lease = take()", 0),
        ("def main(): lease = take(); sys.exit()\nmain()", 0),
        ("class A:\n def __del__(self): self.lease.checkin()\na = A(); a.lease = take()", 0),
    ],
)
def test_standard_error_shows_a_dropped_lease_once_per_feature(servers, code, lines):
    with PythonProcess(PROGRAM + code, servers, environment={"PYTHONWARNINGS": ""}) as child:
        assert child.wait_for_exit() == 0
    assert [ADVICE in line for line in child.stderr.splitlines()] == [True] * lines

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
from palclient import (
    Acquired,
    AsyncClient,
    Client,
    ClientClosed,
    LeaseLost,
    LeaseState,
    Returned,
    checkout,
)
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess, wait_until

pytestmark = pytest.mark.long

DROPPED_LEASE_WARNING = "Keep a reference to the lease"


class CyclicLeaseOwner:
    """Checks in its lease in ``__del__``. Only the cyclic garbage collector can free it."""

    def __init__(self, lease=None):
        self.lease = lease
        self.reference_cycle = self

    def __del__(self):
        self.lease.checkin()
        assert self.lease.state is LeaseState.RETURNED


@pytest.fixture(scope="module")
def servername():
    """Start a fake triad with the features X, Y and Z, and yield its SERVERNAME."""
    features = {"X": 5000, "Y": 5, "Z": 1}
    with FakeTriad(features, heartbeat_s=10.0, ttl_s=600.0) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad.servername


@pytest.fixture
def checkin_log():
    """Maps each checked-in lease's ID to whether the check-in waited for server confirmation."""
    return {}


@pytest.fixture
def client(servername, checkin_log, monkeypatch):
    """A client that records its ``Returned`` events in ``checkin_log``."""
    monkeypatch.setattr("palclient.client.sessions.checkin.CHECKIN_TIMEOUT_S", WAIT_TIMEOUT_S)

    def record_checkin(event):
        if isinstance(event, Returned):
            checkin_log[event.lease_id] = event.confirmed

    with Client(servername, on_event=record_checkin, timeout=WAIT_TIMEOUT_S) as client:
        yield client


@pytest.fixture
def _disable_automatic_gc():
    gc.disable()
    yield
    gc.enable()


def was_checkin_confirmed(checkin_log, lease_id):
    """Wait for a lease's ``Returned`` event; return whether the server had confirmed it."""
    wait_until(lambda: lease_id in checkin_log, "the checkin is reported")
    return checkin_log[lease_id]


@pytest.mark.usefixtures("_disable_automatic_gc")
@pytest.mark.parametrize("traced_thread", ["caller", "background"])
def test_checkin_from_finalizer_at_any_line_neither_deadlocks_nor_leaks(
    client, checkin_log, traced_thread, monkeypatch
):
    """Garbage collection can run a finalizer while palclient holds a lock.

    A trace function forces that once at each line that may touch shared state.
    """
    # Shorten the time that a finalizer waits for another thread to perform its check-in.
    monkeypatch.setattr("palclient.runtime.reentry.HAND_OFF_S", 0.01)
    # Each traced line uses up one lease.
    leases = [client.checkout("X") for _ in range(900)]
    lease_ids = {lease.id for lease in leases}
    visited_lines = set()
    trace_lock = threading.Lock()

    def finalize_one_lease(frame, _event, _argument):
        """A trace function that garbage-collects a lease at each new line that uses shared state.

        It returns itself to keep tracing a frame, or None to skip frames of unrelated modules.
        """
        module = frame.f_globals.get("__name__", "")
        if not module.startswith(("palclient.", "httpcore.")):
            return None

        line = (frame.f_code, frame.f_lineno)
        has_shared_state = module.startswith(("palclient.runtime", "palclient.transport")) or (
            module.endswith(
                ("session", "lease_table", "sessions.pool", "connection_pool", "resolver")
            )
        )
        if has_shared_state and line not in visited_lines and trace_lock.acquire(blocking=False):
            visited_lines.add(line)
            # Skip event callbacks, where no lock is held and a check-in may wait for the server.
            if leases and frame.f_code.co_name != "call_listener":
                # This object is unreachable immediately, and its finalizer checks the lease in.
                CyclicLeaseOwner(leases.pop())
                gc.collect(0)
            trace_lock.release()
        return finalize_one_lease

    # Trace one checkout and check-in, either on this thread or on the client's worker threads.
    set_trace = sys.settrace if traced_thread == "caller" else threading.settrace
    previous_trace = sys.gettrace() if traced_thread == "caller" else threading.gettrace()
    client._provider.open().route.drop_connections()  # only new worker threads are traced
    set_trace(finalize_one_lease)
    try:
        client.checkout("Y").checkin()
    finally:
        set_trace(previous_trace)
        # Background threads are still traced. Stop them from finalizing more leases.
        trace_lock.acquire()
    gc.collect()

    finalized_ids = lease_ids - {lease.id for lease in leases}
    try:
        # Guard against a vacuous pass.
        assert len(finalized_ids) > 100
        confirmations = [was_checkin_confirmed(checkin_log, lease_id) for lease_id in finalized_ids]
        # A finalizer on a background thread must never wait for the server.
        assert traced_thread == "caller" or not any(confirmations)
        wait_until(lambda: client.usage()[0].in_use == len(leases), "the seats are free")
    finally:
        client.close(timeout=WAIT_TIMEOUT_S)


@pytest.mark.usefixtures("_disable_automatic_gc")
@pytest.mark.parametrize("is_owner_created_first", [True, False])
def test_checkin_from_finalizer_is_confirmed_without_warning(
    client, checkin_log, caplog, is_owner_created_first
):
    """Creation order decides whether the lease's finalizer or its owner's runs first."""
    if is_owner_created_first:
        owner = CyclicLeaseOwner()
        owner.lease = client.checkout("Y")
    else:
        owner = CyclicLeaseOwner(client.checkout("Y"))
    lease_id = owner.lease.id

    del owner
    gc.collect()
    assert was_checkin_confirmed(checkin_log, lease_id)
    assert DROPPED_LEASE_WARNING not in caplog.text


def test_checkin_on_starting_worker_thread_does_not_wait_for_server(client, checkin_log):
    """A finalizer can run on a palclient thread that is still starting, and must not block it.

    Such a thread is recognized only by its name.
    """
    lease = client.checkout("Y")
    thread = threading.Thread(target=lease.checkin, name="palclient-call")
    thread.start()
    thread.join(WAIT_TIMEOUT_S)
    assert not was_checkin_confirmed(checkin_log, lease.id)


def test_checkin_from_event_listener_waits_for_server(client, checkin_log):
    def check_in(event):
        if isinstance(event, Acquired):
            event.lease.checkin()

    lease = client.checkout("Y", on_event=check_in)
    assert was_checkin_confirmed(checkin_log, lease.id)


def call_with_signal(signal_at, handler, call):
    """Run ``call``. When it first enters ``signal_at``, run ``handler`` as a signal handler."""
    entry_counter = count()

    def signal_on_entry(frame, _event, _argument):
        if frame.f_code.co_qualname == signal_at and next(entry_counter) == 0:
            signal.raise_signal(signal.SIGTERM)

    previous_handler = signal.signal(signal.SIGTERM, lambda *_: handler())
    sys.setprofile(signal_on_entry)
    try:
        return call()
    finally:
        sys.setprofile(None)
        signal.signal(signal.SIGTERM, previous_handler)


def test_checkin_in_signal_handler_during_request_waits_for_server(
    client, checkin_log, monkeypatch
):
    # Give the handler ample time to wait for the thread that performs its check-in.
    monkeypatch.setattr("palclient.runtime.reentry.HAND_OFF_S", WAIT_TIMEOUT_S)
    lease = client.checkout("Y")
    call_with_signal(signal_at="Client.usage", handler=lease.checkin, call=client.usage)
    assert not lease.valid
    assert was_checkin_confirmed(checkin_log, lease.id)


def test_checkin_in_signal_handler_does_not_deadlock_on_lease_table(client):
    lease = client.checkout("Y")
    # The signal interrupts code that holds the lock which a check-in needs.
    with lease._session.leases.lock:
        with pytest.raises(LeaseLost):
            call_with_signal(
                signal_at="Lease.__enter__", handler=lease.checkin, call=lease.__enter__
            )
        assert lease.state is LeaseState.RETURNED
    # The second pool is that of Y.
    wait_until(lambda: client.usage()[1].in_use == 0, "the seat is free")


@pytest.mark.parametrize("interrupted_function", ["Lease.wait_lost", "Condition.wait"])
def test_checkin_in_signal_handler_unblocks_wait_lost(client, checkin_log, interrupted_function):
    lease = client.checkout("Y")
    assert call_with_signal(
        signal_at=interrupted_function,
        handler=lease.checkin,
        call=lambda: lease.wait_lost(WAIT_TIMEOUT_S),
    )
    assert was_checkin_confirmed(checkin_log, lease.id)


@pytest.mark.parametrize("line_index", range(6))
def test_close_during_request_submission_releases_seat(client, servername, monkeypatch, line_index):
    """A trace function imitates a signal handler that calls ``close`` inside ``submit``."""
    # Shorten the handler's wait for the check-in, but give the check-in itself ample time.
    monkeypatch.setattr("palclient.runtime.reentry.HAND_OFF_S", 0.05)
    monkeypatch.setattr("palclient.client.sessions.session.CHECKIN_TIMEOUT_S", WAIT_TIMEOUT_S)
    closing_client = Client(servername, timeout=WAIT_TIMEOUT_S)
    lease = closing_client.checkout("X")
    line_counter = count()
    closed_states = []

    def close_at_line(frame, event, _argument):
        if event == "line" and next(line_counter) == line_index:
            closing_client.close(timeout=WAIT_TIMEOUT_S)
            closed_states.append(closing_client.is_closed)
        return close_at_line if frame.f_code.co_qualname == "RequestExecutor.submit" else None

    previous_trace = sys.gettrace()
    sys.settrace(close_at_line)
    try:
        with suppress(ClientClosed):
            closing_client.usage()
    finally:
        sys.settrace(previous_trace)
    assert closed_states == [True]
    wait_until(lambda: not (lease.valid or client.usage()[0].in_use), "the seat is free")


def test_close_in_signal_handler_releases_seats_before_returning(client, servername, monkeypatch):
    # Give the handler ample time to wait for the thread that performs its check-in.
    monkeypatch.setattr("palclient.runtime.reentry.HAND_OFF_S", WAIT_TIMEOUT_S)
    lease = client.checkout("Z")  # No other test uses this feature.

    def close_and_exit():
        client.close(timeout=WAIT_TIMEOUT_S)
        assert {pool.feature: pool.in_use for pool in observer.usage()}["Z"] == 0
        # Report the lease's state as it is before the handler returns.
        sys.exit(lease.state.name)

    with (
        Client(servername, timeout=WAIT_TIMEOUT_S) as observer,
        pytest.raises(SystemExit, match="RETURNED"),
    ):
        call_with_signal(signal_at="Client.usage", handler=close_and_exit, call=client.usage)


def test_node_locked_checkin_in_signal_handler_emits_returned_event(client, local_license):
    local_license.write("CAM")
    events = []
    lease = checkout("CAM", on_event=events.append, **local_license.arguments)
    # The handler checks in while an unrelated client's request is being submitted.
    call_with_signal(signal_at="RequestExecutor.submit", handler=lease.checkin, call=client.usage)
    wait_until(lambda: Returned(lease_id=lease.id, confirmed=True) in events, "the Returned event")


def test_garbage_collected_async_node_locked_lease_logs_warning(local_license, caplog):
    """Forgetting to check in must warn even if the lease comes from a local license file."""
    local_license.write("CAM")

    async def checkout_and_discard():
        async with AsyncClient(**local_license.arguments) as client:
            await client.checkout("CAM")

    with pytest.warns(ResourceWarning, match="dropped"):
        asyncio.run(checkout_and_discard())
    # Exactly one warning is logged, and it starts with the feature's name.
    assert [text[:4] for text in caplog.messages if DROPPED_LEASE_WARNING in text] == ["CAM:"]


CHECKOUT_PROGRAM = """
import sys, palclient
def checkout(feature="Y"): return palclient.checkout(feature, servers=sys.argv[1], timeout=45)
"""


@pytest.mark.parametrize(
    "code, warning_count",
    [
        ("checkout(); checkout(); checkout('X')", 2),
        ("import logging; checkout()", 1),
        ("import logging; logging.basicConfig(); checkout()", 1),
        ("import logging; logging.basicConfig(stream=sys.stdout); checkout()", 0),
        ("import logging; logging.getLogger('palclient').setLevel('ERROR'); checkout()", 0),
        ("sys.stderr = None; checkout()", 0),
        ("lease = checkout()", 0),
        ("def main(): lease = checkout(); sys.exit()\nmain()", 0),
        ("class A:\n def __del__(self): self.lease.checkin()\na = A(); a.lease = checkout()", 0),
    ],
)
def test_dropped_lease_warning_is_printed_once_per_feature(servername, code, warning_count):
    """A lease is dropped if it is garbage-collected without a check-in."""
    with PythonProcess(
        CHECKOUT_PROGRAM + code, servername, environment={"PYTHONWARNINGS": ""}
    ) as child:
        assert child.wait_for_exit() == 0
    assert [DROPPED_LEASE_WARNING in line for line in child.stderr.splitlines()] == [
        True
    ] * warning_count

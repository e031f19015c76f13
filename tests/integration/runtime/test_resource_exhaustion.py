"""The client when the process runs out of file descriptors or threads.

It either keeps its seats, or releases them and reports an error. It recovers afterwards.
"""

from __future__ import annotations

import asyncio
import sys
from types import SimpleNamespace

import httpx
import pytest

from palclient import AsyncClient, Client, NoServerReachable, PalError, Returned
from palclient.events import Event, Resumed
from palclient.runtime import renewal_thread
from palclient.runtime.event_dispatch import MAX_QUEUED_EVENTS
from tests.support.event_loops import yield_to_loop
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess, wait_until
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster
from tests.support.stubs.thread_limit import failing_thread_start

pytestmark = pytest.mark.real

EXHAUST_DESCRIPTORS_PROGRAM = """
import os, resource, sys
from palclient import Client
client = Client(sys.argv[1])
client.status()  # opens a connection
resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
descriptors = []
try:
    while True:
        descriptors.append(os.open(os.devnull, os.O_RDONLY))
except OSError:
    pass
lease = client.checkout("X")
while client.counters.renewals < 3 and not lease.wait_lost(0.01):
    pass
lease.ensure_held()
for descriptor in descriptors:
    os.close(descriptor)
client.close()
print(lease.state.value, flush=True)
"""


@pytest.mark.long(each_python=True)
@pytest.mark.skipif(sys.platform == "win32", reason="POSIX only: setrlimit")
def test_lease_is_renewed_while_descriptors_are_exhausted() -> None:
    """The child waits for three renewals, closes its client, and prints the lease's state."""
    with (
        faulty_servers.StubServer(StubMaster(ttl_s=b"0.9")) as server,
        PythonProcess(EXHAUST_DESCRIPTORS_PROGRAM, f"{server.port}@127.0.0.1") as child,
    ):
        assert child.wait_for_line("") == "returned"
        assert child.wait_for_exit() == 0
        assert child.stderr == ""


PRINT_LATE_IMPORTS_PROGRAM = """
import sys, threading
from palclient import Client, PalError
client = Client(sys.argv[1])
imports = []
def audit(event, details):
    if event == "import":
        imports.append((threading.current_thread().name, details[0]))
with client.checkout("X") as lease:
    sys.addaudithook(audit)
    while client.counters.renewals < 3 and not lease.wait_lost(0.01):
        pass
client.close()
print(imports, flush=True)
"""


@pytest.mark.long(each_python=True)
def test_renewal_and_checkin_import_no_modules() -> None:
    """Imports need free descriptors, and a background import can break the main thread's."""
    with (
        faulty_servers.StubServer(StubMaster(ttl_s=b"0.9")) as server,
        PythonProcess(PRINT_LATE_IMPORTS_PROGRAM, f"{server.port}@127.0.0.1") as child,
    ):
        # The child prints the modules that it imported after its checkout.
        assert child.wait_for_line("") == "[]"
        assert child.wait_for_exit() == 0
        assert child.stderr == ""


def test_checkout_fails_and_releases_seat_if_renewal_thread_cannot_start() -> None:
    master = StubMaster(ttl_s=b"0.6")
    with faulty_servers.StubServer(master) as server, Client(f"{server.port}@127.0.0.1") as client:
        with (
            failing_thread_start("palclient-renewal"),
            pytest.raises(PalError, match="No thread is available") as exc_info,
        ):
            client.checkout("X")
        assert exc_info.value.advice

        # The client recovers once threads are available again.
        with client.checkout("X") as lease:
            wait_until(lambda: client.counters.renewals >= 2, "the new lease is renewed")
            lease.ensure_held()
            wait_until(
                lambda: "DELETE" in [method for _, method, _ in master.request_log],
                "the failed checkout is checked in",
            )


def test_checkout_fails_before_request_if_daemon_threads_are_disabled() -> None:
    """Subinterpreters disable daemon threads, so the lease could never be renewed."""

    def refuse_thread(**_: object) -> None:
        raise RuntimeError("daemon threads are disabled in this (sub)interpreter")

    master = StubMaster()
    with faulty_servers.StubServer(master) as server, pytest.MonkeyPatch.context() as patch:
        patch.setattr(renewal_thread, "threading", SimpleNamespace(Thread=refuse_thread))
        with pytest.raises(PalError, match="in this interpreter") as exc_info:
            Client(f"{server.port}@127.0.0.1").checkout("X")
    assert "main interpreter" in exc_info.value.advice
    assert master.request_log == []


SUBINTERPRETER_PROGRAM = """
import sys
try:
    import _interpreters as interpreters
except ImportError:  # until Python 3.12
    import _xxsubinterpreters as interpreters
interpreters.run_string(interpreters.create(), f'''
import sys
sys.path[:] = {sys.path}
import palclient
try:
    palclient.checkout("X", servers="{sys.argv[1]}")
except palclient.PalError as error:
    print(error.advice, flush=True)
''')
"""


@pytest.mark.long(each_python=True)
def test_checkout_in_subinterpreter_fails_before_any_request() -> None:
    """The error advises using the main interpreter.

    This needs a real subinterpreter: Python 3.11 can create a thread there, but not start it.
    """
    master = StubMaster()
    with (
        faulty_servers.StubServer(master) as server,
        PythonProcess(SUBINTERPRETER_PROGRAM, f"{server.port}@127.0.0.1") as child,
    ):
        child.wait_for_line("main interpreter")
        child.wait_for_exit()
    assert master.request_log == []


def test_event_is_delivered_later_if_event_thread_cannot_start() -> None:
    events: list[Event] = []
    with (
        faulty_servers.StubServer(StubMaster()) as server,
        Client(f"{server.port}@127.0.0.1", on_event=events.append) as client,
    ):
        with failing_thread_start("palclient-events"):
            lease = client.checkout("X")
        assert events == []

        lease.checkin()
        wait_until(lambda: len(events) == 2, "both are delivered")
    assert isinstance(events[1], Returned)


def test_custom_transport_without_threads_raises_no_server_reachable() -> None:
    """The RuntimeError from ``Thread.start`` must not reach the application."""
    transport = httpx.MockTransport(lambda _: httpx.Response(500))
    with (
        Client("1@lic1", transport=transport) as client,
        failing_thread_start("palclient-call"),
        pytest.raises(NoServerReachable, match="new thread"),
    ):
        client.checkout("X", timeout=0)


def test_events_dropped_while_loop_is_blocked_are_counted() -> None:
    events: list[Event] = []

    async def overflow_event_queue(servername: str) -> None:
        async with AsyncClient(servername, on_event=events.append) as client:
            lease = await client.checkout("X")
            await yield_to_loop()
            for number in range(MAX_QUEUED_EVENTS + 5):
                lease._session._report(Resumed(gap_s=number))
            assert client.counters.events_dropped == 5

    with faulty_servers.StubServer(StubMaster()) as server:
        asyncio.run(
            asyncio.wait_for(overflow_event_queue(f"{server.port}@127.0.0.1"), WAIT_TIMEOUT_S)
        )
    # The checkout's event, a full queue, and the check-in's event.
    assert len(events) == 1 + MAX_QUEUED_EVENTS + 1

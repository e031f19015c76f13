"""Test the client while the system has no descriptors or no threads left.

Seats are kept, or returned and reported; afterwards everything works again.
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
from tests.support.stubs.thread_limit import (
    failing_thread_start,
)

pytestmark = pytest.mark.real

WITHOUT_DESCRIPTORS = """
import os, resource, sys
from palclient import Client
client = Client(sys.argv[1])
client.status()  # opens a connection
resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
hoard = []
try:
    while True:
        hoard.append(os.open(os.devnull, os.O_RDONLY))
except OSError:
    pass
lease = client.checkout("X")
while client.counters.renewals < 3 and not lease.wait_lost(0.01):
    pass
lease.ensure_held()
for descriptor in hoard:
    os.close(descriptor)
client.close()
print(lease.state.value, flush=True)
"""


@pytest.mark.skipif(sys.platform == "win32", reason="POSIX only: setrlimit")
def test_renewals_work_if_descriptors_were_exhausted_at_their_start() -> None:
    """A temporary shortage must not end the renewals for good."""
    with (
        faulty_servers.StubServer(StubMaster(b"0.9")) as server,
        PythonProcess(WITHOUT_DESCRIPTORS, f"{server.port}@127.0.0.1") as child,
    ):
        assert child.wait_for_line("") == "returned"
        assert child.wait_for_exit() == 0
        assert child.stderr == ""


IMPORTS = """
import sys, threading
from palclient import Client, PalError
client = Client(sys.argv[1])
found = []
def audit(event, details):
    if event == "import":
        found.append((threading.current_thread().name, details[0]))
with client.checkout("X") as lease:
    sys.addaudithook(audit)
    while client.counters.renewals < 3 and not lease.wait_lost(0.01):
        pass
client.close()
print(found, flush=True)
"""


def test_no_module_is_imported_while_seats_are_kept() -> None:
    """An import fails without descriptors; on another thread it can break those of main."""
    with (
        faulty_servers.StubServer(StubMaster(b"0.9")) as server,
        PythonProcess(IMPORTS, f"{server.port}@127.0.0.1") as child,
    ):
        assert child.wait_for_line("") == "[]"
        assert child.wait_for_exit() == 0
        assert child.stderr == ""


def test_a_checkout_without_a_renewal_thread_fails_and_returns_its_seat() -> None:
    """api.md, Errors: no foreign exception leaves; exactly once: no seat stays taken."""
    master = StubMaster(b"0.6")
    with faulty_servers.StubServer(master) as server, Client(f"{server.port}@127.0.0.1") as client:
        with (
            failing_thread_start("palclient-renewal"),
            pytest.raises(PalError, match="No thread is available") as caught,
        ):
            client.checkout("X")
        assert caught.value.advice
        with client.checkout("X") as lease:
            wait_until(lambda: client.counters.renewals >= 2, "the next is renewed")
            lease.ensure_held()
            wait_until(
                lambda: "DELETE" in [method for _, method, _ in master.request_log],
                "the first is returned",
            )


def test_an_interpreter_without_daemon_threads_takes_no_seat() -> None:
    """A subinterpreter has none: a seat could be taken there, but not renewed."""

    def refuses(**_: object) -> None:
        raise RuntimeError("daemon threads are disabled in this (sub)interpreter")

    master = StubMaster()
    with faulty_servers.StubServer(master) as server, pytest.MonkeyPatch.context() as patch:
        patch.setattr(renewal_thread, "threading", SimpleNamespace(Thread=refuses))
        with pytest.raises(PalError, match="in this interpreter") as caught:
            Client(f"{server.port}@127.0.0.1").checkout("X")
    assert "main interpreter" in caught.value.advice
    assert master.request_log == []


IN_A_SUBINTERPRETER = """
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


def test_a_real_subinterpreter_takes_no_seat() -> None:
    """Python 3.11 refuses the start of a thread only, and not its creation."""
    master = StubMaster()
    with (
        faulty_servers.StubServer(master) as server,
        PythonProcess(IN_A_SUBINTERPRETER, f"{server.port}@127.0.0.1") as program,
    ):
        program.wait_for_line("main interpreter")
        program.wait_for_exit()
    assert master.request_log == []


def test_an_event_without_a_thread_is_delivered_with_the_next() -> None:
    """api.md, events: delivered in order."""
    heard: list[Event] = []
    with (
        faulty_servers.StubServer(StubMaster()) as server,
        Client(f"{server.port}@127.0.0.1", on_event=heard.append) as client,
    ):
        with failing_thread_start("palclient-events"):
            lease = client.checkout("X")
        assert heard == []
        lease.checkin()
        wait_until(lambda: len(heard) == 2, "both are delivered")
    assert isinstance(heard[1], Returned)


def test_an_injected_transport_without_threads_reports_unreachable_servers() -> None:
    """api.md, Errors: no foreign exception leaves the SDK."""
    transport = httpx.MockTransport(lambda _: httpx.Response(500))
    with (
        Client("1@lic1", transport=transport) as client,
        failing_thread_start("palclient-call"),
        pytest.raises(NoServerReachable, match="new thread"),
    ):
        client.checkout("X", timeout=0)


def test_events_dropped_by_a_blocked_loop_are_counted() -> None:
    """api.md, Counters: ``events_dropped``, of an ``AsyncClient`` as of a ``Client``."""
    heard: list[Event] = []

    async def block(servername: str) -> None:
        async with AsyncClient(servername, on_event=heard.append) as client:
            lease = await client.checkout("X")
            await yield_to_loop()
            for number in range(MAX_QUEUED_EVENTS + 5):
                lease._session._report(Resumed(gap_s=number))
            assert client.counters.events_dropped == 5

    with faulty_servers.StubServer(StubMaster()) as server:
        asyncio.run(asyncio.wait_for(block(f"{server.port}@127.0.0.1"), WAIT_TIMEOUT_S))
    assert len(heard) == 1 + MAX_QUEUED_EVENTS + 1

"""Test the threads that run the calls, and the programs that they must not disturb."""

import asyncio
import threading
from contextvars import ContextVar

import httpx
import pytest

import fakeserver
from fakeserver import FakeTriad
from palclient import AsyncClient, Client, NoQuorum
from palclient.transport import workers
from tests.support.processes.children import (
    WAIT_TIMEOUT_S,
    PythonProcess,
    pytest_basetemp_option,
    wait_until,
)
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster
from tests.support.stubs.thread_limit import failing_thread_start
from tests.support.systems import needs_posix

pytestmark = pytest.mark.real


def running():
    """Return the workers of all clients."""
    return {thread for thread in threading.enumerate() if thread.name == "palclient-call"}


@pytest.mark.long
def test_a_thousand_stuck_checkouts_have_few_threads_and_delay_no_renewal():
    """The transport holds every checkout but the first."""
    answer, is_open, others = fakeserver.answer({"X": 2000}), threading.Event(), running()

    def handler(request):
        if request.method == "PUT":
            is_open.wait(2 * WAIT_TIMEOUT_S)
        return answer(request)

    class OnWorkers(AsyncClient):
        _adapter_for = Client._adapter_for

    async def main():
        async with OnWorkers("1@a", transport=httpx.MockTransport(handler), timeout=150) as client:
            is_open.set()
            lease = await client.checkout("X")
            is_open.clear()
            crowd = asyncio.gather(*(client.checkout("X") for _ in range(1000)))
            await asyncio.sleep(0)
            lease._session.leases.make_all_due(0)
            wait_until(lambda: client.counters.renewals, "the lease is renewed")
            assert len(running() - others) <= workers.THREADS_PER_NODE + 2
            is_open.set()
            return await crowd

    assert len(asyncio.run(main())) == 1000


def test_idle_threads_end_and_their_connection_stays(monkeypatch):
    """While the client is open."""
    monkeypatch.setattr(workers, "IDLE_S", 0.01)
    others = running()
    with (
        faulty_servers.StubServer(StubMaster()) as server,
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        for _ in range(2):
            assert client.status(timeout=WAIT_TIMEOUT_S).nodes[0].reachable
            wait_until(lambda: not running() - others, "the worker ends")
        assert len(server.connections) == 1


@pytest.mark.slow
def test_more_checkouts_than_workers_all_learn_that_there_is_no_quorum():
    """A request that has waited for a worker is held for that much less."""

    async def main():
        async with AsyncClient(triad.servername, timeout=3.2) as client:
            crowd = (client.checkout("X") for _ in range(4 * workers.LONG_POLL_THREADS_PER_NODE))
            return await asyncio.gather(*crowd, return_exceptions=True)

    with FakeTriad(features={"X": 1}) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        for node in triad.nodes[:2]:
            node.kill()
        wait_until(lambda: triad.tertiary.state == "no_quorum", "the last node names no master")
        assert {type(error) for error in asyncio.run(main())} == {NoQuorum}


def test_a_seat_is_returned_when_no_thread_can_start():
    """As at the exit of early versions of Python 3.12."""
    master = StubMaster()
    with (
        faulty_servers.StubServer(master) as server,
        failing_thread_start("palclient-call"),
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        lease = client.checkout("X")
    assert master.request_log[-1][1:] == ("DELETE", f"/v1/checkouts/{lease.id}")


def test_a_call_runs_in_the_context_of_its_caller():
    """Tracers keep the parent span there."""
    span, seen, answer = ContextVar("span"), [], fakeserver.answer({"X": 1})
    mock = httpx.MockTransport(lambda request: seen.append(span.get()) or answer(request))
    with Client("1@a", transport=mock) as client:
        for name in "ab":
            span.set(name)
            client.usage()
    assert list(dict.fromkeys(seen)) == ["a", "b"]


SIGPIPE = """
import signal, socket, sys
from palclient import Client
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
connect = socket.create_connection

def broken(*arguments, **more):
    sock = connect(*arguments, **more)
    sock.shutdown(socket.SHUT_WR)
    return sock

socket.create_connection = broken
assert not Client(sys.argv[1]).status().nodes[0].reachable
"""


@needs_posix("SIGPIPE")
def test_a_broken_connection_does_not_kill_a_program_that_embeds_python():
    """Only Python's own executable ignores the signal."""
    with (
        faulty_servers.StubServer(faulty_servers.responds_ok) as server,
        PythonProcess(SIGPIPE, f"{server.port}@127.0.0.1") as child,
    ):
        assert child.wait_for_exit() == 0
        assert child.stderr == ""


MOCKS = """
import httpx, respx
from fakeserver import FakeTriad
from palclient import Client

def work():
    with FakeTriad(features={"X": 1}, in_process=True) as triad:
        with Client(triad.servername, timeout=40) as client, client.checkout("X"):
            assert httpx.get("http://api.test/").status_code == 204

@respx.mock
def test_respx():
    respx.get("http://api.test/").respond(204)
    work()

def test_pytest_httpx(httpx_mock):
    httpx_mock.add_response(url="http://api.test/", status_code=204)
    work()
"""


def test_an_application_may_mock_its_own_api_and_take_a_real_seat(tmp_path):
    """Both mocks fail on a request that they do not expect."""
    path = tmp_path / "test_application.py"
    path.write_text(MOCKS)
    alone = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    arguments = ["-p", "pytest_httpx", pytest_basetemp_option(tmp_path), str(path)]
    with PythonProcess("pytest", *arguments, module=True, environment=alone) as child:
        assert child.wait_for_exit() == 0, child.stdout_lines

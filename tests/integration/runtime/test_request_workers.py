"""The worker threads that send requests, and their effects on the application."""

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


def request_threads():
    """Return the live threads that send requests, for all clients."""
    return {thread for thread in threading.enumerate() if thread.name == "palclient-call"}


@pytest.mark.long
def test_many_blocked_checkouts_use_few_threads_and_do_not_delay_renewal():
    """While 1,000 checkouts wait for a stalled server, an existing lease must still be renewed."""
    # A request handler that acts as a license server with 2,000 seats.
    respond = fakeserver.answer({"X": 2000})
    allow_checkouts = threading.Event()
    existing_threads = request_threads()

    def handler(request):
        if request.method == "PUT":  # a checkout
            allow_checkouts.wait(2 * WAIT_TIMEOUT_S)
        return respond(request)

    class ThreadedAsyncClient(AsyncClient):
        # Call the mock transport on worker threads, as the synchronous client does.
        _adapter_for = Client._adapter_for

    async def main():
        """Renew a lease while 1,000 checkouts are blocked; then unblock and return them."""
        async with ThreadedAsyncClient(
            "1@a", transport=httpx.MockTransport(handler), timeout=150
        ) as client:
            allow_checkouts.set()
            lease = await client.checkout("X")

            allow_checkouts.clear()
            checkouts = asyncio.gather(*(client.checkout("X") for _ in range(1000)))
            # Let the checkouts start.
            await asyncio.sleep(0)
            lease._session.leases.make_all_due(0)  # force a renewal
            wait_until(lambda: client.counters.renewals, "the lease is renewed")
            # Allow two extra threads, since renewals have their own executor.
            assert len(request_threads() - existing_threads) <= workers.THREADS_PER_NODE + 2

            allow_checkouts.set()
            return await checkouts

    assert len(asyncio.run(main())) == 1000


def test_idle_worker_exits_but_its_connection_is_reused(monkeypatch):
    monkeypatch.setattr(workers, "IDLE_S", 0.01)
    existing_threads = request_threads()
    with (
        faulty_servers.StubServer(StubMaster()) as server,
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        for _ in range(2):
            assert client.status(timeout=WAIT_TIMEOUT_S).nodes[0].reachable
            wait_until(lambda: not request_threads() - existing_threads, "the worker exits")
        assert len(server.connections) == 1


@pytest.mark.long
def test_checkouts_queued_for_worker_all_raise_no_quorum():
    """A queued checkout must subtract its wait from its long poll, to get a response in time."""

    async def main():
        async with AsyncClient(triad.servername, timeout=3.2) as client:
            checkouts = (client.checkout("X") for _ in range(4 * workers.ISOLATED_THREADS_PER_NODE))
            return await asyncio.gather(*checkouts, return_exceptions=True)

    with FakeTriad(features={"X": 1}) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        # Without a quorum, each checkout sends a long poll, a request that waits for a master.
        # There are four times as many checkouts as workers for them.
        for node in triad.nodes[:2]:
            node.kill()
        wait_until(lambda: triad.tertiary.state == "no_quorum", "the last node names no master")
        assert {type(error) for error in asyncio.run(main())} == {NoQuorum}


def test_close_releases_seat_when_no_thread_can_start():
    """Early Python 3.12 releases cannot start threads during interpreter shutdown."""
    master = StubMaster()
    with (
        faulty_servers.StubServer(master) as server,
        failing_thread_start("palclient-call"),
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        lease = client.checkout("X")
    assert master.request_log[-1][1:] == ("DELETE", f"/v1/checkouts/{lease.id}")


def test_request_sees_context_variables_of_caller():
    """Tracing libraries store the parent span in a context variable."""
    span = ContextVar("span")
    seen_spans = []
    # A request handler that acts as a license server.
    respond = fakeserver.answer({"X": 1})

    def record_span(request):
        seen_spans.append(span.get())
        return respond(request)

    with Client("1@a", transport=httpx.MockTransport(record_span)) as client:
        for name in "ab":
            span.set(name)
            client.usage()
    assert list(dict.fromkeys(seen_spans)) == ["a", "b"]


BROKEN_PIPE_PROGRAM = """
import signal, socket, sys
from palclient import Client
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
connect = socket.create_connection

def connect_and_shut_down(*arguments, **options):
    sock = connect(*arguments, **options)
    sock.shutdown(socket.SHUT_WR)
    return sock

socket.create_connection = connect_and_shut_down
assert not Client(sys.argv[1]).status().nodes[0].reachable
"""


@needs_posix("SIGPIPE")
def test_broken_connection_does_not_kill_process_with_sigpipe():
    """The Python executable ignores SIGPIPE, but applications that embed Python may not."""
    # The child restores SIGPIPE's default action, and sends a request on a socket that it has shut
    # down.
    with (
        faulty_servers.StubServer(faulty_servers.responds_ok) as server,
        PythonProcess(BROKEN_PIPE_PROGRAM, f"{server.port}@127.0.0.1") as child,
    ):
        assert child.wait_for_exit() == 0
        assert child.stderr == ""


TESTS_WITH_HTTPX_MOCKS = """
import httpx, respx
from fakeserver import FakeTriad
from palclient import Client

def work():
    with FakeTriad(features={"X": 1}, in_process=True, heartbeat_s=2) as triad:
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


@pytest.mark.long(each_python=True)
def test_checkout_bypasses_respx_and_pytest_httpx_mocks(tmp_path):
    """An application's tests may mock its own API. Both libraries fail on unexpected requests."""
    path = tmp_path / "test_application.py"
    path.write_text(TESTS_WITH_HTTPX_MOCKS)
    environment = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    arguments = ["-p", "pytest_httpx", pytest_basetemp_option(tmp_path), str(path)]
    with PythonProcess("pytest", *arguments, module=True, environment=environment) as child:
        assert child.wait_for_exit(3 * WAIT_TIMEOUT_S) == 0, child.stdout_lines

"""Run the example programs that have no window."""

from __future__ import annotations

import signal
import socket
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import ROOT, WAIT_TIMEOUT_S, PythonProcess, wait_until
from tests.support.processes.windows_events import request_shutdown

# On a busy machine the first cell needs more than the example's timeout.
LONG_TIMEOUT_PRELUDE = f"""
import palclient
seat = palclient.seat
palclient.seat = lambda *args, **kwargs: seat(*args, **kwargs | {{"timeout": {WAIT_TIMEOUT_S}}})
"""


@pytest.fixture
def triad() -> Iterator[FakeTriad]:
    """A triad with one seat, and timeouts long enough for a busy machine."""
    with FakeTriad(features={"RISK_IND80": 1}, ttl_s=120, heartbeat_s=1, in_process=True) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


def seats_in_use(triad: FakeTriad) -> int:
    return int(triad.usage()["features"][0]["in_use"])


def run_example(name: str, *arguments: str) -> PythonProcess:
    """Return a child process that runs an example."""
    start = f"import runpy; runpy.run_path({str(ROOT / 'examples' / name)!r}, run_name='__main__')"
    return PythonProcess(LONG_TIMEOUT_PRELUDE + start, *arguments)


@pytest.mark.long
def test_asyncio_service_survives_failover_and_checks_in_on_shutdown(triad: FakeTriad) -> None:
    """The example service squares numbers. It is shut down while a client is still connected."""
    with run_example("asyncio_service.py", triad.servername) as child:
        port = int(child.wait_for_line("serving on port").split()[-1])
        with socket.create_connection(("127.0.0.1", port), timeout=WAIT_TIMEOUT_S) as client:
            client.sendall(b"3\n")
            assert client.recv(100) == b"9.0\n"
            client.sendall(b"1e200\n")
            assert client.recv(100) == b"too large\n"
            triad.primary.kill()
            triad.wait_for_master(WAIT_TIMEOUT_S)
            client.sendall(b"4\n")
            assert client.recv(100) == b"16.0\n"
            request_shutdown(child.process)
            assert child.wait_for_exit() == 0
            assert child.stderr == ""
    wait_until(lambda: seats_in_use(triad) == 0, "the master has read the return")


@pytest.mark.long(each_python=True)
def test_excel_bridge_shares_one_seat_between_concurrent_requests(triad: FakeTriad) -> None:
    """The pool has only one seat. The example responds with 5% of each value."""
    with run_example("excel_bridge.py", triad.servername) as child:
        port = int(child.wait_for_line("serving on port").split()[-1])

        def calculate(number: int) -> str:
            url = f"http://127.0.0.1:{port}/risk?value={number}"
            with urllib.request.urlopen(url, timeout=WAIT_TIMEOUT_S) as response:
                return str(response.read().decode())

        with ThreadPoolExecutor(20) as pool:
            assert list(pool.map(calculate, range(20))) == [str(n * 0.05) for n in range(20)]
        wait_until(
            lambda: seats_in_use(triad) == 0, "the seat is returned soon after the last cell"
        )
        child.process.send_signal(signal.SIGTERM)
        child.wait_for_exit()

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
PATIENT = f"""
import palclient
seat = palclient.seat
palclient.seat = lambda *words, **more: seat(*words, **more | {{"timeout": {WAIT_TIMEOUT_S}}})
"""


@pytest.fixture
def triad() -> Iterator[FakeTriad]:
    """Start a triad with one seat, whose master outlasts a stall of a busy machine."""
    with FakeTriad(features={"RISK_IND80": 1}, ttl_s=120, heartbeat_s=1, in_process=True) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


def in_use(triad: FakeTriad) -> int:
    """Return the seats in use."""
    return int(triad.usage()["features"][0]["in_use"])


def run_example(name: str, *arguments: str) -> PythonProcess:
    """Return a child process that runs an example."""
    start = f"import runpy; runpy.run_path({str(ROOT / 'examples' / name)!r}, run_name='__main__')"
    return PythonProcess(PATIENT + start, *arguments)


@pytest.mark.long
def test_the_service_answers_and_returns_its_seat(triad: FakeTriad) -> None:
    """It goes on through a failover, and ends in good order while a client is connected."""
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
    wait_until(lambda: in_use(triad) == 0, "the master has read the return")


def test_all_cells_of_a_sheet_use_one_seat(triad: FakeTriad) -> None:
    """Twenty calls at once, and one seat in the pool."""
    with run_example("excel_bridge.py", triad.servername) as child:
        port = int(child.wait_for_line("serving on port").split()[-1])

        def calculate(number: int) -> str:
            url = f"http://127.0.0.1:{port}/risk?value={number}"
            with urllib.request.urlopen(url, timeout=WAIT_TIMEOUT_S) as reply:
                return str(reply.read().decode())

        with ThreadPoolExecutor(20) as pool:
            assert list(pool.map(calculate, range(20))) == [str(n * 0.05) for n in range(20)]
        wait_until(lambda: in_use(triad) == 0, "the seat is returned soon after the last cell")
        child.process.send_signal(signal.SIGTERM)
        child.wait_for_exit()

"""Test palclient in programs whose threads gevent has replaced."""

from __future__ import annotations

from tests.support.processes.children import PythonProcess
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster
from tests.support.systems import IS_WINDOWS

COMPUTING = """
from gevent import monkey
monkey.patch_all()
import sys, time
import gevent
from palclient import Client

client = Client(sys.argv[1])
lease = client.checkout("X")
print(lease.grant.ttl_s, flush=True)
end = time.monotonic() + 3 * lease.grant.ttl_s
while time.monotonic() < end:
    pass  # no other greenlet runs meanwhile
print("still", lease.state.value, flush=True)

def work(number):
    with client.checkout("X") as own:
        gevent.sleep(0)
        return own.valid

print("all", all(job.get() for job in [gevent.spawn(work, n) for n in range(20)]), flush=True)
client.close()
"""


def test_a_busy_greenlet_loses_no_lease() -> None:
    """The renewal thread is a real one: a greenlet would wait for the application."""
    with (
        faulty_servers.StubServer(StubMaster(b"3.0" if IS_WINDOWS else b"1.5")) as server,
        PythonProcess(COMPUTING, f"{server.port}@127.0.0.1") as child,
    ):
        assert child.wait_for_line("still") == "still held"
        assert child.wait_for_line("all") == "all True"
        assert child.wait_for_exit() == 0
        assert child.stderr == ""

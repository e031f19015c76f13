"""palclient in applications that gevent has monkey-patched."""

from __future__ import annotations

import pytest

from tests.support.processes.children import PythonProcess
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster
from tests.support.systems import IS_WINDOWS

BUSY_GREENLET_PROGRAM = """
from gevent import monkey
monkey.patch_all()
import sys, time, warnings
import gevent
from palclient import Client

# On Windows, gevent warns if a wait happens to have less than 1 ms left.
warnings.filterwarnings("ignore", "libuv only supports millisecond")
client = Client(sys.argv[1])
lease = client.checkout("X")
print(lease.grant.ttl_s, flush=True)
deadline = time.monotonic() + 3 * lease.grant.ttl_s
while time.monotonic() < deadline:
    pass  # no other greenlet runs meanwhile
print("still", lease.state.value, flush=True)

def work(number):
    with client.checkout("X") as worker_lease:
        gevent.sleep(0)
        return worker_lease.valid

print("all", all(job.get() for job in [gevent.spawn(work, n) for n in range(20)]), flush=True)
client.close()
"""


@pytest.mark.long(each_python=True)
def test_lease_is_renewed_while_greenlet_never_yields() -> None:
    """Renewals need a real thread, even under gevent.

    The child computes for three TTLs and prints its lease's state. Then 20 greenlets check out.
    """
    with (
        faulty_servers.StubServer(StubMaster(ttl_s=b"3.0" if IS_WINDOWS else b"1.5")) as server,
        PythonProcess(BUSY_GREENLET_PROGRAM, f"{server.port}@127.0.0.1") as child,
    ):
        assert child.wait_for_line("still") == "still held"
        assert child.wait_for_line("all") == "all True"
        assert child.wait_for_exit() == 0
        assert child.stderr == ""

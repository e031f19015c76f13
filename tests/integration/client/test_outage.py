"""An outage takes the application's share or the user's home directory along with the server."""

import os
import threading

import pytest

from palclient import Client
from palclient.client.sessions import fallback_queue
from palclient.runtime import file_io
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess, wait_until

pytestmark = pytest.mark.usefixtures("private_home")

REPORT_LOSS_WITHOUT_IMPORTS = """
import sys, palclient
lease = palclient.checkout("F", servers=sys.argv[1], ttl=1)
sys.modules.pop(sys.argv[2], None)
sys.meta_path.clear()
print("ready", flush=True)
lease.wait_lost()
try:
    lease.ensure_held()
except palclient.LeaseLost as error:
    print("message:", error.user_message, flush=True)
"""


@pytest.fixture
def server(server):
    server.write_license()
    return server.start()


class HangingStateDirectory:
    """Blocks the listing of borrowed seats, from its creation until `release`."""

    def __init__(self, monkeypatch):
        self.access_count = 0
        self._is_up = threading.Event()
        self._real_listdir = os.listdir
        monkeypatch.setattr(os, "listdir", self._listdir)
        monkeypatch.setattr(fallback_queue, "MAX_FALLBACK_WAIT_S", 0.01)

    def _listdir(self, path):
        if str(path).endswith("borrowed"):
            self.access_count += 1
            assert self._is_up.wait(2 * WAIT_TIMEOUT_S)
        return self._real_listdir(path)

    def release(self):
        """Let the blocked accesses finish."""
        self._is_up.set()
        wait_until(lambda: not file_io._running, "the reads have finished")


@pytest.mark.parametrize("unloaded_module", ["gettext", "locale"])
def test_loss_is_reported_when_nothing_can_be_imported(server, unloaded_module):
    with PythonProcess(REPORT_LOSS_WITHOUT_IMPORTS, server.servername, unloaded_module) as child:
        child.wait_for_line("ready")
        server.kill()
        assert "Save your work" in child.wait_for_line("message:")


@pytest.mark.long
@pytest.mark.parametrize("offline, access_count", [("never", 0), ("auto", 1)])
def test_seat_is_reclaimed_while_state_directory_hangs(server, monkeypatch, offline, access_count):
    with Client(server.servername) as client:
        client.borrow("F", for_s=3600)
        lease = client.checkout("F", ttl=2, offline=offline)
        directory = HangingStateDirectory(monkeypatch)
        server.kill()
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        server.start()
        wait_until(lambda: lease.valid, "the seat is reclaimed")
        assert directory.access_count == access_count

        directory.release()
        assert not lease.is_borrowed


@pytest.mark.long
@pytest.mark.parametrize("reacquire", ["auto", "never"])
def test_slow_state_directory_still_provides_borrowed_seat(server, monkeypatch, reacquire):
    with Client(server.servername) as client:
        client.borrow("F", for_s=3600)
        lease = client.checkout("F", ttl=1, reacquire=reacquire)
        directory = HangingStateDirectory(monkeypatch)
        server.kill()
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        directory.release()
        assert lease.valid
        assert lease.is_borrowed


@pytest.mark.long
def test_refresh_regains_seat_while_state_directory_hangs(server, monkeypatch):
    with Client(server.servername) as client:
        lease = client.checkout("F", ttl=2, reacquire="never")
        directory = HangingStateDirectory(monkeypatch)
        server.kill()
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        server.start()
        lease.refresh()
        assert lease.valid
        directory.release()

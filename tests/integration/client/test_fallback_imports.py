"""The code for borrowed seats and trials is imported in time, and its import harms nothing else."""

from types import SimpleNamespace

import pytest

from palclient import Client
from palclient.client.sessions import fallback_queue
from palclient.issuing import Feature, PublisherKey, issue_license
from tests.support.fixtures.license_sources import start_one_seat_server
from tests.support.processes.children import PythonProcess
from tests.support.systems import needs_posix

pytestmark = pytest.mark.usefixtures("private_home")

# The lease has a long TTL, and the scripts move its deadlines instead of waiting for them.
APPLICATION = """
import os, sys, threading, time, palclient
from palclient.client.sessions import fallback_queue
from palclient.runtime import file_io
from palclient.runtime.background_import import importer

servers, key, trial = sys.argv[1:]
options = dict(servers=servers, publisher_keys=[key], trial_file=trial or None)
lease = palclient.checkout("CAM", **options)
assert "palclient.client.sources.borrowed.offline_use" not in sys.modules
print("ready", lease.id, flush=True)
input()

def make_suspect():
    lease._record.suspect_at = -1e9
    lease._session.leases.update_states(file_io.monotonic())

def expire():
    lease._record.valid_until = -1e9

def hang_import(name):
    reached, released, pid = threading.Event(), threading.Event(), os.getpid()
    def hook(event, arguments):
        if event == "import" and arguments[0] == name and os.getpid() == pid:
            reached.set()
            released.wait(600)
    sys.addaudithook(hook)
    return reached, released
"""


@pytest.fixture
def run_in_outage(tmp_path):
    """Run a script in an application whose server fails after another process borrowed a seat."""
    key = PublisherKey.generate()
    server = start_one_seat_server(tmp_path, key)
    trial = tmp_path / "trial.lic"
    trial.write_text(issue_license(key, vendor="acme", features=[Feature("CAM", trial_days=9)]))

    def run(script, source="borrowed"):
        arguments = server.servername, key.public, str(trial) if source == "trial" else ""
        with PythonProcess(APPLICATION + script, *arguments) as child:
            _, lease_id = child.wait_for_line("ready").split()
            if source == "borrowed":
                server.checkin(lease_id)  # Frees the only seat, unknown to the application.
                with Client(server.servername, publisher_keys=[key.public]) as client:
                    client.borrow("CAM", for_s=3600)
            server.kill()
            child.send_line()
            assert child.wait_for_exit() == 0, child.stderr
        return child.stdout_lines[-1]

    with server:
        yield run


@pytest.mark.parametrize("source", ["borrowed", "trial"])
def test_fallback_after_suspect_imports_nothing(run_in_outage, source):
    script = """
fallback_queue.MAX_FALLBACK_WAIT_S = fallback_queue.MAX_TOTAL_WAIT_S = 60
make_suspect()
file_io.BackgroundFileTask(lease._session._fallback_queue, int).poll(60)
loaded = set(sys.modules)
expire()
prefix = "" if sys.platform == "linux" else "palclient"
print(lease.valid, [name for name in set(sys.modules) - loaded if name.startswith(prefix)])
"""
    assert run_in_outage(script, source) == "True []"


def test_expiry_during_sleep_does_not_wait_for_trial_code(run_in_outage):
    """The servers must fail first, so these imports would only freeze the application."""
    script = """
lease._record.context.switch_to_offline_source(lease._record)
print("palclient.client.sources.local.license" in sys.modules)
"""
    assert run_in_outage(script, "trial") == "False"


def test_trial_code_that_was_not_preloaded_extends_wait(run_in_outage):
    script = """
fallback_queue.MAX_FALLBACK_WAIT_S = fallback_queue.MAX_TOTAL_WAIT_S = 60
fallback_queue.FallbackQueue.preload = lambda *_: None
make_suspect()
expire()
print(lease.valid, importer.poll_progress() > 0)
"""
    assert run_in_outage(script, "trial") == "True True"


def test_hung_import_blocks_neither_lease_nor_exit(run_in_outage):
    script = """
fallback_queue.MAX_FALLBACK_WAIT_S = 0.01
reached, _ = hang_import("palclient.core.seat_files")
expire()
is_valid = lease.valid
assert reached.wait(60)
print(is_valid, 0 < importer.poll_progress() == importer.poll_progress())
"""
    assert run_in_outage(script) == "False True"


@needs_posix("fork")
def test_child_forked_during_import_uses_borrowed_seat(run_in_outage):
    script = """
import signal
reached, _ = hang_import("palclient.core.seat_files")
make_suspect()
assert reached.wait(60)
if os.fork() == 0:
    signal.alarm(30)
    print(palclient.checkout("CAM", offline="prefer", **options).is_borrowed, flush=True)
    os._exit(0)
os.wait()
"""
    assert run_in_outage(script) == "True"


@pytest.mark.parametrize("imports_end_at, wait_ends_at", [(-9, 2), (5, 7), (99, 15)])
def test_wait_for_hung_file_excludes_imports(monkeypatch, imports_end_at, wait_ends_at):
    times = [0.0]
    hung_task = SimpleNamespace(busy_since=0.0, poll=times.append)
    monkeypatch.setattr(fallback_queue, "monotonic", lambda: max(times))
    monkeypatch.setattr(
        fallback_queue.importer, "poll_progress", lambda: min(max(times), imports_end_at)
    )
    fallback_queue._wait_for(hung_task)
    first_end = max(times)
    assert first_end == pytest.approx(wait_ends_at, abs=0.06)

    fallback_queue._wait_for(hung_task)
    assert max(times) == first_end

"""The code for borrowed seats and trials is imported in time, and its import harms nothing else."""

import sys
from unittest.mock import Mock

import pytest

from palclient import Client
from palclient.client.sources import lease_context
from palclient.issuing import Feature, PublisherKey, issue_license
from palclient.platforms.machine import read_machine_id
from tests.support.fixtures.license_sources import start_one_seat_server
from tests.support.processes.children import PythonProcess, wait_until

pytestmark = pytest.mark.usefixtures("private_home")

# The lease has a long TTL, and the scripts move its deadlines instead of waiting for them.
APPLICATION = """
import sys, threading, palclient
from palclient.client.sessions import fallback_queue
from palclient.runtime import file_io

servers, key, trial = sys.argv[1:]
options = dict(servers=servers, publisher_keys=[key], trial_file=trial or None)
lease = palclient.checkout("CAM", offline="never" if trial else "auto", **options)
print("ready", lease.id, flush=True)
input()

def make_suspect():
    lease._record.suspect_at = -1e9
    lease._session.leases.update_states(file_io.monotonic())

def expire():
    lease._record.valid_until = -1e9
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


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("source", ["borrowed", "trial"])
def test_outage_imports_nothing(run_in_outage, source):
    # Without a machine ID, as in a container, borrowed seats need `uuid`. It is not preloaded,
    # because that would slow down every start there.
    needs_uuid = source == "borrowed" and not read_machine_id()
    prefix = "" if sys.platform == "linux" and not needs_uuid else "palclient"
    script = f"""
fallback_queue.MAX_FALLBACK_WAIT_S = 60
loaded = set(sys.modules)
make_suspect()
expire()
print(lease.valid, [name for name in set(sys.modules) - loaded if name.startswith({prefix!r})])
"""
    assert run_in_outage(script, source) == "True []"


@pytest.mark.long(each_python=True)
def test_hung_lazy_import_blocks_neither_lease_nor_exit(run_in_outage):
    """The module is missing if borrowing was only licensed after the checkout."""
    script = """
name = "palclient.client.sources.borrowed.offline_use"
del sys.modules[name]
reached = threading.Event()

def hang_import(event, arguments):
    if event == "import" and arguments[0] == name:
        reached.set()
        threading.Event().wait(600)

sys.addaudithook(hang_import)
fallback_queue.MAX_FALLBACK_WAIT_S = 0.01
expire()
print(lease.valid, reached.wait(60))
"""
    assert run_in_outage(script) == "False True"


@pytest.fixture
def imports(monkeypatch):
    """Replace the imports of both offline sources with mocks."""
    imports = Mock()
    monkeypatch.setattr(lease_context, "_import_borrowed_seats", imports.borrowed)
    monkeypatch.setattr(lease_context, "_import_local_licenses", imports.local)
    return imports


@pytest.fixture
def client(tmp_path):
    """A client with a ``trial_file``, whose server has one borrowable seat of CAM."""
    key = PublisherKey.generate()
    options = {"publisher_keys": [key.public], "trial_file": tmp_path / "trial.lic"}
    with (
        start_one_seat_server(tmp_path, key) as server,
        Client(server.servername, **options) as client,
    ):
        yield client


def test_checkout_without_offline_source_imports_nothing(server, imports):
    server.write_license(F="permanent 1")
    with Client(server.start().servername) as client, client.checkout("F"):
        assert imports.mock_calls == []


def test_checkout_skips_sources_that_its_arguments_forbid(client, imports):
    with client.checkout("CAM", offline="never", reacquire="never"):
        assert imports.mock_calls == []


def test_failed_imports_do_not_fail_checkout(client, imports):
    imports.borrowed.side_effect = SyntaxError
    imports.local.side_effect = EOFError
    with client.checkout("CAM") as lease:
        assert lease.valid
    imports.borrowed.assert_called_once()
    imports.local.assert_called_once()


@pytest.mark.long(each_python=True)
def test_lease_is_renewed_during_import(client, imports):
    renewal_counts = []

    def import_slowly():
        wait_until(lambda: client.counters.renewals, "a renewal")
        renewal_counts.append(client.counters.renewals)

    imports.local.side_effect = import_slowly
    with client.checkout("CAM", ttl=3):
        assert renewal_counts


@pytest.mark.parametrize("is_borrowed", [False, True])
def test_interrupted_import_releases_seat(client, imports, is_borrowed):
    if is_borrowed:
        client.borrow("CAM", for_s=3600)
    # The traceback keeps the lease alive, so that the garbage collector cannot hide a leak.
    interruption = KeyboardInterrupt()
    imports.local.side_effect = [interruption, None]
    with pytest.raises(KeyboardInterrupt):
        client.checkout("CAM")
    with client.checkout("CAM", wait=10) as lease:
        assert lease.is_borrowed == is_borrowed

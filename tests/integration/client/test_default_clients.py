"""However many paths and arguments a process has used, its threads and descriptors stay few."""

import os
import subprocess
import sys
import threading

import pytest

import palclient
from fakeserver import FakeTriad
from palclient.client import default_clients, shared_lease
from palclient.client.sessions.pool import MAX_IDLE_SESSIONS
from palclient.runtime import event_dispatch
from tests.support.fixtures.license_sources import _private_home  # noqa: F401 - a fixture
from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment, wait_until

FILES = 40


@pytest.fixture(scope="module")
def triad():
    with FakeTriad({"F": 2 * FILES}, in_process=True, heartbeat_s=1) as triad:
        triad.wait_until_serving(30)
        yield triad


@pytest.fixture
def files(triad, tmp_path, monkeypatch):
    for module in (default_clients, shared_lease):
        monkeypatch.setattr(module, "MAX_CACHE_ENTRIES", 4)
    # Seats that earlier tests have left in use would count too.
    monkeypatch.setattr(shared_lease, "_managers", {})
    paths = [tmp_path / f"job{number}.ini" for number in range(FILES)]
    for path in paths:
        path.write_text(f"[License]\nSERVERNAME={triad.servername}\n")
    return paths


def count_threads(name):
    return sum(each.name == f"palclient-{name}" for each in threading.enumerate())


def test_files_that_name_one_server_share_a_thread_and_a_connection(files):
    before = count_threads("renewal")
    leases = [palclient.checkout("F", ini=path) for path in files]
    assert len({lease._session for lease in leases}) == 1
    assert count_threads("renewal") <= before + 1
    assert len(default_clients._default_clients) == 4
    for lease in leases:
        assert lease.valid
        lease.checkin()


def test_seat_remembers_only_the_latest_arguments(files):
    with palclient.seat("F", ini=files[0]) as first:
        for path in files:
            with palclient.seat("F", ini=path) as lease:
                assert lease.id == first.id
        assert len(first._shared.keys) == 4
        for number in range(12):
            with pytest.raises(palclient.CheckoutDenied):
                palclient.seat(f"G{number}", ini=files[0])
        assert len(shared_lease._managers) <= 5
        with palclient.seat("F", ini=files[1]) as lease:
            assert lease.id == first.id


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="it counts in /proc")  # noqa: PTH112
def test_other_settings_for_each_call_leave_few_threads_and_descriptors(triad):
    def count():
        own = count_threads("renewal") + count_threads("call")
        return own, len(os.listdir("/proc/self/fd"))  # noqa: PTH208

    threads, descriptors = count()
    for number in range(FILES):
        palclient.checkout("F", servers=triad.servername, access_key=f"key-{number:028}").checkin()
    most = MAX_IDLE_SESSIONS + 1
    # A connection has a descriptor at each end, and a renewal thread has two.
    wait_until(lambda: count()[1] <= descriptors + 4 * most + 8, "the sessions are retired")
    wait_until(lambda: count()[0] <= threads + 2 * most, "their threads have ended")


@pytest.mark.parametrize("function", [palclient.checkout, palclient.seat])
def test_a_blocked_listener_does_not_delay_another_clients_events(files, function):
    release, heard, delayed = threading.Event(), [], []

    def block(event):
        release.wait(2 * WAIT_TIMEOUT_S)
        delayed.append(type(event))

    try:
        for _ in range(2):
            palclient.checkout("F", ini=files[0], on_event=block).checkin()
        with function("F", ini=files[1], on_event=heard.append) as lease:
            lease._session._report(palclient.Resumed(gap_s=3))
            wait_until(lambda: len(heard) >= 2, "the other listener has its events")
    finally:
        release.set()
    wait_until(lambda: len(delayed) >= 4, "the blocked listener has caught up")
    assert delayed == [palclient.Acquired, palclient.Returned] * 2


def test_few_listener_threads_stay_idle(files, monkeypatch):
    monkeypatch.setattr(event_dispatch, "IDLE_TIMEOUT_S", 2 * WAIT_TIMEOUT_S)
    before, heard = count_threads("events"), []
    for path in files[:8]:
        palclient.checkout("F", ini=path, on_event=heard.append).checkin()
    wait_until(lambda: len(heard) >= 16, "all events are delivered")
    wait_until(
        lambda: count_threads("events") <= before + event_dispatch.MAX_IDLE_THREADS,
        "the other threads exit",
    )


FORK_AFTER_CHDIR = """
import os, sys
from palclient import Client
client = Client(ini=sys.argv[1] or None)
with client.checkout("F") as lease:
    os.chdir("..")
    lease.refresh()
if os.fork() == 0:
    with client.checkout("F") as lease:
        print(lease.valid, flush=True)
    os._exit(0)
os.wait()
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.parametrize("is_variable", [False, True])
def test_a_relative_path_survives_chdir_and_fork(files, is_variable):
    ini = files[0]
    result = subprocess.run(
        [sys.executable, "-c", FORK_AFTER_CHDIR, "" if is_variable else ini.name],
        cwd=ini.parent,
        env=clean_environment({"PALCLIENT_INI": ini.name} if is_variable else {}),
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    )
    assert result.stdout == "True\n", result.stderr

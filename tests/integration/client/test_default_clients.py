"""The clients behind ``checkout`` and ``seat`` use a bounded number of threads and descriptors."""

import os
import subprocess
import sys
import threading

import pytest

import palclient
from fakeserver import FakeTriad
from palclient.client import default_clients, shared_lease
from palclient.client.sessions.pool import MAX_IDLE_SESSIONS
from palclient.licenses.file.signing import new_key
from palclient.runtime import event_dispatch
from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment, wait_until

pytestmark = pytest.mark.usefixtures("private_home")

CONFIG_COUNT = 40


@pytest.fixture(scope="module")
def triad():
    with FakeTriad({"F": 2 * CONFIG_COUNT}, in_process=True, heartbeat_s=1) as triad:
        triad.wait_until_serving(30)
        yield triad


@pytest.fixture
def ini_files(triad, tmp_path, monkeypatch):
    """Write many INI files that list the same servers, and limit the client caches to 4 entries."""
    for module in (default_clients, shared_lease):
        monkeypatch.setattr(module, "MAX_CACHE_ENTRIES", 4)
    # Seats that earlier tests have left in use would count too.
    monkeypatch.setattr(shared_lease, "_managers", {})
    paths = [tmp_path / f"job{number}.ini" for number in range(CONFIG_COUNT)]
    for path in paths:
        path.write_text(f"[License]\nSERVERNAME={triad.servername}\n")
    return paths


def count_threads(name):
    return sum(thread.name == f"palclient-{name}" for thread in threading.enumerate())


def test_ini_files_with_same_servers_share_session_and_renewal_thread(ini_files):
    threads_before = count_threads("renewal")
    leases = [palclient.checkout("F", ini=path) for path in ini_files]

    assert len({lease._session for lease in leases}) == 1
    assert count_threads("renewal") <= threads_before + 1
    # The fixture limits the cache to 4 clients.
    assert len(default_clients._default_clients) == 4
    for lease in leases:
        assert lease.valid
        lease.checkin()


def test_checkout_with_publisher_keys_does_not_reuse_client_without_keys(triad):
    keys = [new_key().public.hex()]
    palclient.checkout("F", servers=triad.servername).checkin()
    with pytest.raises(palclient.PalError, match="not signed"):
        palclient.checkout("F", servers=triad.servername, publisher_keys=keys, timeout=0)


def test_seat_caches_are_bounded_but_keep_seat_in_use(ini_files):
    """``seat()`` shares one checkout between callers. Cache eviction must not cause a second one.

    The fixture limits each cache to 4 entries. All 40 INI files list the same servers.
    """
    with palclient.seat("F", ini=ini_files[0]) as held_lease:
        for path in ini_files:
            with palclient.seat("F", ini=path) as lease:
                assert lease.id == held_lease.id
        # The shared seat is cached under each INI path, up to the limit.
        assert len(held_lease._shared.keys) == 4

        # Each unknown feature adds a cache entry. These must not evict the one in use.
        for number in range(12):
            with pytest.raises(palclient.CheckoutDenied):
                palclient.seat(f"G{number}", ini=ini_files[0])
        assert len(shared_lease._managers) <= 5  # the limit, plus the entry in use
        with palclient.seat("F", ini=ini_files[1]) as lease:
            assert lease.id == held_lease.id


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="it counts in /proc")  # noqa: PTH112
def test_many_distinct_settings_leak_no_threads_or_descriptors(triad):
    """The module-level ``checkout`` keeps only a bounded number of idle sessions open."""

    def count_threads_and_descriptors():
        threads = count_threads("renewal") + count_threads("call")
        return threads, len(os.listdir("/proc/self/fd"))  # noqa: PTH208

    threads_before, descriptors_before = count_threads_and_descriptors()
    # Each access key needs its own session.
    for number in range(CONFIG_COUNT):
        palclient.checkout("F", servers=triad.servername, access_key=f"key-{number:028}").checkin()

    max_sessions = MAX_IDLE_SESSIONS + 1
    # Each session has four descriptors: both ends of its connection, and two for its renewal
    # thread. Allow a margin of eight.
    wait_until(
        lambda: count_threads_and_descriptors()[1] <= descriptors_before + 4 * max_sessions + 8,
        "the sessions are retired",
    )
    # Each session has at most one renewal thread and one call thread.
    wait_until(
        lambda: count_threads_and_descriptors()[0] <= threads_before + 2 * max_sessions,
        "their threads have ended",
    )


@pytest.mark.parametrize("check_out", [palclient.checkout, palclient.seat])
def test_blocked_listener_does_not_delay_events_of_another_client(ini_files, check_out):
    release = threading.Event()
    events = []
    delayed_event_types = []

    def blocking_listener(event):
        release.wait(2 * WAIT_TIMEOUT_S)
        delayed_event_types.append(type(event))

    try:
        # Each INI path has its own default client.
        for _ in range(2):
            palclient.checkout("F", ini=ini_files[0], on_event=blocking_listener).checkin()
        with check_out("F", ini=ini_files[1], on_event=events.append) as lease:
            # Emit a second event after Acquired. Both must arrive while the first listener blocks.
            lease._session._report(palclient.Resumed(gap_s=3))
            wait_until(lambda: len(events) >= 2, "the other listener has its events")
    finally:
        release.set()

    wait_until(lambda: len(delayed_event_types) >= 4, "the blocked listener has caught up")
    assert delayed_event_types == [palclient.Acquired, palclient.Returned] * 2


def test_idle_event_threads_are_limited(ini_files, monkeypatch):
    monkeypatch.setattr(event_dispatch, "IDLE_TIMEOUT_S", 2 * WAIT_TIMEOUT_S)
    threads_before = count_threads("events")
    events = []
    # Each path gets its own client, which delivers two events: Acquired and Returned.
    for path in ini_files[:8]:
        palclient.checkout("F", ini=path, on_event=events.append).checkin()
    wait_until(lambda: len(events) >= 16, "all events are delivered")
    wait_until(
        lambda: count_threads("events") <= threads_before + event_dispatch.MAX_IDLE_THREADS,
        "the other threads exit",
    )


FORK_AFTER_CHDIR_PROGRAM = """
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
@pytest.mark.parametrize("use_environment", [False, True])
def test_relative_ini_path_survives_chdir_and_fork(ini_files, use_environment):
    """The program changes directory and forks. The child prints whether its new lease is valid."""
    ini = ini_files[0]
    result = subprocess.run(
        [sys.executable, "-c", FORK_AFTER_CHDIR_PROGRAM, "" if use_environment else ini.name],
        cwd=ini.parent,
        env=clean_environment({"PALCLIENT_INI": ini.name} if use_environment else {}),
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    )
    assert result.stdout == "True\n", result.stderr

"""A hung network share blocks no event loop and no other call, and timeouts still apply.

The share stays hung until the test releases it, so a call that returns has not waited for it.
"""

import asyncio
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import palclient
from fakeserver import FakeTriad
from palclient import AsyncClient, Client, ClientClosed, ConfigError, TriadUnavailable
from palclient.client import shared_lease
from palclient.client.connection import config_loader
from palclient.client.sources import selector
from palclient.runtime import file_io, reusable_thread
from tests.support.fixtures.user_settings import environ, write_ini_file  # noqa: F401 - a fixture
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until

SHORT_S = 0.01


class Share:
    """The site's folder. While it hangs, ``open`` and ``os.stat`` block."""

    def __init__(self, folder, servername):
        self.ini = write_ini_file(folder, f"[License]\nSERVERNAME={servername}\n".encode())
        self.blocked, self.has_expired = [], False
        self._folder, self._is_up = str(folder), threading.Event()
        self._is_up.set()

    def hang(self):
        """Block all later accesses."""
        self._is_up.clear()

    def release(self):
        """Let the blocked accesses finish."""
        self._is_up.set()
        wait_until(lambda: not file_io._running, "the reads have finished")

    def access(self, function, path, *arguments, **options):
        """Call ``open`` or ``os.stat``."""
        is_hung = str(path).startswith(self._folder) and not self._is_up.is_set()
        if is_hung:
            self.blocked.append(threading.current_thread())
            self.has_expired |= not self._is_up.wait(WAIT_TIMEOUT_S)
            self._is_up.set()
        return function(path, *arguments, **options)


@pytest.fixture(scope="module")
def triad():
    with FakeTriad({"F": 99, "G": 99}, in_process=True, heartbeat_s=1) as triad:
        triad.wait_until_serving(30)
        yield triad


@pytest.fixture
def share(triad, tmp_path, monkeypatch):
    share = Share(tmp_path / "site", triad.servername)
    monkeypatch.setattr(os, "stat", partial(share.access, os.stat))
    for name in ("builtins.open", "io.open"):
        monkeypatch.setattr(name, partial(share.access, open))
    monkeypatch.setattr(config_loader, "MIN_LOAD_TIMEOUT_S", SHORT_S)
    monkeypatch.setattr(config_loader, "MAX_RELOAD_TIMEOUT_S", SHORT_S)
    monkeypatch.setattr(shared_lease, "_managers", {})
    yield share
    shared_lease.release_unused_seats()
    share.release()
    assert not share.has_expired


def call(function, *arguments, **options):
    """Call a blocking or asynchronous function on an event loop."""

    async def main():
        result = function(*arguments, **options)
        return await result if hasattr(result, "__await__") else result

    return asyncio.run(main())


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize("file", ["ini", "tls"])
def test_first_calls_time_out_and_share_one_thread(share, triad, kind, file):
    share.hang()
    arguments = (
        {"ini": share.ini} if file == "ini" else {"servers": triad.servername, "tls": share.ini}
    )
    feature = {"feature": "F"}
    calls = {
        "checkout": feature,
        "status": {},
        "usage": {},
        "borrow": feature | {"for_s": 60},
        "return_borrowed": feature,
    }
    for name, options in calls.items():
        with pytest.raises(ConfigError, match="timed out"):
            call(getattr(kind(**arguments), name), timeout=SHORT_S, **options)
    wait_until(lambda: share.blocked, "the read has begun")
    assert len(share.blocked) == 1


@pytest.mark.parametrize("name", ["checkout", "seat", "acheckout"])
def test_a_function_fails_without_settings_and_later_uses_the_last_ones(share, caplog, name):
    function = getattr(palclient, name)
    share.hang()
    with pytest.raises(ConfigError, match=r"timed out.*palclient\.ini"):
        call(function, "F", ini=share.ini, timeout=SHORT_S)
    share.release()
    for _ in range(2):
        call(call(function, "F", ini=share.ini).checkin)
        shared_lease.release_unused_seats()
        share.release()
        share.hang()
        caplog.clear()
        call(call(function, "G", ini=share.ini).checkin)
        assert caplog.text.count("timed out") == 1
        share.release()


def test_a_loop_of_checkouts_checks_the_file_on_one_thread(share, monkeypatch):
    for _ in range(2):
        palclient.checkout("F", ini=share.ini).checkin()
    for module in (file_io, reusable_thread):
        monkeypatch.setattr(module, "start_thread", None)
    for _ in range(10):
        palclient.checkout("F", ini=share.ini).checkin()
    share.hang()
    palclient.checkout("F", ini=share.ini).checkin()
    assert [thread.name for thread in share.blocked] == [file_io.THREAD_NAME]


def test_joining_a_shared_seat_reads_no_file(share):
    with palclient.seat("F", ini=share.ini) as first:
        share.release()
        share.hang()
        with palclient.seat("F", ini=share.ini) as second:
            assert second.id == first.id
            assert share.blocked == []


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_refresh_times_out_and_keeps_the_seat(share, kind):
    lease = call(kind(ini=share.ini).checkout, "F")
    share.hang()
    with pytest.raises(ConfigError, match="timed out"):
        call(lease.refresh, timeout=SHORT_S)
    assert lease.valid
    share.release()
    call(lease.refresh)
    call(lease.checkin)


def test_close_ends_a_call_that_waits_for_the_file(share):
    share.hang()
    with ThreadPoolExecutor() as pool, Client(ini=share.ini) as client:
        waiting = pool.submit(client.checkout, "F", timeout=2 * WAIT_TIMEOUT_S)
        wait_until(lambda: share.blocked, "the read has begun")
    assert isinstance(waiting.exception(), ClientClosed)


def test_other_calls_proceed_meanwhile(share, triad, tmp_path):
    other = write_ini_file(tmp_path / "local", share.ini.read_bytes())
    share.hang()
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(palclient.checkout, "F", ini=share.ini, timeout=2 * WAIT_TIMEOUT_S)
        wait_until(lambda: share.blocked, "the read has begun")
        palclient.checkout("F", ini=other).checkin()
        palclient.seat("F", servers=triad.servername).checkin()
        assert not waiting.done()
        share.release()
    waiting.result().checkin()


def test_the_event_loop_runs_while_checkouts_wait_for_the_file(share):
    async def main():
        share.hang()
        tasks = asyncio.gather(*(palclient.acheckout("F", ini=share.ini) for _ in range(5)))
        await asyncio.sleep(SHORT_S)
        assert not tasks.done()
        share.release()
        for lease in await tasks:
            await lease.checkin()

    asyncio.run(main())


def test_the_environment_variable_bypasses_a_hung_file(share, triad, environ):  # noqa: F811
    environ["PALCLIENT_SERVERNAME"] = triad.servername
    share.hang()
    with Client() as client, client.checkout("F") as lease:
        assert lease.valid


def test_an_error_does_not_wait_for_the_site_file(share, tmp_path):
    with FakeTriad({"F": 1}, in_process=True) as stopped:
        write_ini_file(tmp_path / "user", f"[License]\nSERVERNAME={stopped.servername}\n".encode())
    share.hang()
    with pytest.raises(TriadUnavailable):
        call(AsyncClient().checkout, "F", timeout=0)
    wait_until(lambda: share.blocked, "the site's file is read")


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize("file", ["license_file", "trial_file"])
def test_a_hung_license_times_out_and_works_later(share, local_license, monkeypatch, kind, file):
    local_license.write_trial("CAM", days=14)
    path = local_license.path.rename(share.ini.with_name("cam.lic"))
    client = kind(ini="missing.ini", publisher_keys=local_license.publisher_keys, **{file: path})
    monkeypatch.setattr(config_loader, "MIN_LOAD_TIMEOUT_S", WAIT_TIMEOUT_S)
    monkeypatch.setattr(selector, "MIN_LOAD_TIMEOUT_S", SHORT_S)
    lease = call(client.checkout, "CAM")
    share.hang()
    for function in (partial(client.checkout, "CAM"), lease.refresh):
        with pytest.raises(ConfigError, match=r"reading .*\.lic timed out"):
            call(function, timeout=SHORT_S)
    wait_until(lambda: share.blocked, "the read has begun")
    assert lease.valid is True
    assert len(share.blocked) == 1
    share.release()
    call(lease.refresh)
    call(lease.checkin)


def test_a_hung_trial_does_not_delay_the_license(share, local_license):
    local_license.write("CAM")
    share.hang()
    arguments = local_license.arguments | {"trial_file": share.ini, "ini": "missing.ini"}
    with palclient.checkout("CAM", **arguments) as lease:
        assert lease.is_local is True
        assert share.blocked == []

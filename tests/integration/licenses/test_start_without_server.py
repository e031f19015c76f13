"""A start on a local license or a trial sends nothing, so it loads no transport."""

import pytest

from palclient import Client, ConfigError
from tests.support.fixtures.license_sources import start_one_seat_server
from tests.support.processes.loaded_modules import (
    read_import_report,
    start_application,
)

STARTS = {
    "checkout": "lease = palclient.checkout('CAM', **arguments); lease.checkin()",
    "seat": "lease = palclient.seat('CAM', **arguments)",
    "Client": "with palclient.Client(**arguments) as client: lease = client.checkout('CAM')",
    "acheckout": """
import asyncio
ignored_modules = {"ssl", "logging"}  # of asyncio
async def main():
    async with palclient.acheckout('CAM', **arguments) as lease:
        return lease
lease = asyncio.run(main())
""",
}


@pytest.mark.parametrize("form", STARTS)
def test_no_form_of_the_call_loads_a_transport(local_license, tmp_path, form):
    if form in {"checkout", "seat"}:
        local_license.write_trial("CAM", shipped=True)
    else:
        local_license.write("CAM")
    with start_application(
        f"{STARTS[form]}\nreport_imports(lease)", local_license.arguments, tmp_path
    ) as child:
        assert read_import_report(child) == (True, set())


@pytest.mark.parametrize(
    "settings",
    [{}, {"tls": True}, {"tls": "missing.pem"}, {"proxy": "http://127.0.0.1:1"}],
    ids=str,
)
def test_a_configured_server_does_not_load_httpx(local_license, tmp_path, settings):
    local_license.write("CAM")
    program, arguments = (
        f"{STARTS['Client']}\nreport_imports(lease)",
        local_license.arguments | settings,
    )
    with start_application(
        program, arguments, tmp_path, PALCLIENT_SERVERNAME="1@127.0.0.1"
    ) as child:
        is_local, loaded = read_import_report(child)
    assert is_local
    assert not {"httpx", "httpcore", "tenacity"} & loaded


def test_an_invalid_tls_argument_is_still_raised_by_the_first_call(local_license):
    client = Client("1@127.0.0.1", tls="", **local_license.arguments)
    with client, pytest.raises(ConfigError, match="tls must be"):
        client.status()


def test_a_slow_import_does_not_use_up_the_timeout(local_license, tmp_path):
    program = """
import time
class SlowShare:
    def find_spec(self, name, *_):
        if name == "httpx":
            time.sleep(1.5)
sys.meta_path.insert(0, SlowShare())
report_imports(palclient.checkout("CAM", timeout=1.2, **arguments))
"""
    with (
        start_one_seat_server(tmp_path / "site", local_license.key) as site,
        start_application(
            program, local_license.arguments, tmp_path, PALCLIENT_SERVERNAME=site.servername
        ) as child,
    ):
        assert read_import_report(child)[0] is False


@pytest.mark.long
@pytest.mark.parametrize("error", ["ImportError", "OSError"])
def test_a_lease_survives_a_failing_import_and_later_gets_a_seat(local_license, tmp_path, error):
    """The installation is on a share that is lost after the start, and then comes back."""
    local_license.write("CAM")
    program = f"""
import os, threading, time
from palclient.client.sources.local.license import LocalLicenseLease
make_grant = LocalLicenseLease.make_grant
ends_at = time.monotonic() + 4
LocalLicenseLease.make_grant = lambda *given: (make_grant(*given)[0], ends_at)
lease = palclient.checkout("CAM", **arguments)
os.remove(arguments["license_file"])

importers = set()
class LostShare:
    def find_spec(self, *_):
        importers.add(threading.current_thread())
        raise {error}("the share is gone")
sys.meta_path.insert(0, LostShare())
try:
    lease.refresh(timeout=1)
    sys.exit("refresh() has succeeded")
except palclient.TriadUnavailable as error:
    assert "the share is gone" in str(error), error
assert lease.valid and lease.is_local

def wait_until(condition):
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)
wait_until(lambda: any(thread.name == "palclient-renewal" for thread in tuple(importers)))
del sys.meta_path[0]
wait_until(lambda: lease.valid and not lease.is_local)
report_imports(lease)
"""
    with (
        start_one_seat_server(tmp_path / "site", local_license.key) as site,
        start_application(
            program, local_license.arguments, tmp_path, PALCLIENT_SERVERNAME=site.servername
        ) as child,
    ):
        assert read_import_report(child)[0] is False


def test_a_server_that_is_set_later_gives_a_seat(local_license, tmp_path):
    local_license.write_trial("CAM", shipped=True)
    program = """
lease = palclient.checkout("CAM", **arguments)
report_imports(lease)
palclient.save_servername(input())
lease.refresh()
report_imports(lease)
"""
    with (
        start_application(program, local_license.arguments, tmp_path) as child,
        start_one_seat_server(tmp_path / "site", local_license.key) as site,
    ):
        assert read_import_report(child) == (True, set())
        child.send_line(site.servername)
        is_local, loaded = read_import_report(child)
    assert not is_local
    assert "httpx" in loaded

"""A start on a local license or a trial sends nothing, so it loads no transport."""

import pytest

from tests.support.license_sources import start_site
from tests.support.loaded_modules import (
    read_report,
    start,
)

STARTS = {
    "checkout": "lease = palclient.checkout('CAM', **arguments); lease.checkin()",
    "seat": "lease = palclient.seat('CAM', **arguments)",
    "Client": "with palclient.Client(**arguments) as client: lease = client.checkout('CAM')",
    "acheckout": """
import asyncio
others = {"ssl", "logging"}  # of asyncio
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
    with start(f"{STARTS[form]}\nreport(lease)", local_license.arguments, tmp_path) as child:
        assert read_report(child) == (True, set())


def test_a_server_that_is_set_loads_it_at_the_start(local_license, tmp_path):
    """Later, the import would delay a claim, or fail for lack of file descriptors."""
    local_license.write("CAM")
    program, arguments = f"{STARTS['checkout']}\nreport(lease)", local_license.arguments
    with start(program, arguments, tmp_path, PALCLIENT_SERVERNAME="1@127.0.0.1") as child:
        is_local, loaded = read_report(child)
    assert is_local
    assert {"httpx", "httpcore", "palclient.transport.network"} <= loaded


def test_a_server_that_is_set_later_gives_a_seat(local_license, tmp_path):
    local_license.write_trial("CAM", shipped=True)
    program = """
lease = palclient.checkout("CAM", **arguments)
report(lease)
palclient.save_servername(input())
lease.refresh()
report(lease)
"""
    with (
        start(program, local_license.arguments, tmp_path) as child,
        start_site(tmp_path / "site", local_license.key) as site,
    ):
        assert read_report(child) == (True, set())
        child.send_line(site.servername)
        is_local, loaded = read_report(child)
    assert not is_local
    assert "httpx" in loaded

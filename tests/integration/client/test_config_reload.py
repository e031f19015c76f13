"""Running applications follow changes of their INI file, with real servers, threads and TLS.

The tests in tests/simulation/client check the detailed rules on a virtual clock.
"""

import asyncio
import sys
import threading

import httpx
import pytest
import trustme

import palclient
from palclient import AsyncClient, Client, Lost, Reacquired, cli
from palclient.cli.exec import ChildProcess
from palclient.client.connection import config_loader
from palclient.integrations.held_seats import SharedSeatPool
from palclient.redirect import plan_redirect
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, ServerProcess

pytestmark = [pytest.mark.real, pytest.mark.long, pytest.mark.usefixtures("private_home")]
# A renewal is overdue after 5 s, and the lease then has nearly 7 s left.
TTL_S = 12


@pytest.fixture
def old_server(tmp_path):
    """Run the server that clients use before their INI file changes. It has 9 borrowable seats."""
    with ServerProcess(tmp_path / "old") as server:
        server.write_license(F="permanent 9 BORROW=720")
        yield server.start("--ttl", TTL_S)


@pytest.fixture
def ini(old_server, tmp_path):
    path = tmp_path / "site.ini"
    path.write_text(f"[License]\nSERVERNAME={old_server.servername}\n")
    return path


def test_leases_of_every_api_move_to_new_server_after_redirect(
    old_server, ini, tmp_path, monkeypatch
):
    """While seats are held, the INI file is pointed at a new server and the old one is killed."""
    events = []
    exec_started = threading.Event()
    exec_may_exit = threading.Event()

    def fake_run(child):
        """Replace the command of `palclient exec`; exit with 1 if a lost lease stopped it."""
        exec_started.set()
        exec_may_exit.wait()
        return int(child._stopped.is_set())

    monkeypatch.setattr(ChildProcess, "run", fake_run)
    # Skip its signal handlers, which only the main thread can install.
    monkeypatch.setattr(ChildProcess, "__enter__", lambda child: child)
    command = ["exec", "F", "--ini", str(ini), "--on-loss", "stop", "--", sys.executable]

    async def hold_seats_during_redirect(new_server):
        """Hold seats through every client API, and check that they all move to ``new_server``."""
        options = {"ini": ini, "on_event": events.append}
        httpx_client = AsyncClient(transport=httpx.AsyncHTTPTransport(), **options)
        seat_pool = SharedSeatPool("F", 2, on_change=lambda: None, wait=0, ini=ini)
        exec_task = asyncio.create_task(asyncio.to_thread(cli.main, command))
        try:
            await asyncio.to_thread(exec_started.wait, WAIT_TIMEOUT_S)
            async with (
                httpx_client,
                httpx_client.checkout("F") as httpx_lease,
                palclient.acheckout("F", **options) as async_lease,
            ):
                with (
                    palclient.checkout("F", **options) as sync_lease,
                    palclient.seat("F", **options) as shared_lease,
                ):
                    # Point the INI file at the new server, then kill the old one.
                    plan_redirect(ini, to=new_server.servername).apply(journal=tmp_path / "journal")
                    old_server.kill()

                    assert not await httpx_lease.wait_lost(TTL_S)
                    assert async_lease.valid is True
                    assert sync_lease.valid is True
                    assert shared_lease.valid is True
                    assert seat_pool.count == 2
                    # Four leases, two seats of the seat pool, and one of `palclient exec`.
                    assert new_server.pool()["in_use"] == 7
        finally:
            exec_may_exit.set()
            seat_pool.close()
        assert await exec_task == 0

    with ServerProcess(tmp_path / "new") as new_server:
        new_server.write_license(F="permanent 9")
        asyncio.run(hold_seats_during_redirect(new_server.start()))
    event_types = [type(event) for event in events]
    assert event_types.count(Reacquired) == 4
    assert event_types.count(Lost) == 0


def test_lease_and_borrowed_seat_survive_switch_to_tls_and_access_key(old_server, ini, tmp_path):
    authority = trustme.CA()
    access_key = "k" * 32
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(tmp_path / "tls.pem")
    (tmp_path / "keys").write_text(access_key)
    with Client(ini=ini) as office_client, Client(ini=ini) as laptop_client:
        lease = office_client.checkout("F", offline="never")
        borrowed_lease = laptop_client.checkout("F")
        original_grant = lease.grant
        original_expiry = borrowed_lease.borrow(for_s=600).until

        # Restart the server with TLS and an access key, and add both to the INI file.
        old_server.kill()
        flags = ["--tls-cert", tmp_path / "tls.pem", "--access-keys", tmp_path / "keys"]
        old_server.start("--ttl", TTL_S, *flags)
        ini.write_text(f"{ini.read_text()}CAFILE=ca.pem\nLICENSE_ACCESS_KEY={access_key}\n")

        # Extending and returning the borrowed seat now need the new settings.
        assert borrowed_lease.borrow(for_s=6000, timeout=WAIT_TIMEOUT_S).until > original_expiry
        borrowed_lease.return_borrowed(timeout=WAIT_TIMEOUT_S)
        wait_until(lambda: office_client.config.tls.wanted, "the client has reloaded the INI file")
        wait_until(lambda: lease.state is palclient.LeaseState.HELD, "the seat is renewed")
        assert lease.grant == original_grant
        assert borrowed_lease.valid is True
        assert office_client.usage()[0].in_use == 2


def test_hung_ini_reload_does_not_block_renewals(old_server, ini, monkeypatch):
    reload_started = threading.Event()
    reload_may_finish = threading.Event()

    def hanging_reload(_loader):
        reload_started.set()
        return reload_may_finish.wait(3 * WAIT_TIMEOUT_S)

    with Client(ini=ini) as client, client.checkout("F") as lease:
        monkeypatch.setattr(config_loader.ConfigLoader, "_reload", hanging_reload)
        # Losing the server makes the client reload its INI file.
        old_server.kill()
        assert reload_started.wait(WAIT_TIMEOUT_S)

        renewals_before = client.counters.renewals
        old_server.start("--ttl", TTL_S)
        wait_until(lambda: client.counters.renewals > renewals_before and lease.valid, "a renewal")
        reload_may_finish.set()

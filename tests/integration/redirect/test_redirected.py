"""Each kind of running program follows a redirect, with real servers, threads and TLS.

tests/simulation/client/test_following.py has the rules, on a virtual clock.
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
from tests.support.fixtures.license_sources import _private_home  # noqa: F401 - a fixture
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, ServerProcess

pytestmark = [pytest.mark.real, pytest.mark.long]
# A renewal is overdue after 5 s, and the lease then has nearly 7 s left.
TTL_S = 12


@pytest.fixture
def old(tmp_path):
    with ServerProcess(tmp_path / "old") as server:
        server.write_license(F="permanent 9 BORROW=720")
        yield server.start("--ttl", TTL_S)


@pytest.fixture
def ini(old, tmp_path):
    (path := tmp_path / "site.ini").write_text(f"[License]\nSERVERNAME={old.servername}\n")
    return path


def test_all_kinds_of_programs_go_on_at_other_servers(old, ini, tmp_path, monkeypatch):
    events, has_begun, has_moved = [], threading.Event(), threading.Event()
    monkeypatch.setattr(
        ChildProcess, "run", lambda own: has_begun.set() or has_moved.wait() * own._stopped.is_set()
    )
    monkeypatch.setattr(
        ChildProcess, "__enter__", lambda own: own
    )  # only a main thread has signals
    command = ["exec", "F", "--ini", str(ini), "--on-loss", "stop", "--", sys.executable]

    async def work(new):
        listen = {"ini": ini, "on_event": events.append}
        injected = AsyncClient(transport=httpx.AsyncHTTPTransport(), **listen)
        budget = SharedSeatPool("F", 2, on_change=lambda: None, wait=0, ini=ini)
        runs = asyncio.create_task(asyncio.to_thread(cli.main, command))
        try:
            await asyncio.to_thread(has_begun.wait, WAIT_TIMEOUT_S)
            async with (
                injected,
                injected.checkout("F") as one,
                palclient.acheckout("F", **listen) as two,
            ):
                with (
                    palclient.checkout("F", **listen) as three,
                    palclient.seat("F", **listen) as four,
                ):
                    plan_redirect(ini, to=new.servername).apply(journal=tmp_path / "journal")
                    old.kill()
                    assert not await one.wait_lost(TTL_S)
                    assert two.valid is True
                    assert three.valid is True
                    assert four.valid is True
                    assert budget.count == 2
                    assert new.pool()["in_use"] == 7
        finally:
            has_moved.set()
            budget.close()
        assert await runs == 0

    with ServerProcess(tmp_path / "new") as new:
        new.write_license(F="permanent 9")
        asyncio.run(work(new.start()))
    kinds = [type(each) for each in events]
    assert kinds.count(Reacquired) == 4
    assert kinds.count(Lost) == 0


def test_a_seat_and_a_loan_follow_to_tls_and_a_key(old, ini, tmp_path):
    authority, key = trustme.CA(), "k" * 32
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(tmp_path / "tls.pem")
    (tmp_path / "keys").write_text(key)
    with Client(ini=ini) as office, Client(ini=ini) as laptop:
        lease, lent = office.checkout("F", offline="never"), laptop.checkout("F")
        grant, until = lease.grant, lent.borrow(for_s=600).until
        old.kill()
        flags = ["--tls-cert", tmp_path / "tls.pem", "--access-keys", tmp_path / "keys"]
        old.start("--ttl", TTL_S, *flags)
        ini.write_text(f"{ini.read_text()}CAFILE=ca.pem\nLICENSE_ACCESS_KEY={key}\n")
        assert lent.borrow(for_s=6000, timeout=WAIT_TIMEOUT_S).until > until
        lent.return_borrowed(timeout=WAIT_TIMEOUT_S)
        wait_until(lambda: office.config.tls.wanted, "the client has followed")
        wait_until(lambda: lease.state is palclient.LeaseState.HELD, "the seat is renewed")
        assert lease.grant == grant
        assert lent.valid is True
        assert office.usage()[0].in_use == 2


def test_a_file_that_hangs_delays_no_renewal(old, ini, monkeypatch):
    is_reading, is_back = threading.Event(), threading.Event()
    with Client(ini=ini) as client, client.checkout("F") as lease:
        monkeypatch.setattr(
            config_loader.ConfigLoader,
            "_reload",
            lambda _: is_reading.set() or is_back.wait(3 * WAIT_TIMEOUT_S),
        )
        old.kill()
        assert is_reading.wait(WAIT_TIMEOUT_S)
        renewals = client.counters.renewals
        old.start("--ttl", TTL_S)
        wait_until(lambda: client.counters.renewals > renewals and lease.valid, "a renewal")
        is_back.set()

"""The master responds only after the writes that a response depends on are stored."""

import asyncio
import sqlite3
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from palserver.model.node_config import NodeConfig
from palserver.model.requests import Checkout, Return
from palserver.model.roles import Role
from palserver.model.seats import SeatTable, first_fencing_token
from palserver.model.timing import MIN_TOMBSTONE_LIFETIME_S, with_drift_margin_s
from palserver.node.master import NOT_COMMITTED, MasterRequestProcessor
from palserver.store.base import MasterTerm
from tests.support.simulated.server import DAY_S, SimulatedServer


class BlockingSeatStore:
    """A seat store whose writes block until the test calls `finish_write`."""

    def __init__(self):
        self.is_deposed = False
        self._write_permits = asyncio.Semaphore(0)

    def is_master(self):
        """Return True until the test sets `is_deposed`."""
        return not self.is_deposed

    def view(self):
        """Return the only part of the cluster's state that the master reads."""
        return SimpleNamespace(failover_s=0.0)

    async def write(self, _records):
        """Block until the test calls `finish_write`."""
        await self._write_permits.acquire()

    async def finish_write(self):
        """Complete one write, and let the master send its responses."""
        self._write_permits.release()
        await run_ready_tasks()


async def run_ready_tasks():
    """Yield to the event loop often enough for the other tasks to block again."""
    for _ in range(20):
        await asyncio.sleep(0)


@asynccontextmanager
async def running_master(seats):
    """Run a master with this many seats of feature A, and yield it with its blocking store."""
    store = BlockingSeatStore()
    config = NodeConfig(role=Role.PRIMARY, triad=(), features={"A": seats}, ttl_s=120.0)
    term = MasterTerm(number=1, table=SeatTable({}, now=0.0))
    master = MasterRequestProcessor(store, term, config, on_commit=lambda *_: None)
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(master.run())
        yield master, store
        task.cancel()


async def start_checkout(master, lease_id):
    """Request one seat, let the master start writing, and return the future of the response."""
    future = asyncio.get_running_loop().create_future()
    holder = {"user": "ann", "host": "pc"}
    master.handle_request(
        Checkout(id=lease_id, feature="A", version="0", count=1, holder=holder), future
    )
    await run_ready_tasks()
    return future


def test_checkout_during_write_waits_for_next_write():
    async def scenario():
        async with running_master(seats=2) as (master, store):
            first = await start_checkout(master, "a")
            second = await start_checkout(master, "b")
            await store.finish_write()
            assert first.result().status == 201
            assert not second.done()
            await store.finish_write()
            assert second.result().status == 201

    asyncio.run(scenario())


def test_retry_is_not_confirmed_by_write_of_earlier_checkout():
    async def scenario():
        async with running_master(seats=2) as (master, store):
            await start_checkout(master, "a")
            await start_checkout(master, "b")
            await store.finish_write()  # Stores only "a".
            retry = await start_checkout(master, "b")
            assert not retry.done()
            await store.finish_write()
            assert retry.result().status == 200

    asyncio.run(scenario())


def test_denial_waits_until_grant_of_last_seat_is_stored():
    async def scenario():
        async with running_master(seats=1) as (master, store):
            await start_checkout(master, "a")
            denial = await start_checkout(master, "b")
            assert not denial.done()
            await store.finish_write()
            assert denial.result().status == 409

    asyncio.run(scenario())


def test_canceled_request_does_not_affect_others_in_same_write():
    async def scenario():
        async with running_master(seats=1) as (master, store):
            original = await start_checkout(master, "a")
            retry = await start_checkout(master, "a")
            original.cancel()
            await store.finish_write()
            assert retry.result().status == 200

    asyncio.run(scenario())


def test_master_deposed_during_write_confirms_no_waiting_request():
    async def scenario():
        async with running_master(seats=1) as (master, store):
            original = await start_checkout(master, "a")
            retry = await start_checkout(master, "a")
            original.cancel()  # A disconnected client must not keep the others waiting.
            store.is_deposed = True
            await store.finish_write()
            assert retry.result() == NOT_COMMITTED
            assert retry.result().body["may_have_acted"]

    asyncio.run(scenario())


def test_step_down_first_commits_pending_checkouts():
    async def scenario():
        async with running_master(seats=2) as (master, store):
            await start_checkout(master, "a")
            pending = await start_checkout(master, "b")
            master.step_down()
            await store.finish_write()
            await store.finish_write()
            assert pending.result().status == 201

    asyncio.run(scenario())


def test_short_lease_expires_on_time_after_longer_one_was_granted(tmp_path):
    with SimulatedServer(tmp_path, "1.0 permanent 2") as server:
        server.start()
        server.checkout("long", ttl_s=120.0)
        server.checkout("short", ttl_s=30.0)
        server.advance(60)
        assert server.renew("long", "short") == ["long"]


def test_lease_on_idle_server_expires_after_error_in_timer(virtual_loop, caplog):
    async def scenario():
        async with running_master(seats=1) as (master, store):
            await start_checkout(master, "a")
            await store.finish_write()
            config = master.service.state.config
            with patch.object(master.service, "expire", side_effect=RuntimeError):
                for _ in range(3):
                    await asyncio.sleep(2 * config.ttl_s)
                    master.tick(config)
            assert master.is_held("a")
            await asyncio.sleep(1)
            assert not master.is_held("a")

    virtual_loop.run(scenario())
    assert [record.exc_info[0] for record in caplog.records] == [RuntimeError]


def test_read_only_master_does_not_confirm_return_of_borrowed_seat(tmp_path):
    """With a full disk, the seat stays borrowed, so the client must keep its local copy."""
    with SimulatedServer(tmp_path, "1.0 permanent 2 BORROW") as server:
        server.start()
        server.checkout("lease")
        server.checkout("borrowed", for_s=3600)
        server.node.master.is_read_only = True

        # ``replaces`` asks the server to take the borrowed seat back in exchange for the lease.
        server.checkout("lease", replaces="borrowed")

        assert "replaced" not in server.last_response
        assert server.node.master.is_held("borrowed")


def test_read_only_master_keeps_refusing_shared_lease_after_license_expires(tmp_path):
    """Two leases share a seat whose license has expired, but their revocation cannot be stored.

    A refused renewal must leave their group intact, so that a retry is refused too.
    """
    with SimulatedServer(tmp_path, "1.0 1-mar-2030 1 DUP_GROUP=U", ttl_s=9 * DAY_S) as server:
        server.start()
        server.checkout("owner")
        server.checkout("member")
        server.node.master.is_read_only = True
        server.advance(3 * DAY_S)  # Past the license's last day and the grace period.

        assert server.renew("member") == []
        assert server.renew("member") == []


def test_checked_in_id_is_rejected_until_its_tombstone_is_pruned(server):
    server.checkin("a")
    server.advance(1)
    assert server.checkout("a") == "id-returned"
    server.advance(DAY_S)
    assert server.checkout("a") == 201


def test_recount_after_reread_finishes_without_client_requests(server, monkeypatch):
    """Checkouts under a new MAX rule are deferred until all held seats have been counted."""
    monkeypatch.setattr("palserver.licensing.tracking.seat_counts.COUNT_BATCH_SIZE", 1)
    server.checkout("a", count=2)
    server.options.write_text("MAX 3 F USER ann")
    server.run(server.admin.reread())
    server.advance(1)
    assert server.checkout("b") == 201


def test_lease_expires_on_time_after_clock_jump(server):
    """A jump restarts every lease's TTL, but only once."""
    server.checkout("a")
    server.set_clock_offset(-DAY_S)
    server.advance(200)
    assert server.seats_in_use() == 0


def test_small_clock_correction_applies_to_license_expiry(tmp_path):
    with SimulatedServer(tmp_path, "1.0 1-mar-2030 2") as server:
        server.start().advance(DAY_S / 2 - 5)  # Five seconds before the license expires.
        assert server.checkout("a") == 201
        server.set_clock_offset(10)
        assert server.checkout("b") == "expired"


def test_denial_event_names_current_holder_after_seats_change_hands(server):
    for holder, denied_user in (("ann", "bob"), ("cy", "dee")):
        server.checkout(holder, user=holder, count=3)
        assert server.checkout(denied_user, user=denied_user) == "seats-taken"
        server.checkin(holder)
    assert "Held by cy@pc" in str(server.run(server.admin.execute("events", {})))


def test_read_only_master_accepts_only_requests_that_change_nothing(server):
    server.checkout("a")
    server.node.master.is_read_only = True
    assert server.checkout("a") == 200
    assert server.checkout("b") == "overloaded"
    assert server.request(Return(ids=("a",))) == "overloaded"
    assert server.renew("a") == ["a"]


@pytest.mark.parametrize("ttl_s", [MIN_TOMBSTONE_LIFETIME_S / 2, MIN_TOMBSTONE_LIFETIME_S * 2])
def test_tombstone_outlasts_both_ttl_and_minimum_lifetime(tmp_path, ttl_s):
    with SimulatedServer(tmp_path, "1.0 permanent 1", ttl_s=ttl_s) as server:
        server.start().checkin("a")
        server.advance(max(ttl_s, MIN_TOMBSTONE_LIFETIME_S))
        assert server.checkout("a") == "id-returned"


def test_new_term_starts_new_range_of_fencing_tokens():
    async def scenario():
        config = NodeConfig(role=Role.PRIMARY, triad=(), features={"A": 1}, ttl_s=120.0)
        term = MasterTerm(number=5, table=SeatTable({}, now=0.0))
        master = MasterRequestProcessor(BlockingSeatStore(), term, config, lambda *_: None)
        await start_checkout(master, "a")
        assert term.table.first_seat("a").seq > first_fencing_token(5)
        assert term.table.unlicensed_pools() == ()

    asyncio.run(scenario())


def test_deposed_master_does_not_expire_leases(monkeypatch):
    async def scenario():
        async with running_master(seats=1) as (master, store):
            await start_checkout(master, "a")
            await store.finish_write()
            store.is_deposed = True
            monkeypatch.setattr("palserver.clock.elapsed_s", lambda: DAY_S)
            master.tick(master.service.state.config)
            assert master.is_held("a")

    monkeypatch.setattr("palserver.clock.elapsed_s", lambda: 0.0)
    asyncio.run(scenario())


def test_stored_lease_expires_after_restart_without_any_request(server):
    server.checkout("a")
    server.stop()
    server.start().advance(200)
    assert server.seats_in_use() == 0


def test_expiry_timer_is_set_for_end_of_each_lease(server):
    loop = server.call(asyncio.get_running_loop)
    for lease_id in "ab":
        with patch.object(loop, "call_later") as call_later:
            server.checkout(lease_id)
        delay_s, expire = call_later.call_args_list[0].args  # The commit sets another timer.
        assert delay_s == pytest.approx(with_drift_margin_s(120), abs=1)
        server.true_time_s += delay_s + 1
        server.call(expire)
        assert not server.node.master.is_held(lease_id)


def test_read_only_master_does_not_expire_leases(server, monkeypatch):
    monkeypatch.setattr("palserver.store.sqlite.RETRY_INTERVAL_S", DAY_S)
    server.checkout("a")
    with patch("palserver.store.seat_file.SeatDatabase.write", side_effect=sqlite3.Error):
        assert server.checkout("b") == "electing"
    server.advance(0)
    assert server.health() == "read_only"
    server.advance(200)
    assert server.node.master.is_held("a")
    assert "EXPIRED" not in server.read_debug_log()

"""When etcd fails, no seat is granted twice, ``doctor`` names the cause, and service resumes."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from palserver.model.seats import CheckoutTombstone, RecordVersion
from palserver.triad.election.session import MASTER_KEY, EtcdSession
from palserver.triad.etcd.client import EtcdClient, EtcdError
from palserver.triad.replication.lineage import SeatTableLineage
from palserver.triad.replication.local_copy import LocalSeatTableCopy
from palserver.triad.replication.replica import SeatTableReplica
from palserver.triad.replication.rows import SeatTableCache
from tests.support.etcd.cluster import EtcdCluster, to_base64
from tests.support.etcd.relays import FaultInjectingTcpProxy
from tests.support.etcd.triad import PalserverTriad, assert_doctor_reports
from tests.support.processes.children import PythonProcess, wait_until
from tests.support.processes.servers import new_checkout_id


def assert_recovers(triad, free_seats):
    """Assert that the triad is serving again, and grants exactly ``free_seats`` more seats."""
    assert triad.checkout(count=free_seats).status in {200, 201}
    assert triad.checkout().problem == "seats-taken"
    triad.wait_until_serving()


@pytest.fixture
def relayed_triad(tmp_path):
    """A triad whose connections to etcd can be partitioned or delayed, not started yet."""
    with (
        closing(FaultInjectingTcpProxy()) as relays,
        EtcdCluster(tmp_path, size=1, relays=relays) as etcd,
        PalserverTriad(tmp_path, etcd) as triad,
    ):
        yield triad


def test_triad_refuses_checkouts_only_while_etcd_has_no_quorum(tmp_path):
    with EtcdCluster(tmp_path) as etcd, PalserverTriad(tmp_path, etcd) as triad:
        triad.start()
        # Take four of the five seats. Two are checked in at the end, which leaves three free.
        held = triad.checkout(count=2).body
        triad.checkout(count=2)

        # Losing one of three members only causes a warning.
        etcd.members[0].kill()
        assert_doctor_reports(triad, f"Cannot reach etcd at {etcd.urls[0]}:")
        assert triad.checkin(new_checkout_id()).status == 200

        # Losing a second member costs the quorum, so every server refuses checkouts.
        etcd.members[1].kill()
        assert_doctor_reports(triad, "etcd has no quorum")
        for node in triad.nodes:
            wait_until(
                lambda n=node: "etcd has no quorum" in n.checkout().body["detail"], "a refusal"
            )

        etcd.heal()
        assert triad.checkin(held["id"]).status == 200
        assert_recovers(triad, free_seats=3)


def test_unconfirmed_etcd_write_neither_grants_nor_denies_checkout(relayed_triad):
    """Two requests for three of the five seats reach a master that is cut off from etcd.

    Neither may be denied because of the other's pending write, which may never be committed.
    """
    relayed_triad.write_license("HEARTBEAT_INTERVAL=2")
    master = relayed_triad.start()
    ids = [new_checkout_id(), new_checkout_id()]
    relayed_triad.etcd.relays.isolated = {master.role}
    with ThreadPoolExecutor() as threads:
        responses = list(threads.map(lambda lease_id: master.checkout(lease_id, count=3), ids))
    outcomes = [(response.status, response.body["may_have_acted"]) for response in responses]
    assert outcomes == [(503, True)] * 2

    relayed_triad.etcd.heal()
    assert [relayed_triad.checkin(lease_id).status for lease_id in ids] == [200, 200]
    assert_recovers(relayed_triad, free_seats=5)


def test_full_etcd_blocks_checkouts_but_not_renewals(tmp_path):
    flags = ["--quota-backend-bytes=2000000"]
    with (
        EtcdCluster(tmp_path, size=1, flags=flags) as etcd,
        PalserverTriad(tmp_path, etcd) as triad,
    ):
        triad.write_license("HEARTBEAT_INTERVAL=3")
        master = triad.start()
        held = triad.checkout(count=2).body

        # Another application fills etcd. Only successful etcd responses have a "header".
        junk = {"key": to_base64("other"), "value": to_base64("x" * 200_000)}
        wait_until(lambda: "header" not in etcd.call("kv/put", **junk), "etcd is full")
        # A status of 429 or above is a temporary failure, not a license denial.
        assert master.checkout().status >= 429
        assert_doctor_reports(triad, "etcd is out of space")
        assert triad.renews(held["id"])
        assert master.checkout().status >= 429
        # The master must not compact that application's history.
        assert "header" in etcd.call("kv/range", key=junk["key"], revision=1)

        # Once only its own keys are left, the master frees the space.
        etcd.etcdctl("del", "other")
        assert_recovers(triad, free_seats=3)


def test_triad_starts_when_etcd_is_far_over_quota(triad, etcd):
    """No server can get an etcd lease, so one must free the space without being elected."""
    triad.start()
    triad.checkout(count=2, for_s=3600)
    for node in triad.nodes:
        node.stop()

    # Leave 3 MB of old revisions, then lower the quota to 2 MB.
    for value in ["x" * 200_000] * 15 + ["x"]:
        etcd.call(
            "kv/put", key=to_base64(f"/palserver/{triad.vendor}/junk"), value=to_base64(value)
        )
    etcd.members[0].stop()
    etcd.members[0].command.append("--quota-backend-bytes=2000000")
    etcd.heal()
    triad.start()
    assert_recovers(triad, free_seats=3)


def test_slow_etcd_is_reported_and_retried_checkout_counts_once(relayed_triad):
    """A checkout that slow etcd may or may not have stored must take its seats once if retried."""
    relayed_triad.start()
    relayed_triad.etcd.relays.delay_s = 0.55
    checkout_id = new_checkout_id()
    relayed_triad.primary.checkout(checkout_id, count=2)
    assert_doctor_reports(relayed_triad, "etcd is slow")
    relayed_triad.etcd.heal()
    assert relayed_triad.checkout(checkout_id, count=2).status in {200, 201}
    # Two of the five seats are in use, not four.
    assert_recovers(relayed_triad, free_seats=3)


def test_standby_reloads_seat_table_after_missing_compacted_changes(relayed_triad):
    """A standby must reload all seats if etcd has compacted the changes that it missed.

    The 1,100 seats of G make the reload span several pages.
    """
    relayed_triad.write_license(F="permanent 5", G="permanent 1100")
    master = relayed_triad.start()
    etcd = relayed_triad.etcd
    returned = relayed_triad.checkout().body

    # Restarting etcd closes the secondary's watch, so it misses the following changes.
    etcd.relays.isolated = {"secondary"}
    etcd.members[0].restart()
    assert relayed_triad.checkin(returned["id"]).status == 200
    relayed_triad.checkout(count=2)
    with ThreadPoolExecutor(32) as threads:
        list(threads.map(lambda _: master.checkout(feature="G"), range(1100)))
    granted = relayed_triad.pool("G")["in_use"]
    # Discard the history up to the current revision, then let the secondary take over.
    etcd.etcdctl("compact", etcd.call("kv/range", key="AA==")["header"]["revision"])

    etcd.heal()
    master.stop()
    # It knows of the check-in and the later checkout: two of the five seats of F are in use.
    assert_recovers(relayed_triad, free_seats=3)
    assert relayed_triad.pool("G")["in_use"] == granted > 1000


@pytest.mark.parametrize(
    "case", ["servers run", "servers killed", "one machine left", "no snapshot"]
)
def test_grants_survive_restoring_etcd_from_older_snapshot(triad, etcd, tmp_path, case):
    """Seats borrowed and returned since the snapshot are recovered from a server's local copy.

    ``case`` says whether the servers keep running, are killed, or are replaced except for one. With
    "no snapshot", etcd restarts empty.
    """
    master = triad.start()
    returned = triad.checkout(for_s=3600).body
    etcd.etcdctl("snapshot", "save", tmp_path / "snapshot")
    triad.checkin(returned["id"])
    borrowed = triad.checkout(count=2, for_s=3600).body

    if case == "one machine left":
        # Replace the primary and the secondary, so that only the tertiary has a copy.
        assert triad.nodes[2].run_command("reread").returncode == 0
        master.stop()
        triad.wait_until_serving()
        triad.nodes[:2] = map(triad.new_server, ("primary", "secondary"))
        triad.write_license()

    if case != "servers run":
        triad.close()
    if case == "no snapshot":
        etcd.erase()
        etcd.heal()
    else:
        etcd.restore(tmp_path / "snapshot")
    if case != "servers run":
        triad.start(triad.nodes[2], triad.primary)

    assert_doctor_reports(triad, "etcd was restored")
    # Repeating the checkout returns the original grant, from a master in a later term.
    repeated = triad.checkout(borrowed["id"], count=2, for_s=3600).body
    assert repeated["seq"] == borrowed["seq"]
    assert repeated["cluster"] == borrowed["cluster"]
    assert repeated["term"] > borrowed["term"]
    assert_recovers(triad, free_seats=3)


def test_partitioned_master_stops_before_successor_if_key_is_deleted(relayed_triad):
    """The master cannot see that its election key was deleted, so the successor must wait."""
    old_master = relayed_triad.start()
    relayed_triad.etcd.relays.isolated = {old_master.role}

    # Delete all keys under live/. The range ends at "0", the character after "/".
    live = f"/palserver/{relayed_triad.vendor}/live"
    relayed_triad.etcd.call(
        "kv/deleterange", key=to_base64(f"{live}/"), range_end=to_base64(f"{live}0")
    )

    wait_until(lambda: relayed_triad.nodes[1].status()["state"] == "master", "the secondary serves")
    assert old_master.status()["state"] != "master"


def test_etcd_rejects_write_from_deposed_master(etcd, tmp_path):
    """Fencing does not depend on the master's clock or on its noticing that it was replaced."""

    async def write_before_and_after_losing_master_key(local_copy):
        """Assert that a master's write succeeds, and fails once another server owns the key."""
        client = EtcdClient(etcd.urls, "/test/", timeout_s=10)
        session = EtcdSession(client)
        replica = SeatTableReplica(client, local_copy, 60)  # the tombstone TTL, in seconds
        try:
            # Become the master of term 1, with an empty seat table.
            await session.renew(60)  # obtains a 60 s etcd lease
            lineage = SeatTableLineage().with_new_term(1, [], time.time(), SeatTableLineage().meta)
            assert await session.acquire_master_key("old", SeatTableLineage(), lineage)
            replica.cache = SeatTableCache()
            replica.apply(lineage.to_rows())

            # A write is conditional on still owning the master key, so this one succeeds.
            await replica.write(
                [CheckoutTombstone(id="a", version=RecordVersion(1, 1))],
                session.fencing_condition(),
            )

            # Another server takes over the master key.
            await client.transact([client.put_op(MASTER_KEY, None)])
            await client.transact([client.put_op(MASTER_KEY, b"new")])
            with pytest.raises(EtcdError, match="no longer the master"):
                await replica.write(
                    [CheckoutTombstone(id="b", version=RecordVersion(1, 2))],
                    session.fencing_condition(),
                )
        finally:
            await client.close()

    with closing(LocalSeatTableCopy(tmp_path)) as local_copy:
        asyncio.run(write_before_and_after_losing_master_key(local_copy))


def test_etcd_3_4_causes_doctor_advice_but_no_status_warning(triad):
    """That version is still supported, so it must not trigger monitoring alerts."""
    if not triad.etcd.call("maintenance/status")["version"].startswith("3.4."):
        pytest.skip("this etcd is newer")
    triad.start()
    wait_until(lambda: "advice" in triad.primary.status(), "the version is known")
    assert "Upgrade" not in triad.primary.warnings()
    with PythonProcess("palclient", "doctor", "--servers", triad.servername, module=True) as doctor:
        doctor.wait_for_exit()
    output = " ".join(" ".join(doctor.stdout_lines).split())
    # etcd cannot skip a minor version, so the advice must name only the next one.
    assert "to the latest 3.5 release" in output
    assert "or 3.6" not in output

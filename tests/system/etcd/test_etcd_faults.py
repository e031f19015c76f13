"""Whatever happens to etcd: no over-issue, ``doctor`` names the cause, and service returns."""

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
from tests.support.etcd.relays import RelayNetwork
from tests.support.etcd.triad import PalserverTriad, assert_doctor_reports
from tests.support.processes.children import PythonProcess, wait_until
from tests.support.processes.servers import new_checkout_id


def assert_serves_again(triad, free):
    """Exactly so many seats can be had."""
    assert triad.checkout(count=free).status in {200, 201}
    assert triad.checkout().problem == "seats-taken"
    triad.wait_until_serving()


@pytest.fixture
def relayed(tmp_path):
    """A triad whose links to etcd can be cut."""
    with (
        closing(RelayNetwork()) as relays,
        EtcdCluster(tmp_path, 1, relays=relays) as etcd,
        PalserverTriad(tmp_path, etcd) as triad,
    ):
        yield triad


def test_without_a_quorum(tmp_path):
    """The loss of one member is only a warning."""
    with EtcdCluster(tmp_path) as etcd, PalserverTriad(tmp_path, etcd) as triad:
        triad.start()
        held = triad.checkout(count=2).body
        triad.checkout(count=2)
        etcd.members[0].kill()
        assert_doctor_reports(triad, f"Cannot reach etcd at {etcd.urls[0]}:")
        assert triad.checkin(new_checkout_id()).status == 200
        etcd.members[1].kill()
        assert_doctor_reports(triad, "etcd has no quorum")
        for node in triad.nodes:
            wait_until(
                lambda n=node: "etcd has no quorum" in n.checkout().body["detail"], "a refusal"
            )
        etcd.heal()
        assert triad.checkin(held["id"]).status == 200
        assert_serves_again(triad, 3)


def test_a_write_without_an_answer_is_neither_granted_nor_counted(relayed):
    """Its client hears that it may have acted, and no other is denied because of it (G6)."""
    relayed.write_license("HEARTBEAT_INTERVAL=2")
    master, ids = relayed.start(), [new_checkout_id(), new_checkout_id()]
    relayed.etcd.relays.isolated = {master.role}
    with ThreadPoolExecutor() as threads:
        answers = list(threads.map(lambda each: master.checkout(each, count=3), ids))
    assert [(each.status, each.body["may_have_acted"]) for each in answers] == [(503, True)] * 2
    relayed.etcd.heal()
    assert [relayed.checkin(each).status for each in ids] == [200, 200]
    assert_serves_again(relayed, 5)


def test_out_of_space(tmp_path):
    """Held seats are renewed meanwhile. The history of another application is not touched."""
    flags = ["--quota-backend-bytes=2000000"]
    with EtcdCluster(tmp_path, 1, flags=flags) as etcd, PalserverTriad(tmp_path, etcd) as triad:
        triad.write_license("HEARTBEAT_INTERVAL=3")
        master = triad.start()
        held = triad.checkout(count=2).body
        junk = {"key": to_base64("other"), "value": to_base64("x" * 200_000)}
        wait_until(lambda: "header" not in etcd.call("kv/put", **junk), "etcd is full")
        assert master.checkout().status >= 429
        assert_doctor_reports(triad, "etcd is out of space")
        assert triad.renews(held["id"])
        assert master.checkout().status >= 429
        assert "header" in etcd.call("kv/range", key=junk["key"], revision=1)
        # Now all keys are ours, so the master frees the space.
        etcd.etcdctl("del", "other")
        assert_serves_again(triad, 3)


def test_far_beyond_its_quota_at_a_start(triad, etcd):
    """No server gets a lease, and one of them frees the space."""
    triad.start()
    triad.checkout(count=2, for_s=3600)
    for node in triad.nodes:
        node.stop()
    for value in ["x" * 200_000] * 15 + ["x"]:
        etcd.call(
            "kv/put", key=to_base64(f"/palserver/{triad.vendor}/junk"), value=to_base64(value)
        )
    etcd.members[0].stop()
    etcd.members[0].command.append("--quota-backend-bytes=2000000")
    etcd.heal()
    triad.start()
    assert_serves_again(triad, 3)


def test_slow(relayed):
    """A request may then be sent twice, and counts once."""
    relayed.start()
    relayed.etcd.relays.delay_s = 0.55
    held = new_checkout_id()
    relayed.primary.checkout(held, count=2)
    assert_doctor_reports(relayed, "etcd is slow")
    relayed.etcd.heal()
    assert relayed.checkout(held, count=2).status in {200, 201}
    assert_serves_again(relayed, 3)


def test_compacted_while_the_standby_was_away(relayed):
    """It loads the table again, in pages."""
    relayed.write_license(F="permanent 5", G="permanent 1100")
    master, etcd = relayed.start(), relayed.etcd
    gone = relayed.checkout().body
    etcd.relays.isolated = {"secondary"}
    etcd.members[0].restart()
    assert relayed.checkin(gone["id"]).status == 200
    relayed.checkout(count=2)
    with ThreadPoolExecutor(32) as threads:
        list(threads.map(lambda _: master.checkout(feature="G"), range(1100)))
    granted = relayed.pool("G")["in_use"]
    etcd.etcdctl("compact", etcd.call("kv/range", key="AA==")["header"]["revision"])
    etcd.heal()
    master.stop()
    assert_serves_again(relayed, 3)
    assert relayed.pool("G")["in_use"] == granted > 1000


@pytest.mark.parametrize(
    "case", ["servers run", "servers killed", "one machine left", "no snapshot"]
)
def test_restored_from_a_snapshot(triad, etcd, tmp_path, case):
    """What was borrowed and returned since the snapshot comes back from a server's copy."""
    master = triad.start()
    gone = triad.checkout(for_s=3600).body
    etcd.etcdctl("snapshot", "save", tmp_path / "snapshot")
    triad.checkin(gone["id"])
    kept = triad.checkout(count=2, for_s=3600).body
    if case == "one machine left":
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
    again = triad.checkout(kept["id"], count=2, for_s=3600).body
    assert again["seq"] == kept["seq"]
    assert again["cluster"] == kept["cluster"]
    assert again["term"] > kept["term"]
    assert_serves_again(triad, 3)


def test_a_master_whose_key_went_early_has_stopped_before_the_next_begins(relayed):
    """T7. It is cut off, and so does not learn of it."""
    old = relayed.start()
    relayed.etcd.relays.isolated = {old.role}
    live = f"/palserver/{relayed.vendor}/live"
    relayed.etcd.call("kv/deleterange", key=to_base64(f"{live}/"), range_end=to_base64(f"{live}0"))
    wait_until(lambda: relayed.nodes[1].status()["state"] == "master", "the secondary serves")
    assert old.status()["state"] != "master"


def test_etcd_refuses_the_write_of_a_deposed_master(etcd, tmp_path):
    """G4, whatever its clock says."""

    async def run(copy):
        client = EtcdClient(etcd.urls, "/test/", timeout_s=10)
        session, replica = EtcdSession(client), SeatTableReplica(client, copy, 60)
        try:
            await session.renew(60)
            lineage = SeatTableLineage().with_new_term(1, [], time.time(), SeatTableLineage().meta)
            assert await session.acquire_master_key("old", SeatTableLineage(), lineage)
            replica.cache = SeatTableCache()
            replica.apply(lineage.to_rows())
            await replica.write(
                [CheckoutTombstone(id="a", version=RecordVersion(1, 1))],
                session.fencing_condition(),
            )
            await client.transact([client.put_op(MASTER_KEY, None)])
            await client.transact([client.put_op(MASTER_KEY, b"new")])
            with pytest.raises(EtcdError, match="no longer the master"):
                await replica.write(
                    [CheckoutTombstone(id="b", version=RecordVersion(1, 2))],
                    session.fencing_condition(),
                )
        finally:
            await client.close()

    with closing(LocalSeatTableCopy(tmp_path)) as copy:
        asyncio.run(run(copy))


def test_doctor_advises_on_an_old_etcd_without_a_warning(triad):
    """It is served, and calls nobody."""
    if not triad.etcd.call("maintenance/status")["version"].startswith("3.4."):
        pytest.skip("this etcd is newer")
    triad.start()
    wait_until(lambda: "advice" in triad.primary.status(), "the version is known")
    assert "Upgrade" not in triad.primary.warnings()
    with PythonProcess("palclient", "doctor", "--servers", triad.servername, module=True) as doctor:
        doctor.wait_for_exit()
    said = " ".join(" ".join(doctor.stdout_lines).split())
    assert "to the latest 3.5 release" in said
    assert "or 3.6" not in said

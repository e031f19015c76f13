"""Editions on a real triad."""

import asyncio
import json
import signal
import time

import pytest

from palclient import AsyncClient, Client, Holder, SeatsTaken
from tests.support.etcd.signed_triad import PUBLISHER_KEY
from tests.support.etcd.triad import TRIAD_TIMEOUT_S
from tests.support.processes.children import wait_until
from tests.support.systems import needs_linux

pytestmark = needs_linux("SIGSTOP")

TIMEOUT_S = 30


def test_missing_edition_leaves_time_for_next_while_standby_is_silent(signed_triad):
    signed_triad.start()
    master = signed_triad.wait_until_serving()
    standby = next(node for node in signed_triad.nodes if node is not master)
    servers = ",".join(f"{node.port}@{node.host}" for node in signed_triad.nodes)
    standby.process.send_signal(signal.SIGSTOP)
    try:
        with Client(servers, publisher_keys=[PUBLISHER_KEY.public], timeout=TIMEOUT_S) as client:
            started_at = time.monotonic()
            lease = client.checkout(["PRO", "F"], count=5)
            assert lease.feature == "F"
            with pytest.raises(SeatsTaken):
                client.checkout(["F", "LITE"])
            assert time.monotonic() - started_at < TIMEOUT_S
    finally:
        standby.process.send_signal(signal.SIGCONT)


def test_waiters_keep_their_order_and_add_no_shortage_in_failover(triad):
    triad.write_license(PRO="permanent 1", STD="permanent 1", CAM="permanent 2")
    for node in triad.nodes:
        node.license_file.with_name(f"{triad.vendor}.opt").write_text("MAX 0 CAM USER cap\n")
    master = triad.start()
    held = {feature: triad.checkout(feature=feature).body["id"] for feature in ("PRO", "STD")}

    def get_queues():
        return [triad.pool(feature)["queued"] for feature in ("PRO", "STD", "CAM")]

    async def wait_for_queues(*lengths):
        expected = list(lengths)
        await asyncio.to_thread(
            wait_until, lambda: get_queues() == expected, f"queues {lengths}", TRIAD_TIMEOUT_S
        )

    async def run_users():
        async with AsyncClient(triad.servername, timeout=TRIAD_TIMEOUT_S) as client:

            async def join(user, features, *lengths):
                user_client = client.with_options(holder=Holder(user=user, host="pc"))
                task = asyncio.create_task(user_client.checkout(features, wait=None))
                await wait_for_queues(*lengths)
                return task

            ann = await join("ann", ["PRO", "STD"], 1, 1, 0)
            bob = await join("bob", "STD", 1, 2, 0)
            cat = await join("cat", ["PRO", "STD"], 2, 3, 0)
            cap = await join("cap", "CAM", 2, 3, 1)
            assert master.run_command("report").returncode == 0  # This writes its history.
            master.kill()
            await asyncio.to_thread(triad.checkin, held["STD"])
            lease = await ann
            assert (lease.feature, get_queues()) == ("STD", [1, 2, 1])
            cat.cancel()
            cap.cancel()
            await wait_for_queues(0, 1, 0)
            await lease.checkin()
            assert (await bob).feature == "STD"

    asyncio.run(run_users())
    report = json.loads(triad.start(master).run_command("report", "--json").stdout)
    figures = {
        (row["feature"], row["user"]): (row["found_full"], row["no_seat"])
        for row in report["users"]
        if row["found_full"] or row["no_seat"]
    }
    assert figures == {
        ("PRO", "ann"): (1, 0),
        ("PRO", "cat"): (1, 0),
        ("STD", "ann"): (1, 0),
        ("STD", "bob"): (1, 0),
        ("STD", "cat"): (1, 1),
    }
    wait_hours = {row["feature"]: row["wait_hours"] for row in report["features"]}
    assert wait_hours["CAM"] == 0
    # A wait counts under Pro only until it has also joined the queue of Standard.
    assert wait_hours["PRO"] < wait_hours["STD"] / 2

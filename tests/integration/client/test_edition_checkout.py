"""Editions with asyncio and the fake triad. The simulations cover the rules."""

import asyncio

import pytest

from fakeserver import FakeTriad
from palclient import AsyncClient, SeatsTaken, Waiting
from tests.support.processes.children import WAIT_TIMEOUT_S

pytestmark = [pytest.mark.real, pytest.mark.long(each_python=True)]


def test_fake_triad_reports_one_denial_and_canceled_wait_holds_nothing():
    async def run(client):
        leases = [await client.checkout(("PRO", "STD")) for _ in range(2)]
        assert [lease.feature for lease in leases] == ["PRO", "STD"]
        with pytest.raises(SeatsTaken):
            await client.checkout(["PRO", "STD"])

        queued = asyncio.Event()

        def on_event(event):
            if isinstance(event, Waiting):
                queued.set()

        waiting = asyncio.ensure_future(
            client.checkout(["PRO", "STD"], wait=None, on_event=on_event)
        )
        await asyncio.wait_for(queued.wait(), WAIT_TIMEOUT_S)
        waiting.cancel()
        for lease in leases:
            await lease.checkin()

    async def main(triad):
        async with AsyncClient(triad.servername) as client:
            await run(client)

    with FakeTriad(features={"PRO": 1, "STD": 1}, ttl_s=60, heartbeat_s=0.5) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        asyncio.run(main(triad))
        pools = triad.usage()["features"]
        assert [(pool["in_use"], pool["queued"]) for pool in pools] == [(0, 0), (0, 0)]
        report = [entry for node in triad.nodes for entry in node.report()]
    assert [entry["feature"] for entry in report if entry["event"] == "DENIED"] == ["STD"]

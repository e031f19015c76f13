"""A triad elects no master while one of its machines serves the same seats as a single server."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from palserver.config.changes.comparison import ConfigSummary
from palserver.config.split_brain.startup_gate import RESTART_GRACE_S
from palserver.model.requests import Checkout, ClientCall
from palserver.process import load_server_files
from tests.simulation.etcd_triad.history import prepared
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.simulation.etcd_triad.servers import VirtualServer
from tests.simulation.etcd_triad.stepping import run_until, serving, states, status, wait, warnings
from tests.simulation.fake_triad.history import FEATURE

WAITS = "The triad is suspended"
NOT_SERVING = "is running with a different license and is not serving"


def start_with_license_for_one(history, server):
    """With the state folder of a triad, it then holds back."""
    if server.node:
        server.crash()
    own = history.license().splitlines(keepends=True)[history.nodes.index(server)]
    server.install(own + history.license(servers=0))
    server.start()


def run_alone(history, server):
    """Start it with a license for one. It asks no former servers, as with an empty state folder."""
    start_with_license_for_one(history, server)
    server.loop.enter(lambda: server.node.set_suspension(""))
    run_until(history.world, server.node.became_master.is_set)


def split(history, number):
    """Kill all three, and start one alone. Returns it and its partners."""
    lone = history.nodes[number]
    for server in history.nodes:
        server.crash()
    run_alone(history, lone)
    return lone, [each for each in history.nodes if each is not lone]


def judge(history, server):
    """Return what ``check`` and ``reread`` find for the license on the disk of a running server."""
    files = load_server_files(server.node.files.settings)
    plan = SimpleNamespace(after_reread=files, live_changes={})
    judging = server.loop.start(server.admin._assess_reread(plan, ConfigSummary.from_files(files)))
    run_until(history.world, judging.done)
    return judging.result()


def has_served(servers):
    return any(each.node.became_master.is_set() for each in servers)


@pytest.mark.parametrize("number", [1, *(pytest.param(n, marks=pytest.mark.long) for n in (0, 2))])
def test_partners_that_come_back_wait_and_then_count_its_loan(number):
    with serving() as history:
        lone, partners = split(history, number)
        ann = {"user": "ann", "host": "pc"}
        loan = Checkout(id="loan", feature=FEATURE, version="1.0", count=1, holder=ann, for_s=9000)
        lone.loop.enter(lambda: lone.node.handle_call(ClientCall(request=loan)))
        for server in partners:
            server.start()
        wait(history, 2 * RESTART_GRACE_S)
        assert not has_served(partners)
        for server in partners:
            assert [WAITS in each for each in warnings(server)] == [True]
            assert WAITS in server.inspect(server.node._master_hint).cause
            assert status(server)["gives_way_to"] == [lone.node.name]
        lone.crash()
        lone.install(partners[0].license)
        lone.start()
        wait(history, RESTART_GRACE_S)
        [master] = [each for each in history.nodes if each.may_serve]
        assert master.inspect(lambda: master.node.seats_in_use(FEATURE)) == 1
        assert "gives_way_to" not in status(master)


def test_they_wait_through_its_restart_and_go_beyond_its_term_when_it_has_stopped():
    with serving() as history:
        lone, partners = split(history, 1)
        for server in partners:
            server.start()
        for _ in range(2):
            wait(history, 3)
            lone.crash()
            wait(history, RESTART_GRACE_S - 2)
            run_alone(history, lone)
        wait(history, 3)
        assert not has_served(partners)
        term = lone.inspect(lone.node.common_response_fields)["term"]
        lone.crash()
        wait(history, RESTART_GRACE_S + 3)
        assert states(history) == ["master", "standby"]
        assert [each.inspect(each.node.common_response_fields)["term"] for each in partners] == [
            term + 1
        ] * 2


def test_they_go_beyond_its_term_also_after_their_own_restart():
    with serving() as history:
        lone, partners = split(history, 1)
        run_alone(history, lone)
        for server in partners:
            server.start()
            server.loop.start(server.admin.previous_servers.watch())
        wait(history, 4)
        term = lone.inspect(lone.node.common_response_fields)["term"]
        for server in history.nodes:
            server.crash()
        for server in partners:
            server.start()
        wait(history, 8)
        assert states(history) == ["master", "standby"]
        assert all(
            each.inspect(each.node.common_response_fields)["term"] > term for each in partners
        )


def test_a_master_that_has_only_lacked_its_quorum_asks_before_it_goes_on(monkeypatch):
    """It still has the master key, and the answer is slow."""
    look_at = VirtualServer._look_at

    async def slowly(*arguments):
        await asyncio.sleep(2)
        return await look_at(*arguments)

    monkeypatch.setattr(VirtualServer, "_look_at", slowly)
    with serving() as history:
        master, lone, third = history.nodes
        lone.stop()
        third.stop()
        wait(history, 15)
        term = master.inspect(master.node.common_response_fields)["term"]
        run_alone(history, lone)
        third.start()
        wait(history, 8)
        assert master.inspect(master.node.common_response_fields)["term"] == term
        assert [status(each)["state"] for each in (master, third)] == ["electing"] * 2


def test_a_master_that_serves_goes_on_and_warns():
    """Only while it holds back does it name the other's cluster id, so that clients go there."""
    with serving() as history:
        master, lone, third = history.nodes

        def count_clusters():
            return len(
                {
                    each.inspect(each.node.common_response_fields)["cluster"]
                    for each in history.nodes
                }
            )

        lone.lose_disk()
        run_alone(history, lone)
        wait(history, 15)
        assert count_clusters() == 2
        assert states(history) == ["master", "master", "standby"]
        assert ["so seats are granted twice" in each for each in warnings(master)] == [True]
        assert judge(history, third).blocked_reason == ""
        assert "gives_way_to" not in status(master)
        third.stop()
        wait(history, 1)
        third.start()
        wait(history, 3)
        assert states(history) == ["electing", "master", "electing"]
        assert count_clusters() == 1


def test_a_failover_does_not_wait_for_the_answer_of_the_lost_master():
    with serving() as history:
        primary, secondary, _ = history.nodes
        secondary.node.store.prober._fetch_status = lambda *_: asyncio.sleep(60)
        primary.stop()
        wait(history, 1)
        assert secondary.may_serve


def test_a_server_that_holds_back_is_not_called_down():
    with serving() as history:
        primary, secondary, held = history.nodes
        start_with_license_for_one(history, held)
        wait(history, 15)
        for server in primary, secondary:
            [warning] = warnings(server)
            assert warning.startswith(f"{held.node.name} {NOT_SERVING}")
        primary.stop()
        wait(history, 1)
        noted = []
        primary.start()
        for server in primary, secondary:
            server.node.events.record = noted.extend
        wait(history, 15)
        [detail] = [each.detail for each in noted]
        assert detail.endswith(f"{held.node.name} {NOT_SERVING}.")
        held.crash()
        wait(history, 5)
        assert ["is down" in each for each in warnings(primary)] == [True]


def test_partners_that_come_back_never_call_the_lone_server_down():
    with serving() as history:
        lone, partners = split(history, 1)
        wait(history, 15)
        said = set()
        for server in partners:
            server.start()
            store = server.node.store
            store.on_read = lambda store=store: said.update(e.text for e in store.view().alerts)
        wait(history, 5)
        assert [WAITS in each for each in said if each.startswith(lone.node.name)] == [True]


def test_check_says_why_a_waiting_partner_would_not_serve(monkeypatch):
    """Unless its new license replaces the lone server, which is then asked as a former server."""
    monkeypatch.setattr(
        "palserver.config.split_brain.status_probe.probe_servers", AsyncMock(return_value=[])
    )
    with serving() as history:
        lone, partners = split(history, 1)
        for server in partners:
            server.start()
        wait(history, 5)
        assert [WAITS in judge(history, each).blocked_reason for each in partners] == [True, True]
        partners[0].install(partners[0].license.replace(str(lone.port), "27009"))
        assert judge(history, partners[0]).blocked_reason == ""


def test_check_only_warns_while_a_new_triad_waits_for_the_old_server():
    """That is a usual step of growing from one server to three."""
    with prepared(1, PROFILES["one fault"]) as history:
        _, partners = split(history, 0)
        for server in partners:
            server.install(history.license())
            server.start()
        wait(history, 8)
        judged = judge(history, partners[0])
        assert judged.blocked_reason == ""
        assert ["The new triad is waiting" in each for each in judged.warnings] == [True]

"""A triad elects no master while one of its machines serves the same seats as a single server."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from palserver.config.changes.comparison import ConfigSummary
from palserver.config.split_brain.startup_gate import RESTART_GRACE_S
from palserver.model.requests import Checkout, ClientCall
from palserver.process import load_server_files
from tests.simulation.engine.history import FEATURE
from tests.simulation.etcd_triad.history import create_history
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.simulation.etcd_triad.servers import SimulatedTriadServer
from tests.simulation.etcd_triad.triad_control import (
    advance,
    get_status,
    get_term,
    get_warnings,
    run_until,
    running_triad,
    server_states,
)

SUSPENDED_WARNING = "The triad is suspended"
NOT_SERVING_WARNING = "is running with a different license and is not serving"


def start_with_single_server_license(history, server):
    """Restart a server with only its own SERVER line. A former triad member starts suspended."""
    if server.node:
        server.crash()
    server_line = history.build_license().splitlines(keepends=True)[history.nodes.index(server)]
    server.install_license(server_line + history.build_license(servers=0))
    server.start()


def start_standalone(history, server):
    """Make a server serve alone, skipping the split-brain check as if its state were empty."""
    start_with_single_server_license(history, server)
    server.loop.run_callback(lambda: server.node.set_suspension(""))
    run_until(history.world, server.node.became_master.is_set)


def split_off_standalone(history, index):
    """Kill all three servers, and restart one standalone. Return it and its stopped peers."""
    standalone = history.nodes[index]
    for server in history.nodes:
        server.crash()
    start_standalone(history, standalone)
    return standalone, [server for server in history.nodes if server is not standalone]


def assess_reread(history, server):
    """Return how ``check`` and ``reread`` assess the license file of a running server."""
    files = load_server_files(server.node.files.settings)
    plan = SimpleNamespace(after_reread=files, live_changes={})
    task = server.loop.start(server.admin._assess_reread(plan, ConfigSummary.from_files(files)))
    run_until(history.world, task.done)
    return task.result()


def any_became_master(servers):
    return any(server.node.became_master.is_set() for server in servers)


@pytest.mark.parametrize("index", [1, *(pytest.param(n, marks=pytest.mark.long) for n in (0, 2))])
def test_triad_waits_for_standalone_member_and_keeps_its_borrowed_seat(index):
    """One member serves alone and lends a seat. The other two must not elect a second master.

    Once it rejoins, the triad must count the borrowed seat.
    """
    with running_triad() as history:
        standalone, peers = split_off_standalone(history, index)
        holder = {"user": "ann", "host": "pc"}
        borrow_request = Checkout(
            id="loan", feature=FEATURE, version="1.0", count=1, holder=holder, for_s=9000
        )
        standalone.loop.run_callback(
            lambda: standalone.node.handle_call(ClientCall(request=borrow_request))
        )

        for server in peers:
            server.start()
        advance(history, 2 * RESTART_GRACE_S)
        assert not any_became_master(peers)

        # Both peers explain the suspension to administrators and clients, and name the member.
        for server in peers:
            assert [SUSPENDED_WARNING in warning for warning in get_warnings(server)] == [True]
            assert SUSPENDED_WARNING in server.inspect(server.node._master_hint).cause
            assert get_status(server)["gives_way_to"] == [standalone.node.name]

        # The standalone server rejoins the triad.
        standalone.crash()
        standalone.install_license(peers[0].license)
        standalone.start()
        advance(history, RESTART_GRACE_S)
        [master] = [server for server in history.nodes if server.may_serve]
        assert master.inspect(lambda: master.node.seats_in_use(FEATURE)) == 1
        assert "gives_way_to" not in get_status(master)


@pytest.mark.long(each_python=True)
def test_triad_resumes_in_higher_term_once_standalone_member_stays_down():
    with running_triad() as history:
        standalone, peers = split_off_standalone(history, index=1)
        for server in peers:
            server.start()
        # Outages shorter than the grace period count as restarts, so the peers keep waiting.
        for _ in range(2):
            advance(history, 3)
            standalone.crash()
            advance(history, RESTART_GRACE_S - 2)
            start_standalone(history, standalone)
        advance(history, 3)
        assert not any_became_master(peers)
        term = get_term(standalone)
        standalone.crash()
        advance(history, RESTART_GRACE_S + 3)
        assert server_states(history) == ["master", "standby"]
        assert [get_term(peer) for peer in peers] == [term + 1] * 2


@pytest.mark.long(each_python=True)
def test_triad_remembers_term_of_standalone_member_across_restart():
    """Clients reject lower terms, so the triad must continue above the standalone server's."""
    with running_triad() as history:
        standalone, peers = split_off_standalone(history, index=1)
        start_standalone(history, standalone)
        for server in peers:
            server.start()
            # This task stores the standalone server's term. The simulation does not start it.
            server.loop.start(server.admin.previous_servers.watch())
        advance(history, 4)
        term = get_term(standalone)
        # Restart the peers without the standalone server, so that they rely on the stored term.
        for server in history.nodes:
            server.crash()
        for server in peers:
            server.start()
        advance(history, 8)
        assert server_states(history) == ["master", "standby"]
        assert all(get_term(peer) > term for peer in peers)


@pytest.mark.long(each_python=True)
def test_master_regaining_quorum_probes_for_standalone_member_first(monkeypatch):
    """A master regains its quorum while another member serves alone. It must not serve as well.

    It still holds the master key, but must wait for its probe of that member, which takes 2 s here.
    """
    probe_peer = SimulatedTriadServer._probe_peer

    async def probe_slowly(*arguments):
        await asyncio.sleep(2)
        return await probe_peer(*arguments)

    monkeypatch.setattr(SimulatedTriadServer, "_probe_peer", probe_slowly)
    with running_triad() as history:
        master, standalone, tertiary = history.nodes
        # Stop both peers, so that the master loses its quorum.
        standalone.stop()
        tertiary.stop()
        advance(history, 15)
        term = get_term(master)
        start_standalone(history, standalone)
        tertiary.start()
        advance(history, 8)
        assert get_term(master) == term
        assert [get_status(server)["state"] for server in (master, tertiary)] == ["electing"] * 2


@pytest.mark.long(each_python=True)
def test_standalone_member_suspends_serving_triad_only_at_next_election():
    """A member is wiped and restarted as a single server. The current master only warns.

    Once suspended, the triad reports the standalone server's cluster ID, so that clients go there.
    """
    with running_triad() as history:
        master, standalone, tertiary = history.nodes

        def count_clusters():
            fields = [
                server.inspect(server.node.common_response_fields) for server in history.nodes
            ]
            return len({response["cluster"] for response in fields})

        standalone.lose_disk()
        start_standalone(history, standalone)
        advance(history, 15)
        assert count_clusters() == 2
        assert server_states(history) == ["master", "master", "standby"]
        assert ["so seats are granted twice" in warning for warning in get_warnings(master)] == [
            True
        ]
        # The triad still accepts a license reread, and does not report a suspension.
        assert assess_reread(history, tertiary).blocked_reason == ""
        assert "gives_way_to" not in get_status(master)

        # Restarting the tertiary breaks the quorum, and forces an election.
        tertiary.stop()
        advance(history, 1)
        tertiary.start()
        advance(history, 3)
        assert server_states(history) == ["electing", "master", "electing"]
        assert count_clusters() == 1


def test_failover_does_not_wait_for_probe_of_stopped_master():
    with running_triad() as history:
        primary, secondary, _ = history.nodes
        # Make the secondary's status probes hang.
        secondary.node.store.prober._fetch_status = lambda *_: asyncio.sleep(60)
        primary.stop()
        advance(history, 1)
        assert secondary.may_serve


@pytest.mark.long(each_python=True)
def test_suspended_member_is_reported_as_not_serving_instead_of_down():
    """A member that restarts with a single-server license suspends itself, to avoid split-brain.

    Its peers must report that cause, and call it down only once its process has exited.
    """
    with running_triad() as history:
        primary, secondary, suspended = history.nodes
        start_with_single_server_license(history, suspended)
        advance(history, 15)
        for server in primary, secondary:
            [warning] = get_warnings(server)
            assert warning.startswith(f"{suspended.node.name} {NOT_SERVING_WARNING}")

        # The event that is logged after a restart gives the same reason.
        primary.stop()
        advance(history, 1)
        events = []
        primary.start()
        for server in primary, secondary:
            server.node.events.record = events.extend
        advance(history, 15)
        [detail] = [event.detail for event in events]
        assert detail.endswith(f"{suspended.node.name} {NOT_SERVING_WARNING}.")

        suspended.crash()
        advance(history, 5)
        assert ["is down" in warning for warning in get_warnings(primary)] == [True]


def test_restarted_peers_never_report_standalone_member_as_down():
    """A member that serves alone is missing from etcd, which must not be mistaken for a crash."""
    with running_triad() as history:
        standalone, peers = split_off_standalone(history, index=1)
        advance(history, 15)

        # Collect the alerts after every read of etcd, to catch even a brief false one.
        alert_texts = set()
        for server in peers:
            server.start()
            store = server.node.store
            store.on_read = lambda store=store: alert_texts.update(
                alert.text for alert in store.view().alerts
            )
        advance(history, 5)

        # The only alert about that member says that it suspends the triad.
        assert [
            SUSPENDED_WARNING in text
            for text in alert_texts
            if text.startswith(standalone.node.name)
        ] == [True]


@pytest.mark.long(each_python=True)
def test_check_reports_suspension_unless_license_drops_standalone_member(monkeypatch):
    """``palserver check`` reports a blocking problem while a member serves alone.

    A license that replaces the member resolves it. The member is then probed as a previous server,
    which is stubbed here to find nothing.
    """
    monkeypatch.setattr(
        "palserver.config.split_brain.status_probe.probe_servers", AsyncMock(return_value=[])
    )
    with running_triad() as history:
        standalone, peers = split_off_standalone(history, index=1)
        for server in peers:
            server.start()
        advance(history, 5)
        assert [
            SUSPENDED_WARNING in assess_reread(history, peer).blocked_reason for peer in peers
        ] == [True, True]

        # Changing the port makes the member's SERVER line name another server.
        peers[0].install_license(peers[0].license.replace(str(standalone.port), "27009"))
        assert assess_reread(history, peers[0]).blocked_reason == ""


def test_check_only_warns_while_new_triad_waits_for_single_server():
    """Growing from one server to three, the new members wait for the first, which still serves.

    That is a normal step, so ``palserver check`` must warn instead of reporting a blocking problem.
    """
    with create_history(seed=1, profile=PROFILES["one fault"]) as history:
        _, peers = split_off_standalone(history, index=0)
        for server in peers:
            server.install_license(history.build_license())
            server.start()
        advance(history, 8)
        assessment = assess_reread(history, peers[0])
        assert assessment.blocked_reason == ""
        assert ["The new triad is waiting" in warning for warning in assessment.warnings] == [True]

"""When a server reports that it is ready for a failover, and whose clock expires a license."""

import pytest

from palserver.model.requests import Checkout, ClientCall
from palserver.triad.election import readiness
from palserver.triad.health_exchange import read_peer_health
from tests.simulation.engine.history import FEATURE
from tests.simulation.etcd_triad.etcd_cluster import MEMBERS
from tests.simulation.etcd_triad.triad_control import (
    HEALTHY_STATES,
    advance,
    get_status,
    get_warnings,
    run_until,
    running_triad,
    server_states,
    start_server,
)

YEAR_S = 365 * 86_400


@pytest.mark.parametrize("index", [0, 1, 2], ids=["master", "secondary", "tertiary"])
def test_stopped_etcd_member_causes_warning_and_ends_standby_state(index):
    """A server that is not ready for a failover reports "starting" instead of "standby"."""
    with running_triad() as history:
        server = history.nodes[index]
        history.etcd.stop(MEMBERS[index])
        # A brief outage causes no warning.
        advance(history, 1.5)
        assert readiness.MEMBER_NOT_VOTING_WARNING not in get_warnings(server)

        advance(history, 6)
        # A standby is not ready if its own etcd member is down. If the master's (index 0) is down,
        # neither standby is ready, because stopping either machine would break etcd's quorum.
        expected = [
            "master",
            *("starting" if index in {0, standby} else "standby" for standby in (1, 2)),
        ]
        assert server_states(history) == expected
        assert get_status(server)["master"] == "primary"
        assert get_status(server)["quorum"] is True
        # Only the server on the affected machine warns.
        assert [
            server
            for server in history.nodes
            if readiness.MEMBER_NOT_VOTING_WARNING in get_warnings(server)
        ] == [server]

        history.etcd.heal(MEMBERS[index])
        run_until(history.world, lambda: server_states(history) == HEALTHY_STATES)
        advance(history, 1)
        assert readiness.MEMBER_NOT_VOTING_WARNING not in get_warnings(server)


@pytest.mark.long(each_python=True)
def test_quorum_loss_is_not_reported_as_local_member_failure():
    """Each machine runs an etcd member. No server may blame its own for a cluster-wide outage."""
    with running_triad() as history:
        # Only the secondary's member keeps running.
        history.etcd.stop(MEMBERS[0])
        history.etcd.stop(MEMBERS[2])
        advance(history, 12)
        secondary = history.nodes[1]
        assert "etcd has no quorum" in get_warnings(secondary)[0]
        assert readiness.MEMBER_NOT_VOTING_WARNING not in get_warnings(secondary)

        # The quorum returns. The tertiary's member is still down, but the outage must not count
        # toward the delay before that warning.
        history.etcd.heal(MEMBERS[0])
        run_until(history.world, lambda: server_states(history)[2] == "starting")
        assert readiness.MEMBER_NOT_VOTING_WARNING not in get_warnings(history.nodes[2])


@pytest.mark.long(each_python=True)
def test_primary_fails_back_only_when_its_etcd_member_votes():
    """The preferred master must not take its role back while its machine's etcd member is down."""
    with running_triad(primary_is_master=True) as history:
        primary = history.nodes[0]
        primary.crash()
        history.etcd.stop(MEMBERS[0])
        run_until(history.world, lambda: server_states(history) == ["master", "standby"])

        start_server(primary)
        advance(history, 5)
        # "starting" means that the primary runs, but is not ready for a failover.
        assert server_states(history) == ["starting", "master", "standby"]

        history.etcd.heal(MEMBERS[0])
        run_until(history.world, lambda: server_states(history) == HEALTHY_STATES)


def test_only_secondary_needs_seat_table_to_be_standby():
    """The tertiary never becomes master, so it is ready even without watching the table."""
    with running_triad() as history:
        for server in history.nodes[1:]:
            server.crash()
            start_server(server)
            server.node.store.table_watch.ensure_running = lambda: None
        advance(history, 3)
        assert server_states(history) == ["master", "starting", "standby"]


def test_lagging_secondary_is_not_standby_until_it_catches_up():
    """A server whose seat table is outdated reports "starting", as it cannot take over yet."""
    with running_triad() as history:
        primary, secondary, _ = history.nodes
        store = secondary.node.store

        # Stop the secondary's replication, so that it misses a checkout.
        ensure_running = store.table_watch.ensure_running
        store.table_watch.ensure_running = lambda: None
        secondary.loop.start(store.table_watch.stop())
        advance(history, 0.1)
        assert checkout_status(history, primary) == 201

        # A brief lag is tolerated.
        advance(history, 2)
        assert server_states(history) == HEALTHY_STATES

        advance(history, 3)
        assert server_states(history)[1] == "starting"
        assert get_warnings(secondary) == [readiness.REPLICA_LAG_WARNING]

        # Let replication resume.
        store.table_watch.ensure_running = ensure_running
        run_until(history.world, lambda: server_states(history) == HEALTHY_STATES)


def test_secondary_is_not_standby_if_its_license_omits_tertiary():
    """Such a secondary could not form a quorum with the tertiary, so it reports "starting"."""
    with running_triad() as history:
        _, secondary, tertiary = history.nodes
        secondary.crash()
        # Changing the port makes the tertiary's SERVER line name another server.
        secondary.install_license(secondary.license.replace(str(tertiary.port), "27009"))
        start_server(secondary)
        # Disable the secondary's status probes of its peers.
        secondary.node.store.prober.server_lines = {}
        advance(history, 3)

        assert server_states(history) == ["master", "starting", "standby"]
        assert not secondary.inspect(secondary.node.store.view).is_ready
        assert readiness.LICENSE_MISMATCH_WARNING in get_warnings(secondary)


def test_secondary_is_not_ready_when_etcd_is_full():
    with running_triad() as history:
        store = history.nodes[1].node.store
        store.etcd_health.is_full = True
        assert not history.nodes[1].inspect(store._build_view).is_ready


def test_suspended_secondary_is_not_standby():
    with running_triad() as history:
        history.nodes[1].node.suspension_reason = "Another server serves these seats."
        assert server_states(history) == ["master", "starting", "standby"]


def test_peer_health_is_starting_until_peer_publishes_it():
    """The triad has only just formed, so the standbys have not published their health yet."""
    with running_triad() as history:
        primary = history.nodes[0]
        peer_health = primary.inspect(lambda: read_peer_health(primary.node.store))
        assert [peer.health for peer in peer_health.values()] == ["starting"] * 2


def checkout_status(history, server):
    """Send a checkout to a server, and return the HTTP status of its response."""
    holder = {"user": "ann", "host": "pc7"}
    request = Checkout(
        id=f"{history.world.now}", feature=FEATURE, version="0", count=1, holder=holder
    )
    futures = []
    server.loop.run_callback(
        lambda: futures.append(server.node.handle_call(ClientCall(request=request)))
    )
    run_until(history.world, lambda: futures and futures[0].done())
    return futures[0].result().status


@pytest.mark.parametrize(
    "years_ahead, is_served",
    [
        ((20, 0, 0), True),
        ((0, 20, 20), False),
        ((0, 20, 0), True),
        ((20, 20, 0), False),
        ((20, 0, 1), False),
        ((0, 20, 21), True),
    ],
)
def test_license_expiry_follows_majority_clock(years_ahead, is_served):
    """``years_ahead`` is the error of each server's clock, starting with the master's.

    A clock 20 years ahead is past the expiry date. If no two agree, the master uses its own.
    """
    with running_triad(expiry_date="31-dec-2035") as history:
        for server, years in zip(history.nodes, years_ahead, strict=True):
            server.skew_s = years * YEAR_S
        advance(history, 4)

        master = history.nodes[0]
        assert (checkout_status(history, master) == 201) is is_served
        assert master.inspect(master.node.health) == ("master" if is_served else "unlicensed")
        assert any("expired" in warning for warning in get_warnings(master)) is not is_served

        # A master that uses its peers' time instead of its own says so in a warning.
        is_outvoted = years_ahead[0] != years_ahead[1] == years_ahead[2]
        assert (
            any("according to that time" in warning for warning in get_warnings(master))
            is is_outvoted
        )


def test_crashed_masters_clock_still_outvotes_wrong_clock_of_successor():
    """The new master's clock is past the license's expiry, but two known clocks say otherwise.

    It must grant (201), although one of those clocks belongs to a server that is now down.
    """
    with running_triad(expiry_date="31-dec-2035") as history:
        primary, secondary, _ = history.nodes
        secondary.skew_s = 20 * YEAR_S
        advance(history, 2)
        primary.crash()
        run_until(history.world, lambda: secondary.may_serve)
        assert checkout_status(history, secondary) == 201


def test_cluster_change_compares_clocks_immediately():
    """A new master must notice that its clock is wrong before it serves parked requests."""
    with running_triad() as history:
        secondary = history.nodes[1]
        advance(history, 1)
        secondary.skew_s = 20 * YEAR_S
        secondary.inspect(secondary.node.on_cluster_change)
        assert {*secondary.node.clock_monitor.peers} == {
            peer.node.name for peer in history.nodes[::2]
        }
        assert secondary.node.clock_monitor.find_overruling_clock(
            secondary.node.clock_monitor.local.wall_s
        )


def test_master_restarted_with_clock_past_expiry_still_grants():
    """The two standbys' clocks must overrule the master's, which is 20 years ahead."""
    with running_triad(expiry_date="31-dec-2035", primary_is_master=True) as history:
        primary = history.nodes[0]
        primary.crash()
        primary.skew_s = 20 * YEAR_S
        start_server(primary)
        run_until(history.world, lambda: primary.may_serve)
        assert checkout_status(history, primary) == 201

"""A master that clients cannot reach steps aside, and harmless situations leave it alone.

These tests run the real servers and client flows on a virtual clock, with the default TTL. The
clients do not ask for a relay.
"""

from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from itertools import cycle

import pytest

from palserver.triad.election.handover import QUIET_PERIOD_S
from tests.simulation.engine.history import FEATURE
from tests.simulation.etcd_triad import triad_control
from tests.simulation.etcd_triad.firewalled_triad import DEFAULT_TIMEOUT_S, firewalled_triad

pytestmark = pytest.mark.long


class LoadBalancer:
    """One address that forwards each request to the server that ``choose_server`` returns."""

    name = "balancer"
    accepts_connections = True

    def __init__(self, choose_server):
        self._choose_server = choose_server
        self._servers_by_request = {}

    def receive_request(self, key, request, reply):
        """Forward a request."""
        server = self._choose_server()
        self._servers_by_request[key] = server
        server.receive_request(key, request, reply)

    def on_disconnect(self, key):
        """Close the forwarded connection."""
        if server := self._servers_by_request.get(key):
            server.on_disconnect(key)


class BackloggedServer:
    """A server as seen by a client whose connection it does not accept until ``accept_at``."""

    accepts_connections = True

    def __init__(self, server, accept_at):
        self.name = server.name
        self.on_disconnect = server.on_disconnect
        self._server = server
        self._accept_at = accept_at

    def receive_request(self, key, request, reply):
        """Deliver a request once the connection is accepted."""
        world = self._server.world
        world.at(
            max(world.now, self._accept_at),
            partial(self._server.receive_request, key, request, reply),
        )


@pytest.fixture
def make_triad():
    """A factory for running triads whose servers can be blocked for individual clients."""
    with ExitStack() as stack:

        def start_triad(*, primary_is_master):
            return stack.enter_context(firewalled_triad(primary_is_master=primary_is_master))

        yield start_triad


@pytest.fixture
def triad(make_triad):
    return make_triad(primary_is_master=True)


# --- real faults ---


def test_checkout_succeeds_within_default_timeout_when_master_is_blocked(triad):
    """A firewall blocks all clients from the master, which must hand over to the secondary."""
    holder = triad.add_client()
    newcomer = triad.add_client()
    assert triad.checkout(holder)

    triad.block(triad.primary, holder, newcomer)
    assert triad.checkout(newcomer)

    # Wait longer than the 120-second TTL. The existing lease must survive the handover.
    triad.advance(130)
    assert triad.new_masters == ["secondary"]
    assert holder.valid_seats() == 1
    assert triad.lost_leases == []


def test_blocked_renewal_causes_handover(triad):
    holder = triad.add_client()
    assert triad.checkout(holder)
    triad.block(triad.primary, holder)
    triad.advance(53)  # The renewal is due after up to 40 s, and is stranded 10 s later.
    assert triad.new_masters == ["secondary"]
    assert triad.lost_leases == []


def test_all_servers_warn_about_master_that_stepped_aside(triad):
    triad.force_handover_from(triad.primary)
    triad.advance(1)
    assert triad.states() == ["starting", "master", "standby"]
    for server in triad.history.nodes:
        (warning,) = [
            text for text in triad_control.get_warnings(server) if "stepped aside" in text
        ]
        assert warning.startswith(triad.primary.node.name)


def test_primary_fails_back_after_one_minute_if_client_reached_it(triad):
    triad.force_handover_from(triad.primary)
    assert triad.checkout(triad.add_client())
    triad.advance(55)
    assert triad.new_masters == ["secondary"]
    triad.advance(10)
    assert triad.new_masters == ["secondary", "primary"]
    assert triad.states() == ["master", "standby", "standby"]


def test_primary_reports_standby_while_its_failback_is_delayed(triad):
    for _ in range(2):  # The second failback is delayed by four minutes.
        triad.force_handover_from(triad.primary)
        stepped_aside_s = triad.primary.wall_s()
        triad.advance(62)
        assert triad.states()[0] == "starting"
        assert triad.checkout(triad.add_client())
        triad.advance(3)
    assert triad.states() == ["standby", "master", "standby"]
    record = triad.primary.node.store.cluster.local
    assert not record.is_ready
    assert record.stepped_aside_term
    assert record.earliest_return_s == pytest.approx(stepped_aside_s + 240, abs=2)
    time = f"{datetime.fromtimestamp(record.earliest_return_s, UTC):%Y-%m-%d %H:%M:%S} UTC"
    assert time in " ".join(triad_control.get_warnings(triad.tertiary))


def test_old_master_becomes_standby_without_client_contact(make_triad):
    """Without PRIMARY_IS_MASTER there is no failback, so it need not prove that it is reachable."""
    triad = make_triad(primary_is_master=False)
    triad.force_handover_from(triad.primary)
    triad.advance(65)
    assert triad.states() == ["standby", "master", "standby"]
    assert triad.new_masters == ["secondary"]


def test_server_that_stepped_aside_takes_over_when_successor_crashes(triad):
    triad.force_handover_from(triad.primary)
    triad.secondary.crash()
    assert triad.checkout(triad.add_client())
    assert triad.new_masters == ["secondary", "primary"]


def test_master_resumes_if_successor_freezes_during_handover(triad):
    client = triad.add_client()
    triad.block(triad.primary, client)
    triad.launch_repeatedly(client)
    triad_control.run_until(triad.world, lambda: not triad.primary.may_serve)
    triad.secondary.pause()
    assert triad.checkout(triad.add_client())
    assert triad.new_masters == ["primary"]


def test_restarted_primary_with_blocked_port_steps_aside_again(triad):
    triad.force_handover_from(triad.primary)
    # Restart the primary with an empty disk, and wait until it is master again.
    triad.primary.lose_disk()
    triad_control.start_server(triad.primary)
    triad_control.run_until(triad.world, lambda: triad.primary.may_serve)
    triad.force_handover_from(triad.primary)
    assert triad.new_masters == ["secondary", "primary", "secondary"]


def test_master_role_moves_each_time_current_master_is_blocked(make_triad):
    triad = make_triad(primary_is_master=False)
    client = triad.add_client()
    for server in [triad.primary, triad.secondary] * 2:
        unblock = triad.block(server, client)
        assert triad.checkout(client)
        unblock()
    assert triad.new_masters == ["secondary", "primary"] * 2


# --- false alarms ---


def test_one_blocked_client_does_not_move_master_that_others_connect_to(triad):
    triad.launch_repeatedly(triad.add_client())
    misconfigured = triad.add_client()
    triad.block(triad.primary, misconfigured)
    assert not triad.checkout(misconfigured)
    assert triad.new_masters == []


def test_blocked_master_hands_over_again_right_after_failback(triad):
    triad.force_handover_from(triad.primary)
    client = triad.add_client()
    assert triad.checkout(client)
    triad.advance(65)  # The primary fails back after a minute.
    triad.block(triad.primary, client)
    assert triad.checkout(client)
    assert triad.new_masters == ["secondary", "primary", "secondary"]


@pytest.mark.parametrize("primary_is_master", [True, False])
def test_handover_that_strands_other_clients_is_undone_once(make_triad, primary_is_master):
    """Each client reaches only one of the two candidates, so the master role could flap forever.

    It must move to the secondary, return to the primary, and then stay there.
    """
    triad = make_triad(primary_is_master=primary_is_master)
    holder = triad.add_client()
    misconfigured = triad.add_client()
    unblock_secondary = triad.block(triad.secondary, holder)
    triad.block(triad.primary, misconfigured)
    assert triad.checkout(holder)

    triad.launch_repeatedly(misconfigured)
    triad.advance(130)
    assert triad.new_masters == ["secondary", "primary"]
    assert triad.lost_leases == []

    # Only the misconfigured client is ignored, so a real fault still moves the master.
    unblock_secondary()
    triad.block(triad.primary, holder)
    assert triad.checkout(holder)


def test_handovers_stop_after_four_in_quick_succession(triad):
    for server in [triad.primary, triad.secondary] * 2:
        triad.force_handover_from(server)
    client = triad.add_client()
    triad.block(triad.primary, client)
    assert not triad.checkout(client)
    assert triad.new_masters == ["secondary", "primary"] * 2


def test_lease_survives_blocked_master_after_repeated_handovers(triad):
    """Handovers are limited after four in a row, but that limit must not cost a running lease."""
    holder = triad.add_client()
    assert triad.checkout(holder)
    for server in [triad.primary, triad.secondary] * 2:
        triad.force_handover_from(server)
    triad.block(triad.primary, holder)
    # Wait for one TTL.
    triad.advance(120)
    assert triad.lost_leases == []


def test_lease_survives_handover_back_to_unreachable_primary(triad):
    holder = triad.add_client()
    triad.block(triad.primary, holder)
    # This checkout moves the master role to the secondary, and another client moves it back.
    assert triad.checkout(holder)
    triad.force_handover_from(triad.secondary)
    # Within one TTL, the holder's blocked renewals must move it to the secondary again.
    triad.advance(120)
    assert triad.new_masters == ["secondary", "primary", "secondary"]
    assert triad.lost_leases == []


def test_dropped_idle_connection_causes_no_election(triad):
    """One lost renewal, as when a firewall drops an idle connection, must not move the master."""
    holder = triad.add_client()
    assert triad.checkout(holder)
    triad.advance(30)
    unblock = triad.block(triad.primary, holder)
    # Wait until the client turns to the secondary with its renewal.
    triad_control.run_until(triad.world, lambda: triad.secondary.node._long_polls.requests)
    unblock()  # Only the first attempt is lost.
    triad.advance(15)
    assert triad.new_masters == []


def test_client_that_lists_only_a_standby_causes_no_election(triad):
    assert not triad.checkout(triad.add_client(servers=slice(1, 2)))
    assert triad.new_masters == []


def test_round_robin_load_balancer_causes_no_election(triad):
    client = triad.add_client_behind(LoadBalancer(cycle(triad.history.nodes).__next__))
    assert triad.checkout(client)
    triad.advance(QUIET_PERIOD_S)
    assert triad.checkout(client)  # The master's address now leads to the standbys first.
    assert triad.new_masters == []


def test_stale_load_balancer_after_failback_causes_no_election(triad):
    """The primary becomes master again, but a load balancer still forwards to the secondary.

    The failed checkout must not make the primary hand over as if it were unreachable.
    """
    triad.primary.stop()
    backend = triad.secondary
    client = triad.add_client_behind(LoadBalancer(lambda: backend))
    assert triad.checkout(client)

    triad_control.run_until(triad.world, lambda: triad.primary.node is None)
    triad_control.start_server(triad.primary)
    triad_control.run_until(triad.world, lambda: triad.primary.may_serve)
    assert not triad.checkout(client)

    backend = triad.primary
    assert triad.checkout(client)
    # The only elections were the failover and the failback.
    assert triad.new_masters == ["secondary", "primary"]


def test_connection_backlog_causes_no_election(triad):
    """A master that is slow to accept connections must not be mistaken for an unreachable one.

    This happens when thousands of TLS clients connect. Here, it accepts two clients per second.
    """
    clients = [triad.add_client() for _ in range(16)]
    for position, client in enumerate(clients):
        accept_at = triad.world.now + position / 2
        client.nodes = (BackloggedServer(triad.primary, accept_at), *client.nodes[1:])
        client.checkout(
            FEATURE, count=1, timeout_s=DEFAULT_TIMEOUT_S, wait_s=0.0, on_done=lambda *_: None
        )

    # The waiting clients turn to the secondary, which reports that they cannot reach the master.
    triad.advance(QUIET_PERIOD_S + 2)
    assert triad.secondary.node.store.handover.stranded_clients

    triad.advance(QUIET_PERIOD_S)
    assert triad.new_masters == []
    assert [client.valid_seats() for client in clients] == [1] * len(clients)


def test_master_that_stalls_briefly_causes_no_election(triad):
    client = triad.add_client()
    assert triad.checkout(client)
    triad.advance(QUIET_PERIOD_S)
    triad.primary.pause()
    triad.world.after(1.8, triad.primary.resume)
    assert triad.checkout(client)
    triad.advance(3)
    assert triad.new_masters == []


def test_no_election_when_clients_reach_neither_candidate(triad):
    client = triad.add_client()
    triad.block(triad.primary, client)
    triad.block(triad.secondary, client)
    assert not triad.checkout(client)
    assert triad.new_masters == []


def test_master_stays_when_standby_cannot_take_over(triad):
    triad.secondary.loop.run_callback(
        triad.secondary.node.set_suspension, "A previous server is running."
    )
    client = triad.add_client()
    triad.block(triad.primary, client)
    assert not triad.checkout(client)
    assert triad.states()[0] == "master"
    assert triad.new_masters == []


def test_one_failback_when_license_port_is_closed_between_servers(triad):
    """Servers that cannot probe each other's license port must not pass the master role around."""
    for server in triad.history.nodes:
        triad.block(server, *triad.history.nodes)
    triad.primary.crash()
    triad.advance(10)
    triad_control.start_server(triad.primary)
    triad.advance(20)
    assert triad.new_masters == ["secondary", "primary"]

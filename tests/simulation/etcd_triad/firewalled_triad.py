"""A simulated triad with the default TTL, and clients that a test can block."""

from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import patch

from palclient.events import Lost
from palclient.models import ServerName
from tests.simulation.engine.clients import SimulatedClient
from tests.simulation.engine.history import FEATURE
from tests.simulation.etcd_triad import triad_control
from tests.simulation.etcd_triad.profiles import PROFILES

PROFILE = replace(PROFILES["one fault"], ttl_s=120.0, seats=50, clients=0)
DEFAULT_TIMEOUT_S = 10.0


class FirewalledTriad:
    """A running triad whose primary is master, and a firewall between it and its clients."""

    def __init__(self, history):
        self.history = history
        self.world = history.world
        self.primary, self.secondary, self.tertiary = history.nodes
        self.new_masters = []
        self.events = []
        for server in history.nodes:
            server.use_codecs = True
            server.on_term = self._record_election
            server.after_step = lambda *_: None

    def _record_election(self, winner):
        assert [server for server in self.history.nodes if server.may_serve] == [winner]
        self.new_masters.append(winner.name)

    @property
    def lost_leases(self):
        """The `Lost` events of all clients."""
        return [event for event in self.events if isinstance(event, Lost)]

    def add_client(self, *, servers=slice(None)):
        """Start a client on a new machine. ``servers`` selects the entries of its SERVERNAME."""
        history = self.history
        servername = ServerName(endpoints=history.servername.endpoints[servers])
        client = SimulatedClient(
            len(history.clients),
            self.world,
            history.nodes[servers],
            servername,
            history._random_clock(),
        )
        client.on_event = lambda _, event: self.events.append(event)
        history.clients.append(client)
        for server in history.nodes:
            server.unrelayed_clients.add(client.name)
        return client

    def add_client_behind(self, balancer):
        """Start a client whose SERVERNAME lists only the load balancer."""
        client = self.add_client(servers=slice(1))
        client.nodes = (balancer,)
        return client

    def block(self, server, *senders):
        """Drop the senders' packets to a server's license port. Returns the undo function."""
        server.connected_clients -= {sender.name for sender in senders}
        return self.history.cut_links({(sender.name, server.name) for sender in senders})

    def checkout(self, client, timeout_s=DEFAULT_TIMEOUT_S):
        """Return whether the client gets a seat, which it then holds."""
        errors = []
        client.checkout(
            FEATURE,
            count=1,
            timeout_s=timeout_s,
            wait_s=0.0,
            on_done=lambda _, error: errors.append(error),
        )
        triad_control.run_until(self.world, lambda: errors)
        return errors == [None]

    def launch_repeatedly(self, client, interval_s=1.0):
        """Imitate a machine on which a short job starts over and over, with new connections."""

        def check_in_and_relaunch(lease_id, _error):
            client.checkin(lease_id)
            self.world.after(interval_s, launch)

        def launch():
            for server in self.history.nodes:
                server.connected_clients.discard(client.name)
            client.checkout(
                FEATURE,
                count=1,
                timeout_s=DEFAULT_TIMEOUT_S,
                wait_s=0.0,
                on_done=check_in_and_relaunch,
            )

        launch()

    def force_handover_from(self, server):
        """Make a master step aside, through a checkout by a client that cannot reach it."""
        client = self.add_client()
        self.block(server, client)
        assert self.checkout(client)
        client.kill()

    def advance(self, seconds):
        """Advance the virtual clock."""
        triad_control.advance(self.history, seconds)

    def states(self):
        """Return the states of the running servers, starting with the primary."""
        return triad_control.server_states(self.history)


@contextmanager
def firewalled_triad(*, primary_is_master):
    """Yield a running `FirewalledTriad`."""
    # `running_triad` always uses the profile of this name, so substitute this module's.
    with (
        patch.dict(PROFILES, {"one fault": PROFILE}),
        triad_control.running_triad(primary_is_master=primary_is_master) as history,
    ):
        yield FirewalledTriad(history)

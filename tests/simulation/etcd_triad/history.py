"""One history of three palservers on the stand-in for etcd, drawn from a seed and a profile.

The clients, the network and the checkers are those of the fake triad's simulation.
"""

import logging
import os
import random
import tempfile
import uuid
from contextlib import contextmanager, nullcontext
from functools import cache, partial
from pathlib import Path
from shutil import rmtree
from unittest.mock import patch

from palclient.models import Endpoint, ServerName
from tests.simulation.etcd_triad.checks import TriadChecks
from tests.simulation.etcd_triad.etcd_cluster import MEMBERS, Cluster
from tests.simulation.etcd_triad.faults import FAULTS
from tests.simulation.etcd_triad.servers import HOST, PORTS, VirtualServer
from tests.simulation.etcd_triad.shortcuts import shortcuts
from tests.simulation.fake_triad.clients import VirtualClient
from tests.simulation.fake_triad.history import FEATURE, WHOLE, History, outcome_of
from tests.simulation.fake_triad.world import World

FAULTS_S = 18.0
SETTLED_S = (7.0, 25.0)  # after the faults, at least and at most: for old leases and an election
ASKED_S = 2.0
TICK_S = 1.0  # of the housekeeping, which would otherwise be a tenth of the work
GROWN_S = 7.0


def play(seed, profile, *, keeps_trace=False, kept=WHOLE):
    """Run one history. ``kept`` leaves out faults and clients."""
    with (
        prepared(seed, profile, keeps_trace=keeps_trace, kept=kept) as history,
        # Short enough for a server that steps aside to return within the history.
        patch("palserver.triad.election.handover.MIN_RETURN_DELAY_S", 2.0),
    ):
        history.run()
        return outcome_of(seed, history)


@contextmanager
def prepared(seed, profile, *, keeps_trace=False, kept=WHOLE):
    """Yield a history in which nothing has happened yet."""
    with _empty_folder() as folder:
        history = TriadHistory(seed, profile, folder, keeps_trace=keeps_trace, kept=kept)
        with nullcontext() if history.uses_wire else shortcuts(), _isolated(history.world, seed):
            try:
                yield history
            finally:
                for server in history.nodes:
                    server.crash()


@cache
def _folder_of(_process):
    """Return a new path, in memory where that can be had."""
    parent = "/dev/shm" if os.access("/dev/shm", os.W_OK) else tempfile.gettempdir()  # noqa: S108
    return Path(parent, f"palserver-simulation-{uuid.uuid4().hex}")


@contextmanager
def _empty_folder():
    # Always the same path, so that the files need to be read only once.
    folder = _folder_of(os.getpid())
    folder.mkdir(mode=0o700)
    try:
        yield folder
    finally:
        rmtree(folder, ignore_errors=True)


@contextmanager
def _isolated(world, seed):
    """Let the product's random tokens follow from the seed, and its log go to a kept trace."""
    tokens, log = random.Random(seed), logging.getLogger("palserver")
    handler = logging.Handler()
    handler.emit = lambda record: world.trace.append(
        f"{world.now:9.4f}  log: {record.getMessage()}"
    )
    with (
        patch("secrets.token_hex", lambda size: tokens.randbytes(size).hex()),
        patch("palserver.node.node.TICK_INTERVAL_S", TICK_S),
        patch("palserver.triad.etcd.client.GatewayTransport", lambda _tls: None),
        patch.multiple(log, handlers=[handler], propagate=False, disabled=world.trace is None),
    ):
        yield


class TriadHistory(History):
    """See `History`, whose clients it keeps."""

    faults, faults_s = FAULTS, FAULTS_S

    def __init__(self, seed, profile, folder, *, keeps_trace, kept):
        self.profile, self.kept, self.is_healed = profile, kept, False
        self.world = world = World(seed, keeps_trace=keeps_trace)
        self.rng = rng = world.rng
        self.ttl_s, self.uses_wire = profile.ttl_s, rng.random() < 0.1
        self.primary_is_master = rng.random() < 0.6
        self.etcd = Cluster(world)
        self.snapshots = []
        self.nodes = tuple(
            VirtualServer(
                name, folder, self.etcd, self._clock(), ttl_s=self.ttl_s, uses_wire=self.uses_wire
            )
            for name in PORTS
        )
        endpoints = tuple(Endpoint(host=HOST, port=port) for port in PORTS.values())
        self.servername = ServerName(endpoints=endpoints)
        self.clients = [
            VirtualClient(number, world, self.nodes, self.servername, self._clock())
            for number in range(profile.clients)
        ]
        longest_s = max(self.ttl_s, profile.grown_ttl_s)
        calm_s = -1.0 if profile.spares_leases else SETTLED_S[0] + longest_s
        self.checks = TriadChecks(world, profile.seats, self.nodes, self.clients, longest_s, calm_s)
        self.checks.users_share = profile.windows > 1
        self.etcd.on_write = partial(self.checks.on_write, self.etcd)
        for server in self.nodes:
            server.peers, server.skew_s = self.nodes, rng.uniform(-1, 1) * profile.skew_s
            server.after_turn, server.on_term = self.checks.after_node, self.checks.on_term
            server.install(self.license())
        for client in self.clients:
            client.user = self.clients[client.number // profile.windows].name
            self._watch(client)
        self._set_network(stormy=False)

    def license(self, *, servers=3, seats=None, primary_is_master=None, interval=None):
        """Return the text of a license; by default the one with which the history begins."""
        lines = [f"SERVER {HOST} ANY {port}" for port in PORTS.values()][:servers]
        if self.primary_is_master if primary_is_master is None else primary_is_master:
            lines[0] += " PRIMARY_IS_MASTER" * (servers == 3)
        if interval:
            lines[0] += f" HEARTBEAT_INTERVAL={interval}"
        terms = f"{seats or self.profile.seats} BORROW" + " DUP_GROUP=U" * (
            self.profile.windows > 1
        )
        feature = f"FEATURE {FEATURE} acme 1.0 permanent {terms} SIGN=0123ABCD"
        return "\n".join([*lines, "VENDOR acme", feature, ""])

    def _weights(self):
        return self.profile.kinds

    def _fault_at(self):
        return self.rng.uniform(self.profile.calm_start_s, FAULTS_S)

    def _play(self):
        world = self.world
        self._grow() if self.profile.grows else self._start_nodes()
        for client in self.clients * self.profile.strands:
            first_at = self.rng.random() * 2
            if self.kept.clients is None or client.number in self.kept.clients:
                world.after(first_at, partial(self._next_checkout, client))
        for number in range(self.profile.faults):
            self._plan_fault(number)
        for _ in range(2):
            world.at(self.rng.uniform(0, FAULTS_S / 2), self._take_snapshot)
        world.at(FAULTS_S, self._heal)
        healed_at = FAULTS_S + self.profile.grown_ttl_s
        world.run_until(healed_at + SETTLED_S[0])
        while world.now < healed_at + SETTLED_S[1] and not self._has_settled():
            self._contact_primary()
            world.run_until(world.now + 1)
        self._ask_everyone()
        world.run_until(world.now + ASKED_S)
        self.checks.at_the_end()
        # The master's table is ahead of etcd during a write, such as that of a loan that ends now.
        while world.now < healed_at + SETTLED_S[1] + 2 * ASKED_S and self._is_writing():
            world.run_until(world.now + 0.05)
        self.checks.copies_agree(self.etcd)

    def _contact_primary(self):
        """Imitate a starting application, which a primary that stepped aside is waiting for.

        Otherwise the final checks would cause the failback, and could run in the middle of it.
        """
        primary = self.nodes[0]
        if primary.node and primary.inspect(primary.node.is_awaiting_contact):
            primary.node.store.handover.record_contact("new client", primary.elapsed_s())

    def _is_writing(self):
        return any(
            each.may_serve and each.node.store._replica._lock.locked() for each in self.nodes
        )

    def _has_settled(self):
        """Whether one server has served for long enough, and the others follow it.

        By then a killed client has lost its seats, and its place in the queue. A place outlasts a
        failover, which the short ttl of these histories does not.
        """
        states = [each.inspect(each.node.state) for each in self.nodes if each.node]
        if sorted(states) != ["master", "standby", "standby"]:
            return False
        master = self.nodes[[each.may_serve for each in self.nodes].index(True)]
        kept_s = max([self.ttl_s, *(seat.grant.ttl_s for seat in master.table.held_checkouts())])
        return self.world.now > self.checks.term_began_at + 1.05 * kept_s

    def _take_snapshot(self):
        self.snapshots.append(self.etcd.state.snapshot())

    def _grow(self):
        """Let one server grant seats, and then join the others, which may have begun to wait."""
        old, joins_at = self.nodes[0], self.rng.uniform(3, GROWN_S)
        old.install(self.license(servers=1))
        old.start()

        def join():
            old.stop() if self.rng.random() < 0.5 else old.crash()
            old.install(self.license())
            self.world.after(self.rng.random(), old.start)

        self.world.at(joins_at, join)
        for new in self.nodes[1:]:
            self.world.at(self.rng.uniform(0, GROWN_S), new.start)

    def _heal(self):
        super()._heal()
        self.etcd.heal(*MEMBERS)
        for server in self.nodes:
            # A server may have the right file, and not have read it.
            if server.license != self.license() or "reread" in self.profile.kinds:
                server.install(self.license())
                self.world.after(0.5, partial(self._reread, server))

    def _reread(self, server):
        if server.accepts:
            server.administer("reread", force=True)

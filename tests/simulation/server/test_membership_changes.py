"""Grow, shrink, replace and move a cluster, with the steps and restarts in every order.

The membership history and the startup decisions are the product's code. etcd is modeled: it keeps
one master among the servers that have a peer. tests/system/etcd runs the main sequences with real
processes.
"""

from functools import cache
from itertools import permutations

import pytest

from palserver.config.split_brain import startup_gate
from palserver.config.split_brain.server_history import MembershipHistory, ServerIdentity
from palserver.config.split_brain.startup_gate import RESTART_GRACE_S, ServerStatus, StartupGate
from palserver.triad.election.split_brain import StandaloneServerTracker

SETTLE_S = int(RESTART_GRACE_S) + 8
STEP_S = 3


@pytest.fixture(autouse=True)
def _cache_name_comparisons(monkeypatch):
    """Speed up the simulation, which compares the same five names very often."""
    cached_match = cache(startup_gate.matches_any_server)
    monkeypatch.setattr(
        startup_gate, "matches_any_server", lambda name, names: cached_match(name, (*names,))
    )


class SimulatedMachine:
    """One server's license and split-brain protection state."""

    def __init__(self, name):
        self.name = f"1@{name}"  # port@host
        self.licensed_servers = ()
        self.history = MembershipHistory(cluster="ours")
        # Every server in the licenses that it has had since it last served.
        self.known_servers = set()
        self.gate = None  # The startup gate, or None while the server is stopped.
        self.standalone_tracker = StandaloneServerTracker()
        self.may_serve = False


class SimulatedCluster:
    """Five machines, a to e. A license is written as its hosts, such as ``abc`` for a triad."""

    def __init__(self, initial_hosts):
        """Create machines a to e, and start ``initial_hosts`` with a license that lists them."""
        self.machines = {name: SimulatedMachine(name) for name in "abcde"}
        self.now = 0.0
        self.elected = None
        self.probes_blocked = False
        self._update_membership()
        for name in initial_hosts:
            self.restart(name, initial_hosts)

    def _update_membership(self):
        """Record which servers run, and their peers: those whose licenses list each other."""
        self.running = [server for server in self.machines.values() if server.gate]
        self._peers = {}
        for machine in self.machines.values():
            listed = [
                server
                for server in self.running
                if server is not machine and server.name in machine.licensed_servers
            ]
            self._peers[machine] = [
                server for server in listed if machine.name in server.licensed_servers
            ]

    def restart(self, name, hosts):
        """Restart a machine with a license that lists ``hosts``.

        Assert that it does not start serving standalone while a server that it knows is master.
        """
        machine = self.machines[name]
        self.stop(name)
        machine.licensed_servers = [f"1@{host}" for host in hosts]
        local_first = sorted(machine.licensed_servers, key=lambda host: host != machine.name)
        machine.history = machine.history.with_current_servers(
            [ServerIdentity(server, server) for server in local_first], self.now
        )
        machine.known_servers.update(machine.licensed_servers)
        machine.gate = StartupGate(machine.history, self.now)
        machine.standalone_tracker = StandaloneServerTracker()
        self._update_membership()
        known_servers = set(machine.known_servers)
        self.probe_previous_servers(machine)
        if len(hosts) == 1 and machine.may_serve and not self.probes_blocked:
            assert not [
                server
                for server in self.masters()
                if server is not machine and server.name in known_servers
            ]

    def stop(self, name):
        """Stop a server, and let the others elect a master."""
        machine = self.machines[name]
        machine.gate = None
        machine.may_serve = False
        self._update_membership()
        self.elect()

    def copy_state_dir(self, source, target):
        """Copy one machine's stored state to another, unless the target is running."""
        original = self.machines[source]
        clone = self.machines[target]
        if not clone.gate:
            clone.history = original.history
            clone.known_servers = set(original.known_servers)

    def block_probes(self):
        """Make all status requests between servers fail."""
        self.probes_blocked = True

    def peers(self, machine):
        """Return the running servers with which ``machine`` has a quorum."""
        return self._peers[machine]

    def elect(self):
        """Keep the triad's master, or elect a server that is not waiting for another to stop.

        Assert that no server in a new master's license is granting the same seats standalone.
        """
        for machine in self.running:
            machine.standalone_tracker.update(
                {name: name for name in self.standalone_masters(machine)}, self.now
            )
            for peer in self.peers(machine):
                machine.standalone_tracker.discard(peer.name)
        # Only the primary and the secondary can be master, and only with a quorum.
        candidates = [
            server
            for server in self.running
            if self.peers(server) and server.name in server.licensed_servers[:2]
        ]
        if self.elected not in candidates:
            self.elected = next(
                (
                    server
                    for server in candidates
                    if server.may_serve and not server.standalone_tracker.servers
                ),
                None,
            )
            assert not (self.elected and self.standalone_masters(self.elected))
        # Servers that are now in service no longer wait for their predecessors.
        for master in self.masters():
            for member in master, *self.peers(master):
                if member.may_serve or member.licensed_servers == master.licensed_servers:
                    if member.history.awaited:
                        member.history = member.history.with_waits_cleared()
                    member.known_servers = set(member.licensed_servers)

    def standalone_masters(self, machine):
        """Return the names of the reachable servers in this machine's license that serve alone."""
        listed = [
            server
            for server in self.running
            if server is not machine and server.name in machine.licensed_servers
        ]
        return [
            server.name
            for server in listed
            if len(server.licensed_servers) == 1 and server.may_serve and not self.probes_blocked
        ]

    def masters(self):
        """Return the servers that grant seats."""
        return [
            server
            for server in self.running
            if server.may_serve and (len(server.licensed_servers) == 1 or server is self.elected)
        ]

    def status(self, machine):
        """Return the status that ``machine`` reports when another server probes it."""
        master = None
        if machine in self.masters():
            master = machine
        elif self.elected in self.peers(machine):
            master = self.elected
        return ServerStatus(
            address=machine.name,
            node=machine.name,
            triad=machine.licensed_servers,
            cluster="ours",
            master=master.name if master else "",
            quorum=bool(master or self.peers(machine)),
            # The servers that can block this one: previous servers and standalone members.
            defers_to=[*machine.gate.defers_to, *machine.standalone_tracker.servers],
        )

    def probe_previous_servers(self, machine):
        """Probe the servers of this machine's earlier licenses, and decide whether it may serve."""
        reachable = [
            server
            for server in self.running
            if server.name in machine.history.former and not self.probes_blocked
        ]
        # Skip the update if there is nobody to probe, and nothing that could block this machine.
        if reachable or machine.gate.defers_to or not machine.may_serve:
            local_status = self.status(machine)
            statuses = [*map(self.status, reachable)]
            machine.history = machine.gate.update(local_status, machine.history, statuses, self.now)
            machine.may_serve = not machine.gate.blocked_by
        self.elect()

    def settle(self):
        """Advance past the restart grace period, and return the masters, which must be stable."""
        masters_by_step = []
        for _ in range(0, SETTLE_S + 2 * STEP_S, STEP_S):
            self.now += STEP_S
            for machine in self.running:
                self.probe_previous_servers(machine)
            masters_by_step.append(self.masters())
        assert masters_by_step[-1] == masters_by_step[-2]
        return masters_by_step[-1]


def assert_safe_and_live(cluster):
    """Let the cluster settle, assert that it has a master if it can, and return the masters.

    If there are several, each must have detected those that were in its earlier licenses.
    """
    masters = cluster.settle()

    # Safety: a master must know of any former peer that is also granting seats.
    for master, other in permutations(masters, 2) if not cluster.probes_blocked else ():
        if other.name in master.history.former:
            assert other.name in [
                competitor.node for competitor in master.gate.previous_servers.competing
            ]

    # Liveness: a standalone server can be master, and so can a triad with a quorum.
    candidates = [
        server
        for server in cluster.running
        if len(server.licensed_servers) == 1 or cluster.peers(server)
    ]
    assert bool(masters) == bool(candidates)
    return masters


# The initial hosts, and the steps in the notation of `apply_step`.
PROCEDURES = {
    "grow": ("a", "a=abc b=abc c=abc a=abc"),
    "grow with clones": ("a", "a>b a>c a=abc b=abc c=abc"),
    "shrink": ("abc", "-b -c a=a a=a"),
    "shrink to the tertiary": ("abc", "-a -b c=c c=c"),
    "shrink, and the partners come back": ("abc", "b=b -a -c a=abc c=abc"),
    "shrink to the primary, and the partners come back": ("abc", "a=a -b -c b=abc c=abc"),
    "split": ("abc", "a=a b=b c=c a=a"),
    "replace": ("abc", "-a b=bcd c=bcd d=bcd b=bcd"),
    "replace the primary": ("abc", "-a b=dbc c=dbc d=dbc"),
    "replace, and use the old machine alone": ("abc", "a=a b=bcd c=bcd d=bcd a=a"),
    "replace two": ("abc", "-b -c a=ade d=ade e=ade"),
    "move": ("a", "a>d -a d=d d=d"),
    "move a triad's seats to one new machine": ("abc", "b>d -a -b -c d=d"),
}


def apply_step(cluster, step):
    """Apply one step of an administrator's procedure.

    "-a" stops a, "a>d" copies a's state to d, and "b=bcd" restarts b with a license for b, c and d.
    """
    if step[0] == "-":
        cluster.stop(step[1])
    elif step[1] == ">":
        cluster.copy_state_dir(step[0], step[2])
    else:
        cluster.restart(step[0], step[2:])


def assert_retired_machines_do_not_take_over(cluster, master):
    """Start all stopped machines, then restart those in production, which must still serve."""
    production = [master, *cluster.peers(master)]
    retired = [
        server
        for server in cluster.machines.values()
        if server.licensed_servers and not server.gate
    ]
    for machine in *retired, *production:
        # The last character of a server's name is its host.
        cluster.restart(machine.name[-1], [server[-1] for server in machine.licensed_servers])
    assert {*assert_safe_and_live(cluster)} & {*production}


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("procedure", PROCEDURES)
def test_membership_change_leaves_one_master_in_any_step_order(procedure):
    """An administrator changes the set of licensed servers, doing the steps in any order.

    Exactly one master must result, and restarting the retired machines must not displace it.
    """
    initial_hosts, steps = PROCEDURES[procedure]
    for order in sorted({*permutations(steps.split())}):
        cluster = SimulatedCluster(initial_hosts)
        for step in order:
            apply_step(cluster, step)
            masters = assert_safe_and_live(cluster)
        assert len(masters) == 1, order
        # In this model all machines share one etcd, where two retired ones can win an election.
        if procedure != "replace two":
            assert_retired_machines_do_not_take_over(cluster, masters[0])


@pytest.mark.parametrize("procedure", ["shrink", "split", "move", "replace the primary"])
def test_master_remains_if_servers_discover_each_other_late(procedure):
    """An administrator changes the set of licensed servers while they cannot probe each other.

    Whatever the order of the steps, and whenever probes resume, the servers must not all stand
    down.
    """
    initial_hosts, steps = PROCEDURES[procedure]
    for order in sorted({*permutations(steps.split())}):
        for healed_after in range(len(order)):
            cluster = SimulatedCluster(initial_hosts)
            cluster.block_probes()
            for number, step in enumerate(order):
                apply_step(cluster, step)
                if number == healed_after:
                    cluster.settle()
                    cluster.probes_blocked = False
                masters = assert_safe_and_live(cluster)
            assert masters, order


@pytest.mark.parametrize("standalone", "abc")
def test_standalone_server_stays_master_when_former_peers_restart(standalone):
    """One server of the triad a, b, c gets a standalone license, and the other two come back.

    They must not elect a master of their own while it serves, or each seat could be granted twice.
    """
    # Each step restarts a host with a license: "a=a" is standalone, and "b=abc" is for the triad.
    steps = [f"{host}={host if host == standalone else 'abc'}" for host in "abc"]
    for order in permutations(steps):
        cluster = SimulatedCluster("abc")
        for name in "abc":
            cluster.stop(name)
        cluster.restart(standalone, standalone)
        for step in (*order, *order):
            apply_step(cluster, step)
            assert cluster.elected is None
            assert assert_safe_and_live(cluster) == [cluster.machines[standalone]]

        # The other two take over once it stops, and keep serving when it returns.
        cluster.stop(standalone)
        assert assert_safe_and_live(cluster) == [cluster.elected]
        cluster.restart(standalone, standalone)
        assert {*assert_safe_and_live(cluster)} == {cluster.elected, cluster.machines[standalone]}

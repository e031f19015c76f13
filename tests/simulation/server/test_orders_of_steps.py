"""Every order of the steps of growing, shrinking, replacing and moving, with restarts.

The memory of the state folders and the decisions are those of the product. etcd is a model: it
keeps one master among the servers that have a partner. tests/system/etcd has the main orders with
real processes.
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
    """The same five names are compared hundreds of thousands of times."""
    is_among = cache(startup_gate.matches_any_server)
    monkeypatch.setattr(
        startup_gate, "matches_any_server", lambda name, names: is_among(name, (*names,))
    )


class Machine:
    """``named`` has every other server in its folder's licenses since it last served."""

    def __init__(self, name):
        self.name, self.license = f"1@{name}", ()
        self.memory, self.named = MembershipHistory(cluster="ours"), set()
        self.hold, self.lone = None, StandaloneServerTracker()
        self.is_free = False


class World:
    """Machines with one-letter names. A license is a word, such as ``abc``."""

    def __init__(self, first):
        self.machines = {name: Machine(name) for name in "abcde"}
        self.now, self.elected, self.is_cut = 0.0, None, False
        self._update_membership()
        for name in first:
            self.restart(name, first)

    def _update_membership(self):
        """Record which servers run, and their peers. Only a start or a stop changes them."""
        self.running = [each for each in self.machines.values() if each.hold]
        self._peers = {}
        for machine in self.machines.values():
            named = [e for e in self.running if e is not machine and e.name in machine.license]
            self._peers[machine] = [each for each in named if machine.name in each.license]

    def restart(self, name, word):
        """Install a license, and start. It must not begin beside a master that it can know of."""
        machine = self.machines[name]
        self.stop(name)
        machine.license = [f"1@{each}" for each in word]
        own_first = sorted(machine.license, key=lambda each: each != machine.name)
        machine.memory = machine.memory.with_current_servers(
            [ServerIdentity(e, e) for e in own_first], self.now
        )
        machine.named.update(machine.license)
        machine.hold, machine.lone = (
            StartupGate(machine.memory, self.now),
            StandaloneServerTracker(),
        )
        self._update_membership()
        named = set(machine.named)
        self.look(machine)
        if len(word) == 1 and machine.is_free and not self.is_cut:
            assert not [e for e in self.masters() if e is not machine and e.name in named]

    def stop(self, name):
        """Stop a server."""
        machine = self.machines[name]
        machine.hold, machine.is_free = None, False
        self._update_membership()
        self.elect()

    def copy(self, source, target):
        """Copy the state folder."""
        old, new = self.machines[source], self.machines[target]
        if not new.hold:
            new.memory, new.named = old.memory, set(old.named)

    def cut(self):
        """Let no server reach the status of another."""
        self.is_cut = True

    def peers(self, machine):
        """Return the running servers with which it has a quorum."""
        return self._peers[machine]

    def elect(self):
        """Keep the triad's master, or elect one that does not hold back.

        It must not begin beside a single server that its license names: those seats stay valid.
        """
        for machine in self.running:
            machine.lone.update({name: name for name in self.serving_alone(machine)}, self.now)
            for peer in self.peers(machine):
                machine.lone.discard(peer.name)
        able = [e for e in self.running if self.peers(e) and e.name in e.license[:2]]
        if self.elected not in able:
            self.elected = next((e for e in able if e.is_free and not e.lone.servers), None)
            assert not (self.elected and self.serving_alone(self.elected))
        for master in self.masters():
            for each in master, *self.peers(master):
                if each.is_free or each.license == master.license:
                    if each.memory.awaited:
                        each.memory = each.memory.with_waits_cleared()
                    each.named = set(each.license)

    def serving_alone(self, machine):
        """Return the names of the machines in its license that answer as serving single servers."""
        named = [e for e in self.running if e is not machine and e.name in machine.license]
        return [e.name for e in named if len(e.license) == 1 and e.is_free and not self.is_cut]

    def masters(self):
        """Return the servers that grant seats."""
        return [e for e in self.running if e.is_free and (len(e.license) == 1 or e is self.elected)]

    def status(self, machine):
        """Return what a server answers."""
        follows = self.elected in self.peers(machine)
        master = machine if machine in self.masters() else self.elected if follows else None
        return ServerStatus(
            address=machine.name,
            node=machine.name,
            triad=machine.license,
            cluster="ours",
            master=master.name if master else "",
            quorum=bool(master or self.peers(machine)),
            defers_to=[*machine.hold.defers_to, *machine.lone.servers],
        )

    def look(self, machine):
        """Let a server ask its former servers."""
        asked = [e for e in self.running if e.name in machine.memory.former and not self.is_cut]
        if asked or machine.hold.defers_to or not machine.is_free:
            own = self.status(machine)
            answers = [*map(self.status, asked)]
            machine.memory = machine.hold.update(own, machine.memory, answers, self.now)
            machine.is_free = not machine.hold.blocked_by
        self.elect()

    def settle(self):
        """Let time pass, and return the masters. They must not keep changing."""
        found = []
        for _ in range(0, SETTLE_S + 2 * STEP_S, STEP_S):
            self.now += STEP_S
            for machine in self.running:
                self.look(machine)
            found.append(self.masters())
        assert found[-1] == found[-2]
        return found[-1]


def assert_safe_and_live(world):
    """If any server could serve, one does. A master warns of a former server that is master too."""
    masters = world.settle()
    for one, other in permutations(masters, 2) if not world.is_cut else ():
        if other.name in one.memory.former:
            assert other.name in [each.node for each in one.hold.previous_servers.competing]
    able = [e for e in world.running if len(e.license) == 1 or world.peers(e)]
    assert bool(masters) == bool(able)
    return masters


# "b=bcd" restarts b with the license for b, c and d. "-a" stops a, and "a>d" copies a's folder.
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


def take(world, step):
    if step[0] == "-":
        world.stop(step[1])
    elif step[1] == ">":
        world.copy(step[0], step[2])
    else:
        world.restart(step[0], step[2:])


def assert_outlasts_retired_machines(world, master):
    """Power on every stopped machine, and then restart the machines in production."""
    production = [master, *world.peers(master)]
    retired = [each for each in world.machines.values() if each.license and not each.hold]
    for machine in *retired, *production:
        world.restart(machine.name[-1], [each[-1] for each in machine.license])
    assert {*assert_safe_and_live(world)} & {*production}


@pytest.mark.parametrize("procedure", PROCEDURES)
def test_in_each_order_one_master_remains(procedure):
    first, steps = PROCEDURES[procedure]
    for order in sorted({*permutations(steps.split())}):
        world = World(first)
        for step in order:
            take(world, step)
            masters = assert_safe_and_live(world)
        assert len(masters) == 1, order
        # In this model all machines share one etcd, where two retired ones can win an election.
        if procedure != "replace two":
            assert_outlasts_retired_machines(world, masters[0])


@pytest.mark.parametrize("procedure", ["shrink", "split", "move", "replace the primary"])
def test_servers_that_find_each_other_only_later_keep_serving(procedure):
    first, steps = PROCEDURES[procedure]
    for order in sorted({*permutations(steps.split())}):
        for healed_after in range(len(order)):
            world = World(first)
            world.cut()
            for number, step in enumerate(order):
                take(world, step)
                if number == healed_after:
                    world.settle()
                    world.is_cut = False
                masters = assert_safe_and_live(world)
            assert masters, order


@pytest.mark.parametrize("alone", "abc")
def test_a_server_that_serves_alone_goes_on_through_each_restart(alone):
    """Its partners have come back. They begin when it has stopped, and then go on too."""
    steps = [f"{each}={each if each == alone else 'abc'}" for each in "abc"]
    for order in permutations(steps):
        world = World("abc")
        for name in "abc":
            world.stop(name)
        world.restart(alone, alone)
        for step in (*order, *order):
            take(world, step)
            assert world.elected is None
            assert assert_safe_and_live(world) == [world.machines[alone]]
        world.stop(alone)
        assert assert_safe_and_live(world) == [world.elected]
        world.restart(alone, alone)
        assert {*assert_safe_and_live(world)} == {world.elected, world.machines[alone]}

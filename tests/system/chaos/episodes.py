"""The faults that an episode can inject into a triad and its clients, by name.

Each runs on a ``Setup``; the controller heals everything afterwards. A lost seat is a violation,
so a fault that leaves the master in office is sized by the ttl: a right client can outlast it.
"""

from __future__ import annotations

import random
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import combinations, permutations
from typing import Any, Generic, Protocol, Self, TypeVar

from fakeserver import FakeNode, FakeTriad
from fakeserver.model.errors import FakeTriadError
from fakeserver.runtime.journal import Journal
from palclient.platforms.clock import monotonic
from palserver.model.roles import ROLES
from tests.system.chaos.members import Member, Stuck

WAIT_S = 20.0
POLL_S = 0.02

SLOWEST_ANSWER = 0.2
"""The share of the ttl that an answer of the master may take.

A lease has 0.6 of its ttl left when its renewal is due. That must suffice for two renewals, since
one of other leases may be under way, and for a first attempt of ttl/12 before each.
"""
LONGEST_ANSWER_BYTES = 600


class Node(Protocol):
    """What every episode needs of a node."""

    @property
    def role(self) -> str:
        """Return ``primary``, ``secondary`` or ``tertiary``."""

    @property
    def pid(self) -> int | None:
        """Return the process id; None while it is down."""

    @property
    def is_running(self) -> bool:
        """Return whether there is a process, even a frozen one."""

    def restart(self) -> None:
        """Start the node, and wait until it answers."""

    def kill(self) -> None:
        """Send SIGKILL."""

    def pause(self) -> None:
        """Send SIGSTOP."""

    def resume(self) -> None:
        """Send SIGCONT."""


class AnyTriad(Protocol):
    """What every episode needs of a triad, on this machine or on others."""

    @property
    def nodes(self) -> Sequence[Node]:
        """Return primary, secondary and tertiary."""

    @property
    def primary(self) -> Node:
        """Return the node that is master whenever it can be."""

    @property
    def servername(self) -> str:
        """Return the SERVERNAME for clients."""

    @property
    def ttl_s(self) -> float:
        """Return the seconds that a lease lasts."""

    @property
    def journal(self) -> Journal:
        """Return the events of all nodes."""

    def __enter__(self) -> Self:
        """Start the nodes."""

    def close(self) -> None:
        """Kill the nodes."""

    def heal(self) -> None:
        """End all faults. Nodes that were killed stay down."""

    def usage(self) -> dict[str, Any]:
        """Return the master's report of the seats in use."""

    def wait_for_master(self, timeout: float) -> Node:
        """Wait until a node serves."""

    def wait_until_serving(self, timeout: float) -> Node:
        """Wait until a node serves and all others that run follow it."""


T = TypeVar("T", bound=AnyTriad)


@dataclass(slots=True)
class AnySetup(Generic[T]):
    """One episode: the triad, the clients, the random numbers, and the time of the fault."""

    triad: T
    members: list[Member]
    rng: random.Random
    election_s: float  # E
    fault_at: float = 0.0
    note: str = ""
    # leases still taken after the program that took them has ended
    left_behind: frozenset[str] = frozenset()

    def inject(self, fault: Callable[[], object]) -> None:
        """Inject a fault and record the time."""
        self.fault_at = monotonic()
        fault()

    def let(self, least_s: float, most_s: float) -> None:
        """Wait for a random time between the two limits."""
        threading.Event().wait(self.rng.uniform(least_s, most_s))

    def wait(self, is_so: Callable[[], bool], what: str) -> None:
        """Block until the condition is true.

        Raises Stuck.
        """
        deadline = time.monotonic() + WAIT_S
        while not is_so():
            if time.monotonic() > deadline:
                raise Stuck(f"timeout after {WAIT_S:g} s: {what}")
            threading.Event().wait(POLL_S)

    def wait_served_by(self, node: Node) -> None:
        """Block until this node serves and all other running nodes follow it."""
        self.wait(lambda: self.triad.wait_until_serving(WAIT_S) is node, f"the {node.role} serves")

    def outlast(self, more_s: float = 1.0) -> None:
        """Wait for the time of an election, and up to ``more_s`` longer."""
        self.let(1.3 * self.election_s, 1.3 * self.election_s + more_s)
        self.triad.wait_for_master(WAIT_S)

    def falls(self, node: FakeNode) -> bool:
        """Return whether the node reaches its failpoint within four elections."""
        try:
            node.wait_down(4 * self.election_s)
        except FakeTriadError:
            self.note += f"{node.role} did not reach its failpoint; "
            return False
        return True

    def victim(self) -> Member:
        """Return a random client."""
        return self.rng.choice(self.members)


Setup = AnySetup[FakeTriad]


def kill(setup: AnySetup[T]) -> None:
    """Kill the master."""
    setup.inject(setup.triad.primary.kill)
    setup.outlast()


def freeze(setup: AnySetup[T]) -> None:
    """Freeze the master for longer than a lease, then continue it."""
    setup.inject(setup.triad.primary.pause)
    setup.let(1.1 * setup.triad.ttl_s, 1.6 * setup.triad.ttl_s)
    setup.triad.primary.resume()
    setup.outlast(0.3)


def stop(setup: Setup) -> None:
    """Stop the master in order."""
    setup.inject(setup.triad.primary.stop)
    setup.outlast(0.5)


def handover(setup: Setup) -> None:
    """Restart the primary, which takes the mastership back from the secondary."""
    setup.triad.primary.stop()
    setup.wait_served_by(setup.triad.secondary)
    setup.let(0.2, 0.5)
    setup.inject(setup.triad.primary.restart)
    setup.wait_served_by(setup.triad.primary)
    setup.let(0.2, 0.5)


def partition(setup: Setup) -> None:
    """Cut one link, in one or both directions."""
    one, other = setup.rng.choice(list(permutations(ROLES, 2)))
    one_way = setup.rng.random() < 0.5
    setup.note = f"{one} {'to' if one_way else 'and'} {other}"
    setup.inject(lambda: setup.triad.partition(one, other, one_way=one_way))
    setup.outlast()


def isolate(setup: Setup) -> None:
    """Cut the master's links to both other nodes; clients still reach all three."""
    setup.inject(lambda: setup.triad.isolate("primary"))
    setup.outlast()


def lose_reply(setup: Setup) -> None:
    """Execute some requests without sending the reply."""
    n, clients_only = setup.rng.randint(1, 6), setup.rng.random() < 0.7
    setup.note = f"{n}{' of clients' if clients_only else ''}"
    setup.inject(lambda: setup.triad.primary.lose_reply(n, clients_only=clients_only))
    setup.outlast()


def slow(setup: Setup) -> None:
    """Delay all data that a node sends."""
    node = setup.rng.choice(setup.triad.nodes)
    share = SLOWEST_ANSWER if node is setup.triad.primary else 0.3
    # The jitter adds up to half of the latency.
    latency_s = setup.rng.uniform(0.05, 1.0) * share * setup.triad.ttl_s / 1.5
    clients_only = setup.rng.random() < 0.5
    setup.note = f"{node.role} by {latency_s:.2f} s{' to clients' if clients_only else ''}"
    setup.inject(lambda: node.slow(latency_s, latency_s / 2, clients_only=clients_only))
    setup.outlast()


def drip(setup: Setup) -> None:
    """Send a node's answers one byte at a time."""
    node, clients_only = setup.rng.choice(setup.triad.nodes[:2]), setup.rng.random() < 0.5
    setup.note = f"{node.role}{' to clients' if clients_only else ''}"
    # A master that drips to the other nodes as well is replaced, so no lease needs its answers.
    share = SLOWEST_ANSWER if node is setup.triad.primary and clients_only else 1.5
    interval_s = share * setup.triad.ttl_s / LONGEST_ANSWER_BYTES
    setup.inject(lambda: node.drip(interval_s, clients_only=clients_only))
    setup.outlast()


def disk_full(setup: Setup) -> None:
    """Let the master's writes to disk fail."""
    setup.inject(setup.triad.primary.disk_full)
    setup.outlast()


def failpoint(setup: Setup) -> None:
    """Kill the master during a grant or a return."""
    place = setup.rng.choice(
        ["before_persist", "after_persist_before_replicate", "after_replicate_before_reply"]
    )
    setup.note = place
    setup.inject(lambda: setup.triad.primary.fail_at(place))
    setup.falls(setup.triad.primary)
    setup.outlast()


def failpoint_follower(setup: Setup) -> None:
    """Kill a follower between writing and acknowledging a record; the master goes on."""
    node = setup.rng.choice(setup.triad.nodes[1:])
    setup.note = node.role
    setup.inject(lambda: node.fail_at("after_persist_before_acknowledge"))
    setup.falls(node)
    setup.outlast()


def failpoint_election(setup: Setup) -> None:
    """Kill the master, and the next master (or its voter) during the election.

    The second node is restarted at once.
    """
    place = setup.rng.choice(
        ["after_vote_before_answer", "before_barrier", "mid_barrier", "before_serving"]
    )
    node = setup.triad.tertiary if place == "after_vote_before_answer" else setup.triad.secondary
    setup.note = place
    node.fail_at(place)
    setup.inject(setup.triad.primary.kill)
    if setup.falls(node):
        node.restart()
    setup.outlast()


def failpoint_handover(setup: Setup) -> None:
    """Kill one of the two nodes while the mastership returns to the primary."""
    triad, leaves = setup.triad, setup.rng.random() < 0.5
    node, setup.note = (
        (triad.secondary, "before_transfer")
        if leaves
        else (triad.primary, "after_transfer_before_answer")
    )
    triad.primary.stop()
    setup.wait_served_by(triad.secondary)
    if leaves:
        node.fail_at(setup.note)
    setup.inject(triad.primary.restart)
    if not leaves:
        node.fail_at(setup.note)
    setup.falls(node)
    setup.outlast()


def shattered(setup: Setup) -> None:
    """Cut all links, so that no node serves, for less time than callers wait."""
    for one, other in combinations(ROLES, 2):
        setup.inject(partial(setup.triad.partition, one, other))
    setup.let(0.3 * setup.election_s, 1.2 * setup.election_s)
    setup.triad.heal()
    setup.outlast(0.3)


def unreachable(setup: Setup) -> None:
    """Refuse connections to a node, or drop its SYNs, for clients and peers."""
    node = setup.rng.choice(setup.triad.nodes)
    how = setup.rng.choice(["refuse", "drop_syn"] if sys.platform == "linux" else ["refuse"])
    setup.note = f"{node.role} {how}"
    setup.inject(lambda: node.play(how))
    setup.outlast()


def client_link(setup: Setup) -> None:
    """Cut clients off from a follower, or briefly from the master; the nodes stay connected."""
    node, how = (
        setup.rng.choice(setup.triad.nodes),
        setup.rng.choice(["blackhole", "cut", "overloaded"]),
    )
    setup.note = f"{node.role} {how}"
    setup.inject(lambda: node.play(how, clients_only=True))
    setup.let(0.1 * setup.triad.ttl_s, 0.3 * setup.triad.ttl_s)
    if node is not setup.triad.primary:
        setup.outlast()


def deaf_voter(setup: Setup) -> None:
    """Kill the master while the tertiary reads clients' requests and answers none."""
    setup.triad.tertiary.blackhole(clients_only=True)
    setup.inject(setup.triad.primary.kill)
    setup.outlast()


def client_kill(setup: Setup) -> None:
    """Kill a client that holds leases."""
    setup.inject(setup.victim().kill)
    setup.let(0.5, 1.5)


def client_freeze(setup: Setup) -> None:
    """Freeze a client for longer than its leases last."""
    victim = setup.victim()
    setup.inject(victim.freeze)
    setup.let(1.1 * setup.triad.ttl_s, 1.6 * setup.triad.ttl_s)
    victim.thaw()
    setup.let(0.5, 1.0)


def client_exit(setup: Setup) -> None:
    """End a client's program while it holds leases; its seats must be free afterwards."""
    victim = setup.victim()
    setup.inject(victim.exit)
    holders = [each for feature in setup.triad.usage()["features"] for each in feature["holders"]]
    setup.left_behind = frozenset(
        each["id"] for each in holders if each["holder"]["pid"] == victim.process.pid
    )
    setup.let(0.2, 0.5)


def client_exit_in_election(setup: Setup) -> None:
    """Kill the master, then end a client's program during its checkouts."""
    victim = setup.victim()
    setup.inject(setup.triad.primary.kill)
    setup.let(0.05, 0.8 * setup.election_s)
    victim.exit()
    setup.outlast(0.3)


def client_fork(setup: Setup) -> None:
    """Fork a client that holds leases; half of the time, then kill the master."""
    setup.inject(lambda: setup.victim().send_order("fork"))
    if setup.rng.random() < 0.5:
        setup.note = "and the master is killed"
        setup.inject(setup.triad.primary.kill)
        setup.outlast()
    setup.let(0.5, 1.0)


def client_and_master(setup: Setup) -> None:
    """Freeze a client, kill the master, and continue the client after its leases have expired."""
    victim = setup.victim()
    victim.freeze()
    setup.inject(setup.triad.primary.kill)
    setup.let(
        1.1 * setup.triad.ttl_s + setup.election_s, 1.6 * setup.triad.ttl_s + setup.election_s
    )
    victim.thaw()
    setup.outlast(0.3)


KINDS: Mapping[str, Callable[[Setup], None]] = {
    play.__name__: play
    for play in (
        *(
            kill,
            freeze,
            stop,
            handover,
            partition,
            isolate,
            shattered,
            unreachable,
            lose_reply,
            slow,
            drip,
            disk_full,
        ),
        *(failpoint, failpoint_follower, failpoint_election, failpoint_handover),
        *(
            client_link,
            deaf_voter,
            client_kill,
            client_freeze,
            client_exit,
            client_exit_in_election,
            client_fork,
            client_and_master,
        ),
    )
}

DOUBLED = frozenset({"failpoint_election", "failpoint_handover"})
"""Episodes in which two nodes fail together or in succession.

No seat is guaranteed then: errors and lost leases are counted but are no violations.
"""

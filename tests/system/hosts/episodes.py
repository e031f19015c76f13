"""The faults of a real network that an episode can inject, and those of nodes.

All clients are programs of one machine.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import permutations

from tests.system.chaos.episodes import EpisodeContext, freeze, kill
from tests.system.hosts.machines import NETWORK
from tests.system.hosts.servers import Triad

CLIENT = "pc1"
DEAD = f"{NETWORK}200"  # no machine has this address
FREE_NUMBERS = range(100, 200)

Setup = EpisodeContext[Triad]
Way = tuple[str, str]


def ways(setup: Setup, one: str, others: list[str]) -> list[Way]:
    """Return the ways between a machine and others: in both directions, or in one."""
    address = {name: machine.address for name, machine in setup.triad.network.machines.items()}
    there = [(address[one], address[other]) for other in others]
    back = [(address[other], address[one]) for other in others]
    direction = setup.rng.choice(["both", "to", "from"])
    setup.note += f"{direction} {one}"
    return {"both": there + back, "to": back, "from": there}[direction]


def servers(setup: Setup) -> list[str]:
    """Return the names of the servers' machines."""
    return [node.machine.name for node in setup.triad.nodes]


def kill_follower(setup: Setup) -> None:
    """Kill a node that does not serve; the firewall forgets all connections as well."""
    node = setup.rng.choice(setup.triad.nodes[1:])
    setup.note = node.role
    setup.inject(node.kill)
    setup.triad.network.firewall.forget()
    setup.wait_for_election()


def freeze_briefly(setup: Setup) -> None:
    """Freeze a node for about as long as an election takes."""
    node = setup.rng.choice(setup.triad.nodes)
    setup.note = node.role
    setup.inject(node.pause)
    setup.sleep_between(0.5 * setup.election_s, 1.5 * setup.election_s)
    node.resume()
    setup.wait_for_election(0.3)


def unplug(setup: Setup) -> None:
    """Pull the network cable of a node."""
    node = setup.rng.choice(setup.triad.nodes)
    setup.note = node.role
    setup.inject(lambda: node.machine.set_link("down"))
    setup.wait_for_election()


def cut(setup: Setup) -> None:
    """Drop all packets between two nodes, or those in one direction."""
    one, other = setup.rng.choice(list(permutations(servers(setup), 2)))
    setup.note = f"{other}: "
    silent = ways(setup, one, [other])
    setup.inject(lambda: setup.triad.network.firewall.add("silent", *silent))
    setup.wait_for_election()


def isolate(setup: Setup) -> None:
    """Drop all packets between the master and the other nodes, or those in one direction."""
    primary, *others = servers(setup)
    silent = ways(setup, primary, others)
    setup.inject(lambda: setup.triad.network.firewall.add("silent", *silent))
    setup.wait_for_election()


def reject(setup: Setup) -> None:
    """Refuse all packets to a node, so that the senders are told."""
    fault, node = setup.rng.choice(["refused", "cut"]), setup.rng.choice(servers(setup))
    setup.note = f"{fault} to {node}"
    machines = setup.triad.network.machines
    others = [each for each in machines.values() if each.name != node]
    refused = [(each.address, machines[node].address) for each in others]
    setup.inject(lambda: setup.triad.network.firewall.add(fault, *refused))
    setup.wait_for_election()


def lose_packets(setup: Setup) -> None:
    """Lose some of the packets between a node and all others."""
    node = setup.rng.choice(servers(setup))
    others = [name for name in setup.triad.network.machines if name != node]
    lossy = ways(setup, node, others)
    setup.inject(lambda: setup.triad.network.firewall.add("lossy", *lossy))
    setup.wait_for_election()


def forget(setup: Setup) -> None:
    """Let the firewall forget all connections; half of the time, kill the master too."""
    setup.inject(setup.triad.network.firewall.forget)
    if setup.rng.random() < 0.5:
        setup.note = "and the master is killed"
        setup.inject(setup.triad.primary.kill)
    setup.wait_for_election()


def narrow(setup: Setup) -> None:
    """Drop large packets of the clients, and of the nodes to them."""
    narrow = ways(setup, CLIENT, servers(setup))
    setup.inject(lambda: setup.triad.network.firewall.add("narrow", *narrow))
    setup.wait_for_election()


def silence_clients(setup: Setup) -> None:
    """Drop all packets between the clients and a follower, or briefly those with the master."""
    node = setup.rng.choice(servers(setup))
    setup.note = f"{node}: "
    silent = ways(setup, CLIENT, [node])
    setup.inject(lambda: setup.triad.network.firewall.add("silent", *silent))
    setup.sleep_between(0.2, 0.6)
    if node != servers(setup)[0]:
        setup.wait_for_election()


def change_address(setup: Setup) -> None:
    """Give the clients' machine another address; its connections are dead."""
    client = setup.triad.network.machines[CLIENT]
    numbers = [each for each in FREE_NUMBERS if not client.address.endswith(f".{each}")]
    setup.inject(lambda: client.move(setup.rng.choice(numbers)))
    setup.wait_for_election()


def name_dead_addresses(setup: Setup) -> None:
    """Let the names of the nodes have an address that nobody has, before the right one."""
    network = setup.triad.network
    dead = [(DEAD, name) for name in servers(setup)]
    network.machines[CLIENT].write_hosts([*dead, *network.addresses()])
    setup.inject(network.firewall.forget)
    setup.wait_for_election()


KINDS: Mapping[str, Callable[[Setup], None]] = {
    play.__name__: play
    for play in (
        *(kill, freeze, kill_follower, freeze_briefly),
        *(unplug, cut, isolate, reject, lose_packets, forget),
        *(narrow, silence_clients, change_address, name_dead_addresses),
    )
}

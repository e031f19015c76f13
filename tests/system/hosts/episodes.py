"""Network and server faults for chaos episodes. All clients run on one machine."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import permutations

from tests.system.chaos.episodes import FaultInjectionContext, freeze, kill
from tests.system.hosts.machines import SUBNET_PREFIX
from tests.system.hosts.servers import MultiHostFakeTriad

CLIENT = "pc1"
UNUSED_ADDRESS = f"{SUBNET_PREFIX}200"  # no machine has this address
FREE_HOST_NUMBERS = range(100, 200)

Episode = FaultInjectionContext[MultiHostFakeTriad]
AddressPair = tuple[str, str]


def choose_address_pairs(episode: Episode, host: str, others: list[str]) -> list[AddressPair]:
    """Return (source, destination) pairs between a host and others, in random directions."""
    address = {name: machine.address for name, machine in episode.triad.network.machines.items()}
    outbound = [(address[host], address[other]) for other in others]
    inbound = [(address[other], address[host]) for other in others]
    direction = episode.rng.choice(["both", "to", "from"])
    episode.note += f"{direction} {host}"
    return {"both": outbound + inbound, "to": inbound, "from": outbound}[direction]


def server_hosts(episode: Episode) -> list[str]:
    """Return the servers' host names, starting with the primary."""
    return [node.machine.name for node in episode.triad.nodes]


def kill_standby(episode: Episode) -> None:
    """Kill a standby, and make the firewall drop all established connections."""
    node = episode.rng.choice(episode.triad.nodes[1:])
    episode.note = node.role
    episode.inject(node.kill)
    episode.triad.network.firewall.flush_connections()
    episode.wait_for_election()


def freeze_briefly(episode: Episode) -> None:
    """Freeze a node for about as long as an election takes."""
    node = episode.rng.choice(episode.triad.nodes)
    episode.note = node.role
    episode.inject(node.pause)
    episode.sleep_between(0.5 * episode.election_s, 1.5 * episode.election_s)
    node.resume()
    episode.wait_for_election(0.3)


def unplug_server(episode: Episode) -> None:
    """Take a random server's network link down."""
    node = episode.rng.choice(episode.triad.nodes)
    episode.note = node.role
    episode.inject(lambda: node.machine.set_link("down"))
    episode.wait_for_election()


def partition_two_servers(episode: Episode) -> None:
    """Drop all packets between two nodes, or those in one direction."""
    host, other = episode.rng.choice(list(permutations(server_hosts(episode), 2)))
    episode.note = f"{other}: "
    pairs = choose_address_pairs(episode, host, [other])
    episode.inject(lambda: episode.triad.network.firewall.add_fault("drop_all", *pairs))
    episode.wait_for_election()


def isolate_master(episode: Episode) -> None:
    """Drop all packets between the master and the other nodes, or those in one direction."""
    primary, *others = server_hosts(episode)
    pairs = choose_address_pairs(episode, primary, others)
    episode.inject(lambda: episode.triad.network.firewall.add_fault("drop_all", *pairs))
    episode.wait_for_election()


def reject_packets(episode: Episode) -> None:
    """Reject all packets to a random server with an ICMP error or a TCP reset."""
    fault = episode.rng.choice(["reject_icmp", "reject_reset"])
    node = episode.rng.choice(server_hosts(episode))
    episode.note = f"{fault} to {node}"
    machines = episode.triad.network.machines
    others = [machine for machine in machines.values() if machine.name != node]
    pairs = [(machine.address, machines[node].address) for machine in others]
    episode.inject(lambda: episode.triad.network.firewall.add_fault(fault, *pairs))
    episode.wait_for_election()


def lose_packets(episode: Episode) -> None:
    """Randomly drop some of the packets between one server and all other machines."""
    node = episode.rng.choice(server_hosts(episode))
    others = [name for name in episode.triad.network.machines if name != node]
    pairs = choose_address_pairs(episode, node, others)
    episode.inject(lambda: episode.triad.network.firewall.add_fault("drop_some", *pairs))
    episode.wait_for_election()


def drop_connections(episode: Episode) -> None:
    """Make the firewall drop all established connections. Half of the time, kill the master too."""
    episode.inject(episode.triad.network.firewall.flush_connections)
    if episode.rng.random() < 0.5:
        episode.note = "and the master is killed"
        episode.inject(episode.triad.primary.kill)
    episode.wait_for_election()


def drop_large_packets(episode: Episode) -> None:
    """Drop large packets between the clients and the servers, like an MTU black hole."""
    pairs = choose_address_pairs(episode, CLIENT, server_hosts(episode))
    episode.inject(lambda: episode.triad.network.firewall.add_fault("drop_large", *pairs))
    episode.wait_for_election()


def partition_clients(episode: Episode) -> None:
    """Drop all packets between the clients and one server, only briefly if it is the master."""
    node = episode.rng.choice(server_hosts(episode))
    episode.note = f"{node}: "
    pairs = choose_address_pairs(episode, CLIENT, [node])
    episode.inject(lambda: episode.triad.network.firewall.add_fault("drop_all", *pairs))
    episode.sleep_between(0.2, 0.6)
    if node != server_hosts(episode)[0]:
        episode.wait_for_election()


def change_client_address(episode: Episode) -> None:
    """Give the clients' machine a new IP address, which breaks its open connections."""
    client = episode.triad.network.machines[CLIENT]
    numbers = [number for number in FREE_HOST_NUMBERS if not client.address.endswith(f".{number}")]
    episode.inject(lambda: client.change_address(episode.rng.choice(numbers)))
    episode.wait_for_election()


def resolve_to_dead_address(episode: Episode) -> None:
    """Make each server's name resolve to an unreachable address first, and force reconnections."""
    network = episode.triad.network
    dead = [(UNUSED_ADDRESS, name) for name in server_hosts(episode)]
    network.machines[CLIENT].write_hosts([*dead, *network.addresses()])
    episode.inject(network.firewall.flush_connections)
    episode.wait_for_election()


KINDS: Mapping[str, Callable[[Episode], None]] = {
    inject_fault.__name__: inject_fault
    for inject_fault in (
        *(kill, freeze, kill_standby, freeze_briefly),
        *(
            unplug_server,
            partition_two_servers,
            isolate_master,
            reject_packets,
            lose_packets,
            drop_connections,
        ),
        *(drop_large_packets, partition_clients, change_client_address, resolve_to_dead_address),
    )
}

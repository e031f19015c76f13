"""Search for the master among the IP addresses of SERVERNAME's only entry.

One DNS name may stand for a whole triad. At first, the transport chooses the address. If a standby
responds there, or the connection fails after it was established, each address becomes a node of the
search, and the rules of ``server_selection.py`` apply. Later requests go first to the address
that served the last one.

A server often has both an IPv4 and an IPv6 address, and the options file may admit a client over
only one of them. The search therefore stays within one address family where it can.
"""

from __future__ import annotations

from collections.abc import Collection
from math import inf

from palclient.core.failover.attempt_log import RequestAttempt
from palclient.core.failover.node_table import NodeSearchState, NodeTable
from palclient.core.failover.routing import MasterResponse, RequestRoutingContext
from palclient.core.failover.server_selection import MasterSearch
from palclient.core.failover.topology import Topology, TopologyTracker
from palclient.core.flow import (
    FOREIGN_RESPONSE_KINDS,
    FailureKind,
    HttpResponse,
    PendingRequest,
    RequestFailure,
)
from palclient.core.wire.protocol import LongPoll, RelayTarget, Reply, Request
from palclient.models import ROLES, Role

# Enough for three servers with two network interfaces, in both address families.
MAX_SEARCHED_ADDRESSES = 12


def is_ipv6(ip_address: str) -> bool:
    """Return whether a numeric address is an IPv6 address."""
    return ":" in ip_address


def select_triad_addresses(ip_addresses: tuple[str, ...]) -> list[str]:
    """Return the addresses in the first one's family, or all if those are too few for a triad."""
    same_family = _select_first_family(ip_addresses)
    selected = same_family if len(same_family) >= len(ROLES) else list(ip_addresses)
    return selected[:MAX_SEARCHED_ADDRESSES]


def _select_first_family(ip_addresses: tuple[str, ...]) -> list[str]:
    return [address for address in ip_addresses if is_ipv6(address) == is_ipv6(ip_addresses[0])]


class AddressTable(NodeTable):
    """The addresses of one host name, and which server is behind each.

    Attributes:
        addresses: Each node's IP address. With "", the transport chooses.
        roles: The roles of the nodes that have responded.
        ignored: The nodes that belong to another cluster, or are another node's IPv6 address.
    """

    def __init__(self, tracker: TopologyTracker) -> None:
        super().__init__(tracker)
        self.addresses = [""]
        self.roles: dict[int, Role | None] = {}
        self.ignored: set[int] = set()

    @property
    def has_several(self) -> bool:
        """Whether the search has been extended beyond the first address."""
        return len(self) > 1

    def add(self, address: str) -> int:
        """Add a node, and return its index."""
        self._states.append(NodeSearchState())
        self.addresses.append(address)
        return len(self) - 1

    def get_entry(self, _node: int, /) -> int:
        """Return the index of SERVERNAME's only entry."""
        return 0

    def address_request(self, pending: PendingRequest, node: int, /) -> PendingRequest:
        """Bind a request to the node's address, unless the transport still chooses."""
        if not self.has_several:
            return pending
        return pending._replace(node=node, ip_address=self.addresses[node])

    def find_by_role(self, role: Role | None, slow_nodes: Collection[int], /) -> int | None:
        """Identify a server by its role, or else as one of the nodes that do not respond."""
        if not self.has_several:
            return super().find_by_role(role, slow_nodes)
        if role is None:
            return None
        for node, reported_role in self.roles.items():
            if reported_role is role:
                return node
        if sorted(map(is_ipv6, self.addresses)) == [False, True]:
            return None  # Probably one dual-stack standby, which says nothing about the master.
        unidentified = self._list_unidentified()
        for node in unidentified:
            if not self[node].failures and node not in slow_nodes:
                return None
        return min(unidentified, default=None)

    def get_role(self, node: int) -> Role | None:
        """Return the role that the node has reported, if any."""
        return self.roles.get(node)

    def list_possible_masters(self, target: RelayTarget | None) -> list[int]:
        """Return the nodes with the master's role, or else those that have not responded."""
        if not self.has_several:
            return []
        confirmed = [node for node, role in self.roles.items() if target and role is target.role]
        return confirmed or self._list_unidentified()

    def _is_known_master(self, node: int, topology: Topology) -> bool:
        is_master_address = self.addresses[node] in self._tracker.ip_addresses[:1]
        return topology.master is not None and (is_master_address or not self.has_several)

    def _list_unidentified(self) -> list[int]:
        return sorted(set(range(len(self))) - self.roles.keys() - self.ignored)


class AddressSearch(MasterSearch):
    """A search whose nodes are the addresses of one host name."""

    nodes: AddressTable

    def __init__(
        self,
        request: Request,
        context: RequestRoutingContext,
        *,
        now: float,
        deadline: float,
        once: bool,
    ) -> None:
        """Start with the addresses that the previous search found, if any."""
        super().__init__(request, context, now=now, deadline=deadline, once=once)
        first_address, *other_addresses = context.tracker.ip_addresses or ("",)
        self.nodes.addresses[0] = first_address
        self._stalled_nodes: set[int] = set()  # Those whose last request timed out.
        self._add_nodes(other_addresses)
        if self.relay.known and self.relay.is_first_choice(0):
            self.nodes.roles[0] = self.relay.known.sender.role

    def _create_node_table(self) -> AddressTable:
        return AddressTable(self.context.tracker)

    def _add_nodes(self, ip_addresses: list[str]) -> None:
        for address in ip_addresses:
            if address not in self.nodes.addresses and len(self.nodes) < MAX_SEARCHED_ADDRESSES:
                self.schedule.add_node(self.nodes.add(address))

    def adopt_attempt(self, attempt: RequestAttempt) -> None:
        """Take over the first request. Another search may have found a new master since then."""
        node = 0
        if attempt.pending.ip_address in self.nodes.addresses:
            node = self.nodes.addresses.index(attempt.pending.ip_address)
        super().adopt_attempt(attempt._replace(pending=attempt.pending._replace(node=node)))

    def _choose_long_poll(self, node: int, now: float) -> LongPoll | None:
        if (self.nodes.has_several or self.relay.known) and node not in self.nodes.roles:
            return None  # First find out which server this is.
        return super()._choose_long_poll(node, now)

    def _handle_attempt_result(
        self, attempt: RequestAttempt, event: HttpResponse | RequestFailure
    ) -> MasterResponse | None:
        """Also record which address was used, and add the others if it has failed."""
        node = attempt.pending.node
        if event.ip_addresses:
            self.nodes.addresses[node] = event.ip_addresses[0]
        if isinstance(event, RequestFailure) and event.kind is FailureKind.TIMED_OUT:
            self._stalled_nodes.add(node)
        else:
            self._stalled_nodes.discard(node)
        response = super()._handle_attempt_result(attempt, event)
        if isinstance(event, RequestFailure) and event.kind not in FOREIGN_RESPONSE_KINDS:
            self._add_nodes(_select_first_family(event.ip_addresses))
        if self.nodes.has_several:
            if response is not None or not self.context.tracker.ip_addresses:
                self._store_addresses(event.ip_addresses)
            if not event.ip_addresses and self.nodes.have_all_failed:
                # The network may have changed. Let the transport choose from all addresses again.
                self.context.tracker.ip_addresses = ()
                self._add_nodes([""])
        return response

    def _store_addresses(self, ip_addresses: tuple[str, ...]) -> None:
        """Keep the addresses for later requests, unless that would bind them to IPv6 needlessly."""
        same_family = _select_first_family(ip_addresses)
        is_usable = len(same_family) > 1
        if is_usable and is_ipv6(same_family[0]):
            is_usable = len(same_family) == len(ip_addresses)
        self.context.tracker.ip_addresses = tuple(same_family) if is_usable else ()

    def _handle_reply(
        self, attempt: RequestAttempt, response: HttpResponse, reply: Reply
    ) -> MasterResponse | None:
        """Also add the other addresses if the reply is not from the current master."""
        node = attempt.pending.node
        if self._is_stray_server(node, response, reply):
            self.nodes[node].has_responded = True
            self._discard_foreign_reply(attempt, response, reply)
            return None
        self.nodes.ignored.discard(node)
        is_duplicate = reply.sender.role in [
            role
            for other, role in self.nodes.roles.items()
            if other < node and not self.nodes[other].failures
        ]
        self.nodes.roles[node] = reply.sender.role
        result = super()._handle_reply(attempt, response, reply)
        if result is not None or reply.is_master is None:
            return result
        previous_count = len(self.nodes)
        self._add_nodes(select_triad_addresses(response.ip_addresses))
        added_count = len(self.nodes) - previous_count
        addresses = self.nodes.addresses
        if is_duplicate and is_ipv6(addresses[node]) and not is_ipv6(addresses[0]):
            # The same server responds over IPv4.
            self.nodes.ignored.add(node)
            self.schedule.retry_at(node, inf)
            response.discard_connection()
        elif added_count:
            # Let the new nodes have their turns before this one gets a long poll.
            turn_s = self.relay.turn_s if reply.sender.relays_to else self._slow_threshold_s
            self.schedule.retry_at(node, response.now + added_count * turn_s)
        return None

    def _is_stray_server(self, node: int, response: HttpResponse, reply: Reply) -> bool:
        """Return whether a reply is from another cluster, which has not replaced the known one.

        The topology would switch clusters on any such reply, and all leases would be lost. While a
        lease is valid, an address that times out may still be its server, and is waited for.
        """
        topology = self.context.tracker.topology
        if topology.cluster in (None, reply.sender.cluster):
            return False
        has_valid_lease = self.context.has_valid_lease(response.now)
        if has_valid_lease:
            # The transport may have skipped the lease's server because it was slow to connect.
            self._add_nodes(_select_first_family(response.ip_addresses))
        if not self.nodes.has_several:
            return False
        self.nodes.ignored.add(node)
        # A cluster ID is provisional until the first election.
        if not reply.sender.term:
            return True
        if not topology.term:
            return False
        failed_nodes = {other for other, state in enumerate(self.nodes) if state.failures}
        if has_valid_lease:
            failed_nodes -= self._stalled_nodes
        return len(self.nodes.ignored | failed_nodes) < len(self.nodes)

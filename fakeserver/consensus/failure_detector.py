"""Which nodes are alive, and which master is known: quorum, rivals, hints (T1, T8, T9)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from fakeserver.model.peer_messages import Heartbeat, Message
from fakeserver.model.roles import PEER_ROLES
from palserver.model.fast_dataclass import fast_dataclass
from palserver.model.roles import Role
from palserver.model.timing import LONG_AGO, NEVER

RECENT_INTERVALS = 2.2
"""A message counts as recent for two heartbeat intervals, plus 10 % for transit."""


@fast_dataclass
class PeerStatus:
    """Another node.

    Attributes:
        heard_at: When its last message of any kind came.
        answered_at: When it last replied: both directions of the link work.
        term: None while unknown.
        hears: The nodes that recently answered it.
        configuration: Its digests; empty while unknown.
    """

    last_seen_at: float = LONG_AGO
    last_response_at: float = LONG_AGO
    term: int | None = None
    reachable_peers: tuple[Role, ...] = ()
    configuration: str = ""


@fast_dataclass
class KnownMaster:
    """A serving master, last heard of at ``at``; ``direct``: from itself, not from a third node."""

    master: Role
    term: int
    last_seen_at: float
    is_direct: bool


@fast_dataclass
class FailureDetector:
    """What a node knows of the others. Every update returns a new value.

    Times are readings of the node's own clock, in seconds. ``heard_at`` is when any peer was last
    heard.
    """

    role: Role
    heartbeat_s: float
    failover_s: float
    peers: Mapping[Role, PeerStatus]
    last_message_at: float = LONG_AGO
    quorum_since: float = LONG_AGO
    last_master: KnownMaster | None = None

    # --- updates ----------------------------------------------------------------------------------

    def with_message(self, message: Message, now: float, *, is_response: bool) -> FailureDetector:
        """Note a message of a peer."""
        known = self.peers[message.sender]
        reported = message if isinstance(message, Heartbeat) else known
        peer = PeerStatus(
            last_seen_at=now,
            last_response_at=now if is_response else known.last_response_at,
            term=message.term,
            reachable_peers=message.hears
            if isinstance(message, Heartbeat)
            else known.reachable_peers,
            configuration=reported.configuration,
        )
        # Runs at every message; `replace` takes three times as long.
        return FailureDetector(
            role=self.role,
            heartbeat_s=self.heartbeat_s,
            failover_s=self.failover_s,
            peers={**self.peers, message.sender: peer},
            last_message_at=now,
            quorum_since=self.quorum_since if self.has_quorum(now) else now,
            last_master=self.last_master,
        )

    def with_reported_master(self, message: Heartbeat, now: float) -> FailureDetector:
        """Note which serving master a heartbeat names, or that the known master stopped serving."""
        known = self.last_master
        if message.master is not None and message.master is not self.role:
            direct = message.master is message.sender
            if (
                known is None
                or (message.master_term, direct) >= (known.term, known.is_direct)
                or not self._is_current(known, now)
            ):
                master, term = message.master, message.master_term
                seen = KnownMaster(master=master, term=term, last_seen_at=now, is_direct=direct)
                return replace(self, last_master=seen)
        elif known is not None and message.sender is known.master and message.term >= known.term:
            return replace(self, last_master=None)
        return self

    def without_master_before(self, term: int) -> FailureDetector:
        """Forget a master of an older term, so that no client is sent to it."""
        if self.last_master is None or self.last_master.term >= term:
            return self
        return replace(self, last_master=None)

    # --- masters ----------------------------------------------------------------------------------

    def known_master(self, now: float) -> KnownMaster | None:
        """The serving master that was heard of within E."""
        known = self.last_master
        return known if known is not None and self._is_current(known, now) else None

    def master_to_report(self, now: float) -> KnownMaster | None:
        """The master to name in heartbeats.

        Only one that this node recently heard itself, so that stale reports do not circulate.
        """
        known = self.last_master
        if known is None or not known.is_direct or now >= known.last_seen_at + self._recent_s:
            return None
        return known

    def _is_current(self, known: KnownMaster, now: float) -> bool:
        return now < known.last_seen_at + self.failover_s

    # --- peers ------------------------------------------------------------------------------------

    def has_quorum(self, now: float) -> bool:
        """Whether another node was heard within E."""
        return now < self.last_message_at + self.failover_s

    def live_peers(self, now: float) -> tuple[Role, ...]:
        """The nodes that were heard within E (T10)."""
        return tuple(
            [role for role, peer in self.peers.items() if now < peer.last_seen_at + self.failover_s]
        )

    def was_ever_seen(self, role: Role) -> bool:
        """Whether this node was ever heard."""
        return self.peers[role].last_seen_at != LONG_AGO

    def was_recently_seen(self, role: Role, now: float) -> bool:
        """Whether this node was heard in the last two intervals."""
        return now < self.peers[role].last_seen_at + self._recent_s

    def responsive_peers(self, now: float) -> tuple[Role, ...]:
        """The nodes that recently replied."""
        return tuple(
            [
                role
                for role, peer in self.peers.items()
                if now < peer.last_response_at + self._recent_s
            ]
        )

    def is_primary_alive(self, now: float) -> bool:
        """Whether this node or the other one recently heard the primary (T8)."""
        return any(
            self.was_recently_seen(role, now)
            and (role is Role.PRIMARY or Role.PRIMARY in peer.reachable_peers)
            for role, peer in self.peers.items()
        )

    def is_new_cluster(self) -> bool:
        """Whether both others are known and still in term 0 (E2)."""
        return all(peer.term == 0 for peer in self.peers.values())

    def next_timeout_at(self, now: float) -> float:
        """When silence next changes this value: a peer counts as lost, or the master as unknown."""
        next_at = NEVER
        for peer in self.peers.values():
            if now < peer.last_seen_at + self.failover_s < next_at:
                next_at = peer.last_seen_at + self.failover_s
        master = self.known_master(now)
        return next_at if master is None else min(next_at, master.last_seen_at + self.failover_s)

    @property
    def _recent_s(self) -> float:
        return RECENT_INTERVALS * self.heartbeat_s


def create_failure_detector(role: Role, heartbeat_s: float, failover_s: float) -> FailureDetector:
    """A detector that has received no message yet."""
    return FailureDetector(
        role=role,
        heartbeat_s=heartbeat_s,
        failover_s=failover_s,
        peers={other: PeerStatus() for other in PEER_ROLES[role]},
    )

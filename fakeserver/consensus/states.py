"""The states of a replica and the table of all transitions between them."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum


class ReplicaState(Enum):
    """A replica's consensus state. Only SERVING grants seats.

    The ``state`` in a status response is more detailed; see `NodeStateMachine`.
    """

    FOLLOWING = "follower or candidate"
    BARRIER = "elected, and waiting for the term's first operation to commit"
    SERVING = "master"
    DRAINING = "finishing pending requests before a handover, and accepting no new ones"
    HALTED = "stopped"

    # Members are singletons, and Enum's default hash is slow.
    __hash__ = object.__hash__


class Transition(Enum):
    """The events that change a replica's state."""

    ELECTED = "won an election or accepted a handover"
    REPLICATED = "the term's first operation was committed"
    DEPOSED = "saw a higher term, or the master lease expired"
    DRAIN = "the preferred master is ready, or this node is shutting down"
    HANDOVER_ABORTED = "the handover failed"
    HANDED_OVER = "the vote for the successor was persisted"
    HALT = "shutdown is complete, or this node belongs to another cluster"


TRANSITIONS: Mapping[tuple[ReplicaState, Transition], ReplicaState] = {
    (ReplicaState.FOLLOWING, Transition.ELECTED): ReplicaState.BARRIER,
    (ReplicaState.BARRIER, Transition.REPLICATED): ReplicaState.SERVING,
    (ReplicaState.BARRIER, Transition.DEPOSED): ReplicaState.FOLLOWING,
    (ReplicaState.SERVING, Transition.DEPOSED): ReplicaState.FOLLOWING,
    (ReplicaState.SERVING, Transition.DRAIN): ReplicaState.DRAINING,
    (ReplicaState.DRAINING, Transition.HANDOVER_ABORTED): ReplicaState.SERVING,
    (ReplicaState.DRAINING, Transition.DEPOSED): ReplicaState.FOLLOWING,
    (ReplicaState.DRAINING, Transition.HANDED_OVER): ReplicaState.FOLLOWING,
    (ReplicaState.FOLLOWING, Transition.HALT): ReplicaState.HALTED,
}
"""The valid transitions. Any other is a bug and raises KeyError."""

LEADER_STATES = (ReplicaState.BARRIER, ReplicaState.SERVING, ReplicaState.DRAINING)
"""The states of the node that has won the current term."""

LEASED_STATES = (ReplicaState.SERVING, ReplicaState.DRAINING)
"""The states that require a valid master lease (E5)."""

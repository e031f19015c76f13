"""The states of a replica and the table of all transitions between them."""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum


class ReplicaState(Enum):
    """Only SERVING grants seats. The protocol's ``state`` is finer: see `Node`."""

    FOLLOWING = "no master, or another node"
    BARRIER = "elected; its table is not on a second node yet (E3)"
    SERVING = "master"
    DRAINING = "master about to hand over: finishes requests, accepts none (E6)"
    HALTED = "stopped"

    # As in `Role`.
    __hash__ = object.__hash__


class Transition(Enum):
    """What changes the state."""

    ELECTED = "two of three votes, or the master's own by a transfer"
    REPLICATED = "a second node has the barrier's table"
    DEPOSED = "a higher term was seen, or the lease ran out"
    DRAIN = "a better node is ready to lead, or this one is to stop"
    HANDOVER_ABORTED = "the handover failed"
    HANDED_OVER = "the vote for the successor is saved"
    HALT = "an orderly stop is done, or this node belongs to another triad"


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
"""All transitions. Any other is a defect and raises KeyError."""

LEADER_STATES = (ReplicaState.BARRIER, ReplicaState.SERVING, ReplicaState.DRAINING)
"""The states of the node that has won the current term."""

LEASED_STATES = (ReplicaState.SERVING, ReplicaState.DRAINING)
"""The states that end with the master's lease (E5)."""

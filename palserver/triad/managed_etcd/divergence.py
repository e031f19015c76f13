"""Decide whether the managed etcd members have diverged. No I/O.

Raft assumes that a member never loses a write that it has acknowledged. Two machines that are
reverted to snapshots break that assumption: they form a quorum and reuse log positions at which the
third member has already committed other writes. etcd does not notice. The third member either stops
replicating, or applies new writes to different data, so that two servers can both become master.

To reveal this, each server regularly writes a *checkpoint*: an increasing number under its own etcd
key. Within one history, a later state has every checkpoint of an earlier state, or a newer one.
That holds however far a member lags, and it does not depend on revisions that etcd has compacted.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple


class Checkpoint(NamedTuple):
    """The value of one server's checkpoint key, and the etcd revision that wrote it."""

    number: int
    revision: int


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberState:
    """The checkpoints that one etcd member had at one revision.

    Attributes:
        prefix: The triad's key prefix, under which the checkpoints were read.
        checkpoints: The checkpoint of each server, by the name of its etcd member.
        is_linearizable: Whether a quorum confirmed that the member was not lagging.
    """

    prefix: str
    revision: int
    checkpoints: Mapping[str, Checkpoint]
    is_linearizable: bool = False

    def checkpoint_number(self, name: str) -> int:
        """Return the number of a member's checkpoint, or 0 if it has none."""
        return self.checkpoints[name].number if name in self.checkpoints else 0


class RaftPosition(NamedTuple):
    """An etcd member's leader, and how much of the log it has committed."""

    leader: str
    term: int
    commit_index: int


def have_diverged(local: MemberState, peer: MemberState) -> bool:
    """Return whether two states cannot belong to the same history.

    ``local`` must have been read before the request for ``peer`` was sent.
    """
    if peer.revision < local.revision:
        return peer.is_linearizable or not _can_precede(peer, local)
    return not _can_precede(local, peer)


def _can_precede(earlier: MemberState, later: MemberState) -> bool:
    """Return whether ``later`` could have evolved from ``earlier`` in the same etcd history."""
    if not earlier.checkpoints.keys() <= later.checkpoints.keys():
        return False
    for name, checkpoint in later.checkpoints.items():
        is_unchanged = checkpoint == earlier.checkpoints.get(name)
        is_written_since = (
            checkpoint.revision > earlier.revision
            and checkpoint.number > earlier.checkpoint_number(name)
        )
        if not (is_unchanged or is_written_since):
            return False
    return True

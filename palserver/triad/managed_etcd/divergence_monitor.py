"""Compare this machine's managed etcd member with the other two, and report if they have diverged.

The report tells the administrator to delete etcd's data, so a member that is merely slow, stopped
or unreachable must never cause it. There are three checks:

- The members' checkpoints contradict each other; see `divergence`.
- Two members have different hashes for the same revision. This needs no checkpoints, but etcd can
  only compare members that were compacted at the same revision.
- Both followers keep hearing from their leader, but nothing is committed. This happens when the
  Raft logs conflict, even if no key differs yet.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from palserver import clock
from palserver.model.alerts import Alert
from palserver.state_dir.json_file import read_json, write_json
from palserver.triad.etcd.client import EtcdClient, EtcdError, Json, get_revision
from palserver.triad.etcd.gateway import MemberRequest
from palserver.triad.etcd.member_config import EtcdMember
from palserver.triad.etcd.tls_probe import query_peer_port
from palserver.triad.managed_etcd.divergence import (
    Checkpoint,
    MemberState,
    RaftPosition,
    have_diverged,
)

ALERT_KIND = "etcd-diverged"
"""The kind of warning for which ``palclient doctor`` fails."""

CHECKPOINTS = "checkpoints/"
STATE_FILE = "checkpoints.json"
VERSION = 1

CHECK_INTERVAL_S = 5.0
REQUEST_TIMEOUT_S = 2.0
MAX_HASH_INTERVAL_S = 300.0  # A hash reads the member's whole database.
MAX_STALLED_CHECKS = 6

# Clients show only 500 characters of a warning, so this comes before any host names.
_DIVERGED = (
    "etcd has diverged, as happens when two or more machines are reverted to snapshots. Seats may"
    " be granted twice until you rebuild etcd: stop all three servers, delete the etcd subdirectory"
    " of each state directory, and start them again, the one with the newest state first. See"
    ' "Restore a triad" in the manual.'
)


class DataHash(NamedTuple):
    """etcd's hash of the writes after ``compact_revision``, up to a requested revision."""

    value: int
    compact_revision: int
    current_revision: int


class DivergenceMonitor:
    """Writes this server's checkpoints, and compares its etcd member with the other two.

    The member's last state is saved in its ``data_dir``, so that it is reverted and deleted along
    with the data. That file stands in for the member before it starts and while it is unresponsive.

    Attributes:
        get_prefix: Returns the triad's key prefix in etcd, or None while it is unknown.
        is_isolated: Whether the member conflicts with both others, and therefore must not run.
        is_outdated: Whether it is isolated only because this machine was reverted, for example to
            a snapshot from before etcd was rebuilt. It can then be replaced without losing data.
    """

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / STATE_FILE
        self._lock = asyncio.Lock()
        self._started_at = clock.elapsed_s()
        self._next_hash_at = self._started_at
        self.get_prefix: Callable[[], str | None] = lambda: None
        self.is_isolated = False
        self.is_outdated = False
        self._checkpoint_conflicts: set[str] = set()
        self._hash_conflicts: set[str] = set()
        self._positions: dict[str, RaftPosition] = {}
        self._stalled_checks = 0

    async def reset(self) -> None:
        """Discard the findings about the member's data, after that has been deleted."""
        async with self._lock:
            self.is_isolated = False
            self.is_outdated = False
            self._checkpoint_conflicts = set()
            self._hash_conflicts = set()

    def alerts(self, own: EtcdMember) -> list[Alert]:
        """Return a warning if the members have diverged and need an administrator."""
        names = " and ".join(sorted(self._checkpoint_conflicts | self._hash_conflicts))
        if self.is_outdated:
            return []
        if self.is_isolated:
            problem = f"The etcd member of {own.host} is stopped: it conflicts with both others."
        elif names:
            problem = f"The data of the etcd member of {own.host} conflicts with that of {names}."
        elif self._stalled_checks >= MAX_STALLED_CHECKS:
            problem = "The etcd members have a leader, but do not accept its log."
        else:
            return []
        return [Alert(kind=ALERT_KIND, text=f"{_DIVERGED} {problem}")]

    async def check_saved_state(
        self, etcd: EtcdClient, own: EtcdMember, peers: Sequence[EtcdMember]
    ) -> None:
        """Update `is_isolated` and `is_outdated` before the member starts."""
        async with self._lock:
            await self._compare_checkpoints(etcd, own, peers, await self._load())

    async def check(
        self, etcd: EtcdClient, own: EtcdMember, peers: Sequence[EtcdMember], tls: ssl.SSLContext
    ) -> None:
        """Run all checks once, and write the next checkpoint."""
        async with self._lock:
            prefix = self.get_prefix()
            state = await _read_state(etcd, own, prefix) if prefix else None
            peer_states = await self._compare_checkpoints(
                etcd, own, peers, state or await self._load()
            )
            # A new checkpoint could hide a conflict, by replacing the one that a peer is missing.
            if state and state.is_linearizable and peer_states and not self._checkpoint_conflicts:
                state = await _write_checkpoint(etcd, own, state)
            is_saved = state is not None and await self._save(state)
        has_quorum = any(s and s.is_linearizable for s in (state, *peer_states.values()))
        if has_quorum:
            self._stalled_checks = 0
        # Once reported, a stall lasts until there is a quorum, even if a request times out.
        elif self._stalled_checks < MAX_STALLED_CHECKS:
            # A hung disk stalls etcd too, so a check only counts if this disk has just worked.
            positions = await _read_positions(etcd, [own, *peers]) if is_saved else {}
            self._count_stall(own, positions)
        await self._compare_hashes(own, peers, tls)

    def _count_stall(self, own: EtcdMember, positions: dict[str, RaftPosition]) -> None:
        """Count the consecutive checks in which this follower and the other one made no progress.

        A single follower can stall for harmless reasons, such as a slow snapshot transfer.
        """
        both_follow = own.name in positions and len(positions) > 1
        if both_follow and positions == self._positions:
            self._stalled_checks += 1
        else:
            self._stalled_checks = 0
        self._positions = positions

    async def _compare_checkpoints(
        self,
        etcd: EtcdClient,
        own: EtcdMember,
        peers: Sequence[EtcdMember],
        state: MemberState | None,
    ) -> Mapping[EtcdMember, MemberState]:
        """Record which peers conflict with ``state``. Return the states of those that respond."""
        if state is None:
            self.is_isolated = False
            self.is_outdated = False
            self._checkpoint_conflicts = set()
            return {}
        states = await _read_states(etcd, peers, state.prefix)
        # A conflict is read again, so that one stale response cannot stop a member.
        if any(have_diverged(state, peer_state) for peer_state in states.values()):
            states = await _read_states(etcd, peers, state.prefix)
        conflicts = [peer for peer in states if have_diverged(state, states[peer])]
        self._checkpoint_conflicts = {peer.name for peer in conflicts}
        if len(conflicts) == len(peers):
            self.is_isolated = True
            self.is_outdated = all(
                peer_state.checkpoint_number(own.name) > state.checkpoint_number(own.name)
                for peer_state in states.values()
            )
        # A peer that stops responding or lags proves nothing, so the member stays isolated.
        elif any(states[peer].is_linearizable for peer in states if peer not in conflicts):
            self.is_isolated = False
            self.is_outdated = False
        return states

    async def _compare_hashes(
        self, own: EtcdMember, peers: Sequence[EtcdMember], tls: ssl.SSLContext
    ) -> None:
        """Compare hashes: often after a start or a mismatch, and then less and less frequently."""
        now = clock.elapsed_s()
        if now < self._next_hash_at and not self._hash_conflicts:
            return
        self._next_hash_at = now + min(MAX_HASH_INTERVAL_S, (now - self._started_at) / 4)
        matches = await _match_hashes(own, peers, tls)
        if not all(matches.values()):  # As with checkpoints, one response is not enough.
            matches = await _match_hashes(own, peers, tls)
        # A mismatch is remembered, because the next compaction makes the hashes incomparable.
        self._hash_conflicts = {
            peer.name
            for peer in peers
            if not matches.get(peer, peer.name not in self._hash_conflicts)
        }

    async def _load(self) -> MemberState | None:
        with suppress(OSError, ValueError, LookupError, TypeError, AttributeError, OverflowError):
            saved = await asyncio.to_thread(read_json, self._path)
            if saved["version"] == VERSION:
                checkpoints = {
                    name: Checkpoint(*map(int, values))
                    for name, values in saved["checkpoints"].items()
                }
                return MemberState(
                    prefix=str(saved["prefix"]),
                    revision=int(saved["revision"]),
                    checkpoints=checkpoints,
                )
        return None

    async def _save(self, state: MemberState) -> bool:
        """Flush the state to disk, and return whether that worked. An older file is still valid."""
        content = {
            "version": VERSION,
            "prefix": state.prefix,
            "revision": state.revision,
            "checkpoints": state.checkpoints,
        }
        try:
            await asyncio.to_thread(write_json, self._path, content)
        except OSError:
            return False
        return True


async def _read_states(
    etcd: EtcdClient, members: Sequence[EtcdMember], prefix: str
) -> dict[EtcdMember, MemberState]:
    states = await asyncio.gather(*(_read_state(etcd, member, prefix) for member in members))
    return {member: state for member, state in zip(members, states, strict=True) if state}


async def _read_state(etcd: EtcdClient, member: EtcdMember, prefix: str) -> MemberState | None:
    """Read a member's checkpoints, linearizably if it has a quorum. None if it does not respond."""
    etcd = etcd.with_prefix(prefix)
    keys = etcd.key_range(CHECKPOINTS)
    # `EtcdClient.ask` would add a header that makes a member without a leader refuse the request.
    local_read = {**keys, "serializable": True}
    request = MemberRequest(member.url(), "kv/range", local_read, {}, REQUEST_TIMEOUT_S)
    with suppress(EtcdError, LookupError, ValueError):
        local = await etcd.gateway.post(request)
        confirmed = await etcd.call_member(member.url(), "kv/range", keys, REQUEST_TIMEOUT_S)
        if isinstance(confirmed, EtcdError):
            return _parse_state(etcd, prefix, local, is_linearizable=False)
        return _parse_state(etcd, prefix, confirmed, is_linearizable=True)
    return None


def _parse_state(
    etcd: EtcdClient, prefix: str, response: Json, *, is_linearizable: bool
) -> MemberState:
    checkpoints = {
        key.removeprefix(CHECKPOINTS): Checkpoint(int(entry.value), entry.mod_revision)
        for key, entry in etcd.parse_entries(response).items()
    }
    return MemberState(
        prefix=prefix,
        revision=get_revision(response),
        checkpoints=checkpoints,
        is_linearizable=is_linearizable,
    )


async def _write_checkpoint(etcd: EtcdClient, own: EtcdMember, state: MemberState) -> MemberState:
    """Advance this server's checkpoint through its own member, and return the resulting state."""
    etcd = etcd.with_prefix(state.prefix)
    key = CHECKPOINTS + own.name
    previous = state.checkpoint_number(own.name)
    # Unlike a counter, the time keeps increasing after a revert or a rebuild.
    number = max(previous + 1, int(clock.wall_s()))
    transaction = {
        # The condition makes a delayed request harmless, and keeps a diverged member different.
        "compare": [etcd.compare_value(key, b"%d" % previous if previous else None)],
        "success": [etcd.put_op(key, b"%d" % number), etcd.get_op(CHECKPOINTS)],
    }
    response = await etcd.call_member(own.url(), "kv/txn", transaction, REQUEST_TIMEOUT_S)
    if isinstance(response, EtcdError) or not response.get("succeeded"):
        return state
    return _parse_state(etcd, state.prefix, response, is_linearizable=True)


async def _read_positions(
    etcd: EtcdClient, members: Sequence[EtcdMember]
) -> dict[str, RaftPosition]:
    """Return the Raft position of each member that follows a leader, by name."""
    positions = {}
    for member in members:
        status = await etcd.call_member(member.url(), "maintenance/status", {}, REQUEST_TIMEOUT_S)
        if isinstance(status, EtcdError):
            continue
        leader = status.get("leader")
        if leader and leader != status["header"].get("member_id"):
            term = int(status.get("raftTerm", 0))
            positions[member.name] = RaftPosition(leader, term, int(status.get("raftIndex", 0)))
    return positions


async def _match_hashes(
    own: EtcdMember, peers: Sequence[EtcdMember], tls: ssl.SSLContext
) -> dict[EtcdMember, bool]:
    """Return whether each comparable peer has the same data at this member's revision.

    A peer that is behind cannot be compared here, but its own server does the comparison.
    """
    own_hash = await _read_hash(own, 0, tls)
    if own_hash is None:
        return {}
    hashes = await asyncio.gather(*(_read_hash(p, own_hash.current_revision, tls) for p in peers))
    return {
        peer: peer_hash.value == own_hash.value
        for peer, peer_hash in zip(peers, hashes, strict=True)
        if peer_hash and peer_hash.compact_revision == own_hash.compact_revision
    }


async def _read_hash(member: EtcdMember, revision: int, tls: ssl.SSLContext) -> DataHash | None:
    """Return a member's hash at ``revision`` (0 for its latest), or None if it is unavailable."""
    # A member that cannot replicate never opens its client port, but still serves its peer port.
    response = await query_peer_port(member, "members/hashkv", tls, {"revision": revision})
    with suppress(LookupError, TypeError):
        return DataHash(response["hash"], response["compact_revision"], get_revision(response))
    return None

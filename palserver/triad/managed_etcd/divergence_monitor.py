"""Compare this machine's managed etcd member with the other two, and report if they have diverged.

The report tells the administrator to delete etcd's data, so a member that is merely slow, stopped
or unreachable must never cause it. There are three checks:

- The members' checkpoints contradict each other; see `divergence`.
- Two members have different hashes for the same revision. This needs no checkpoints, but etcd can
  only compare members that were compacted at the same revision.
- Both followers keep hearing from their leader, but nothing is committed. This happens when the
  Raft logs conflict, even if no key differs yet.

A member that has merely fallen behind rejoins without a warning.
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
_DIVERGED_MESSAGE = (
    "etcd has diverged, as happens when two or more machines are reverted to snapshots. Seats may"
    " be granted twice until you rebuild etcd: stop all three servers, delete the etcd subdirectory"
    " of each state directory, and restart them, beginning with the most up-to-date one. See"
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
        # The peers whose data differs from ours, according to checkpoints or to database hashes.
        self._checkpoint_conflicts: set[str] = set()
        self._hash_conflicts: set[str] = set()
        # The followers' last Raft positions, and for how many checks they have not moved.
        self._positions: dict[str, RaftPosition] = {}
        self._stalled_checks = 0

    async def reset(self) -> None:
        """Clear the recorded conflicts after the member's data has been deleted."""
        async with self._lock:
            self.is_isolated = False
            self.is_outdated = False
            self._checkpoint_conflicts = set()
            self._hash_conflicts = set()

    def alerts(self, local: EtcdMember) -> list[Alert]:
        """Return an alert if the etcd members' data has diverged and needs manual repair."""
        names = " and ".join(sorted(self._checkpoint_conflicts | self._hash_conflicts))
        if self.is_outdated:  # A member that was merely rolled back is replaced automatically.
            return []
        if self.is_isolated:
            problem = f"Stopped etcd on {local.host} because its data conflicts with both peers."
        elif names:
            problem = f"The etcd data on {local.host} conflicts with the data on {names}."
        elif self._stalled_checks >= MAX_STALLED_CHECKS:
            problem = "etcd has a leader, but replication to both followers has stalled."
        else:
            return []
        return [Alert(kind=ALERT_KIND, text=f"{_DIVERGED_MESSAGE} {problem}")]

    async def check_saved_state(
        self, etcd: EtcdClient, local: EtcdMember, peers: Sequence[EtcdMember]
    ) -> None:
        """Update `is_isolated` and `is_outdated` before the member starts."""
        async with self._lock:
            await self._compare_checkpoints(etcd, local, peers, await self._load_state())

    async def check(
        self, etcd: EtcdClient, local: EtcdMember, peers: Sequence[EtcdMember], tls: ssl.SSLContext
    ) -> None:
        """Check the etcd members for diverged data and for stalled replication.

        If they agree, this also advances our checkpoint, the marker key that later checks compare.
        """
        async with self._lock:
            prefix = self.get_prefix()
            state = await _read_state(etcd, local, prefix) if prefix else None
            last_known_state = state or await self._load_state()
            peer_states = await self._compare_checkpoints(etcd, local, peers, last_known_state)
            # A new checkpoint could hide a conflict by overwriting the one that a peer is missing.
            peers_agree = peer_states and not self._checkpoint_conflicts
            if state and state.is_linearizable and peers_agree:
                state = await _write_checkpoint(etcd, local, state)
            is_saved = state is not None and await self._save_state(state)
        has_quorum = any(read and read.is_linearizable for read in (state, *peer_states.values()))
        if has_quorum:
            self._stalled_checks = 0
        else:
            await self._check_for_stall(etcd, local, peers, is_disk_working=is_saved)
        await self._compare_hashes(local, peers, tls)

    async def _check_for_stall(
        self,
        etcd: EtcdClient,
        local: EtcdMember,
        peers: Sequence[EtcdMember],
        *,
        is_disk_working: bool,
    ) -> None:
        """Detect stalled Raft replication by counting checks in which neither follower advanced.

        A single follower can stall for harmless reasons, such as a slow snapshot transfer.
        """
        if self._stalled_checks >= MAX_STALLED_CHECKS:
            return  # Already reported. Only a quorum clears the alert, not a request timeout.
        # Do not count a stall that a hung disk already explains.
        positions = await _read_follower_positions(etcd, [local, *peers]) if is_disk_working else {}
        has_both_followers = local.name in positions and len(positions) > 1
        if has_both_followers and positions == self._positions:
            self._stalled_checks += 1
        else:
            self._stalled_checks = 0
        self._positions = positions

    async def _compare_checkpoints(
        self,
        etcd: EtcdClient,
        local: EtcdMember,
        peers: Sequence[EtcdMember],
        state: MemberState | None,
    ) -> Mapping[EtcdMember, MemberState]:
        """Record which peers have diverged from the local ``state``, and return their states.

        If all of them have, the local etcd member is marked as isolated, which stops it.
        """
        if state is None:
            self.is_isolated = False
            self.is_outdated = False
            self._checkpoint_conflicts = set()
            return {}
        states = await _read_states(etcd, peers, state.prefix)
        # Confirm a conflict with a second read, so that one stale response cannot stop a member.
        if any(have_diverged(state, peer_state) for peer_state in states.values()):
            states = await _read_states(etcd, peers, state.prefix)
        conflicts = [peer for peer in states if have_diverged(state, states[peer])]
        self._checkpoint_conflicts = {peer.name for peer in conflicts}
        if len(conflicts) == len(peers):
            self.is_isolated = True
            # If the peers have newer writes of ours than we do, this machine was rolled back.
            self.is_outdated = all(
                peer_state.checkpoint_number(local.name) > state.checkpoint_number(local.name)
                for peer_state in states.values()
            )
        # A peer that stops responding or lags proves nothing, so the member stays isolated.
        elif any(states[peer].is_linearizable for peer in states if peer not in conflicts):
            self.is_isolated = False
            self.is_outdated = False
        return states

    async def _compare_hashes(
        self, local: EtcdMember, peers: Sequence[EtcdMember], tls: ssl.SSLContext
    ) -> None:
        """Record which peers' etcd data has a different hash than the local member's.

        Hashing reads the whole database, so the interval grows with uptime while the hashes match.
        """
        now = clock.elapsed_s()
        if now < self._next_hash_at and not self._hash_conflicts:
            return
        self._next_hash_at = now + min(MAX_HASH_INTERVAL_S, (now - self._started_at) / 4)
        matches = await _match_hashes(local, peers, tls)
        if not all(matches.values()):  # Confirm a mismatch with a second read.
            matches = await _match_hashes(local, peers, tls)
        # Compaction can make the hashes incomparable. Such a peer keeps its previous result.
        mismatched = {peer.name for peer, is_match in matches.items() if not is_match}
        incomparable = {peer.name for peer in peers if peer not in matches}
        self._hash_conflicts = mismatched | (self._hash_conflicts & incomparable)

    async def _load_state(self) -> MemberState | None:
        """Load the local etcd member's last saved state, or None if it is missing or invalid."""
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

    async def _save_state(self, state: MemberState) -> bool:
        """Save the local etcd member's state, so that it can be compared while the member is down.

        Returns False on failure, in which case the previous file remains valid.
        """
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
    """Read one etcd member's checkpoint keys for comparison, or None if it does not respond.

    Prefers a linearizable read, and falls back to a serializable one if there is no quorum.
    """
    etcd = etcd.with_prefix(prefix)
    keys = etcd.key_range(CHECKPOINTS)
    # Bypass `call_member`, whose requests are rejected by a member without a leader.
    body = {**keys, "serializable": True}
    request = MemberRequest(member.url(), "kv/range", body, {}, REQUEST_TIMEOUT_S)
    with suppress(EtcdError, LookupError, ValueError):
        serializable = await etcd.gateway.post(request)
        linearizable = await etcd.call_member(member.url(), "kv/range", keys, REQUEST_TIMEOUT_S)
        if isinstance(linearizable, EtcdError):
            return _parse_state(etcd, prefix, serializable, is_linearizable=False)
        return _parse_state(etcd, prefix, linearizable, is_linearizable=True)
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


async def _write_checkpoint(etcd: EtcdClient, local: EtcdMember, state: MemberState) -> MemberState:
    """Increase this server's checkpoint in etcd. Return the new state, or ``state`` on failure."""
    etcd = etcd.with_prefix(state.prefix)
    key = CHECKPOINTS + local.name
    previous = state.checkpoint_number(local.name)
    # Unlike a plain counter, a timestamp keeps increasing after a rollback or rebuild.
    number = max(previous + 1, int(clock.wall_s()))
    transaction = {
        # Compare-and-swap, so that the write has no effect if delayed or on a diverged member.
        "compare": [etcd.compare_value(key, b"%d" % previous if previous else None)],
        "success": [etcd.put_op(key, b"%d" % number), etcd.get_op(CHECKPOINTS)],
    }
    response = await etcd.call_member(local.url(), "kv/txn", transaction, REQUEST_TIMEOUT_S)
    if isinstance(response, EtcdError) or not response.get("succeeded"):
        return state
    return _parse_state(etcd, state.prefix, response, is_linearizable=True)


async def _read_follower_positions(
    etcd: EtcdClient, members: Sequence[EtcdMember]
) -> dict[str, RaftPosition]:
    """Return each reachable follower's Raft position by name, to detect stalled replication."""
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
    local: EtcdMember, peers: Sequence[EtcdMember], tls: ssl.SSLContext
) -> dict[EtcdMember, bool]:
    """Return whether each peer's data hash matches the local etcd member's at the same revision.

    Peers that were compacted at a different revision cannot be compared and are omitted. So are
    lagging peers, whose own servers make the comparison.
    """
    local_hash = await _read_hash(local, 0, tls)  # Revision 0 means the latest.
    if local_hash is None:
        return {}
    hashes = await asyncio.gather(
        *(_read_hash(peer, local_hash.current_revision, tls) for peer in peers)
    )
    return {
        peer: peer_hash.value == local_hash.value
        for peer, peer_hash in zip(peers, hashes, strict=True)
        if peer_hash and peer_hash.compact_revision == local_hash.compact_revision
    }


async def _read_hash(member: EtcdMember, revision: int, tls: ssl.SSLContext) -> DataHash | None:
    """Return a member's hash at ``revision`` (0 for its latest), or None if it is unavailable."""
    # A member that cannot replicate never opens its client port, but still serves its peer port.
    response = await query_peer_port(member, "members/hashkv", tls, {"revision": revision})
    with suppress(LookupError, TypeError):
        return DataHash(response["hash"], response["compact_revision"], get_revision(response))
    return None

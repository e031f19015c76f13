"""Detect wall clock jumps by comparison with the monotonic clock and the peers' clocks.

A forward jump would expire borrowed seats that are still in use, and delete usage history. The new
time is therefore distrusted for a while, during which it causes no such expiry or deletion.

A clock is represented by its *offset*, or *epoch*: Unix time minus monotonic time. The offset is
constant as long as the clock runs steadily.

To check license dates and start borrowing periods, a triad uses the time on which two servers agree
to within a minute. If the master's clock has jumped and it knows only one other server's time, it
uses whichever is closer to the old time, and otherwise its own. A stopped server's clock still
counts: the master extrapolates its last reading, until the master restarts.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from palserver.model.alerts import Alert
from palserver.model.problems import format_utc
from palserver.model.timing import DAY_S, HOUR_S

CLOCK_JUMP_THRESHOLD_S = 60.0
"""Clocks that differ by at most this much agree. A larger step is a jump."""

MIN_DISTRUST_S = HOUR_S
MAX_DISTRUST_S = DAY_S
"""The minimum and maximum time for which the clock is distrusted after a jump.

Within these bounds, the period equals the size of the jump. After that, the new time is accepted.
"""

MAX_PLAUSIBLE_DOWNTIME_S = 90 * DAY_S
"""A longer gap between two runs is treated as a clock jump."""


class ClockOffsets(NamedTuple):
    """A server's wall clock, as offsets from monotonic time. The field names are JSON keys.

    ``wall_s`` is the actual offset. ``trusted_s`` is the same, except that it excludes a jump that
    is still unconfirmed.
    """

    wall_s: float
    trusted_s: float

    @classmethod
    def without_jump(cls, offset_s: float) -> ClockOffsets:
        """Return the offsets of a clock whose current time is trusted."""
        return cls(offset_s, offset_s)


class SavedClockState(NamedTuple):
    """The contents of ``clock.json``, as Unix times. The field names are JSON keys."""

    wall_s: float
    trusted_s: float
    doubted_until_s: float  # When an unconfirmed jump will be accepted.


class ClockJumpMonitor:
    """Detects jumps of the local wall clock, and compares it with the peers' clocks.

    Attributes:
        peers: The clocks of the running peers, by name.
        last_known_peers: The last known clock of each peer, including one that is down.
    """

    def __init__(
        self, wall_s: float, elapsed_s: float, saved: SavedClockState | None = None
    ) -> None:
        """Start watching for jumps of the wall clock relative to the monotonic ``elapsed_s``.

        The clock is assumed to be correct, unless the previous run's ``saved`` state shows a jump.
        """
        self.local = ClockOffsets.without_jump(wall_s - elapsed_s)
        self.peers: Mapping[str, ClockOffsets] = {}  # The other servers that are running.
        self.last_known_peers: Sequence[ClockOffsets] = ()  # Includes those that are down.
        self._accept_jump_at = 0.0
        self._jumped_while_stopped = False
        if saved is not None:
            self._restore(saved, wall_s, elapsed_s)

    def _restore(self, saved: SavedClockState, wall_s: float, elapsed_s: float) -> None:
        """Decide at startup whether to trust the wall clock, given the previous run's state.

        ``saved`` has that run's last clock reading and the time that it believed to be correct. The
        two differ only if the clock had just jumped.
        """
        offset_s = wall_s - elapsed_s  # From monotonic time to wall time.
        jump_s = saved.wall_s - saved.trusted_s
        if jump_s and _is_jump_uncorrected(jump_s, downtime_s=wall_s - saved.wall_s):
            # Keep ignoring the jump until the deadline that the previous run set.
            self.local = ClockOffsets(offset_s, offset_s - jump_s)
            self._accept_jump_at = saved.doubted_until_s - offset_s
        elif not _is_plausible_downtime(wall_s - saved.trusted_s):
            # The clock jumped while the server was stopped. Resume from the last trusted time,
            # which is behind by the unknown length of the downtime.
            trusted_offset_s = saved.trusted_s - elapsed_s
            self._record_jump(ClockOffsets(offset_s, trusted_offset_s), elapsed_s)
            self._jumped_while_stopped = True

    @property
    def has_unconfirmed_jump(self) -> bool:
        """Whether the clock has jumped, and has been neither corrected nor accepted yet."""
        return self.local.wall_s != self.local.trusted_s

    @property
    def safe_epoch_s(self) -> float:
        """A conservative clock offset, for deciding which history may be deleted.

        It excludes an unconfirmed forward jump, and is never ahead of the local clock or of the
        time that a majority of the running servers have reached.
        """
        clocks = sorted(map(min, (self.local, *self.peers.values())))
        return min(*self.local, clocks[(len(clocks) - 1) // 2])

    def find_overruling_clock(self, offset_s: float) -> ClockOffsets | None:
        """Return the other servers' clock if they outvote the local clock, or else None.

        This keeps one wrong clock from expiring or activating a license. Two peers win if they
        agree with each other but not with the local ``offset_s``; the earlier of their readings is
        then used. All values are offsets from monotonic time.
        """
        peers = self.last_known_peers
        if not peers or any(_clocks_agree(peer.wall_s, offset_s) for peer in peers):
            return None
        if len(peers) == 1:
            return peers[0] if self._peer_wins_tie(peers[0].wall_s, offset_s) else None
        first, second = peers
        if abs(first.wall_s - second.wall_s) > CLOCK_JUMP_THRESHOLD_S:
            return None
        return ClockOffsets(
            min(first.wall_s, second.wall_s), min(first.trusted_s, second.trusted_s)
        )

    def _peer_wins_tie(self, peer_offset_s: float, local_offset_s: float) -> bool:
        """Whether the only known peer's clock is closer than ours to the last trusted time.

        An exact match is not required, because after a restart that time omits the downtime.
        """
        trusted_offset_s = self.local.trusted_s
        return abs(peer_offset_s - trusted_offset_s) < abs(local_offset_s - trusted_offset_s)

    def update(self, wall_s: float, elapsed_s: float) -> None:
        """Detect a wall clock jump from a change in its offset to the monotonic ``elapsed_s``.

        After a jump, the previous offset remains the trusted one for a while, so that a wrong clock
        does not expire borrowed seats or delete history.
        """
        offset_s = wall_s - elapsed_s
        previous_offset_s = self.local.wall_s
        step_s = offset_s - previous_offset_s
        if abs(step_s) > CLOCK_JUMP_THRESHOLD_S:
            self._on_jump(offset_s, elapsed_s)
        elif not self.has_unconfirmed_jump:
            self.local = ClockOffsets(offset_s, offset_s)
        elif abs(step_s) > 1:  # Follow small adjustments, but ignore jitter.
            self.local = self.local._replace(wall_s=offset_s)
        if self._is_confirmed(offset_s) or elapsed_s >= self._accept_jump_at:
            self.local = ClockOffsets(offset_s, offset_s)  # Trust the new time from now on.
            self._jumped_while_stopped = False

    def _on_jump(self, offset_s: float, elapsed_s: float) -> None:
        """Record a jump, and accept it at once if it fixes a clock that was wrong at startup."""
        self._record_jump(self.local._replace(wall_s=offset_s), elapsed_s)
        # After such a startup, the trusted clock lags the true time by the length of the downtime.
        downtime_s = offset_s - self.local.trusted_s
        if self._jumped_while_stopped and _is_plausible_downtime(downtime_s):
            self._accept_jump_at = elapsed_s

    def _is_confirmed(self, offset_s: float) -> bool:
        """Whether a clock offset matches the trusted time of this server or a peer."""
        clocks = (self.local, *self.peers.values())
        return any(_clocks_agree(offset_s, clock.trusted_s) for clock in clocks)

    def snapshot(self, elapsed_s: float) -> SavedClockState:
        """Return the state to save so that the next run can detect a jump."""
        wall_s, trusted_s = self.local
        return SavedClockState(
            wall_s + elapsed_s, trusted_s + elapsed_s, wall_s + self._accept_jump_at
        )

    def alerts(self) -> Iterator[Alert]:
        """Yield alerts for an unconfirmed clock jump and for clock skew between servers."""
        if self.has_unconfirmed_jump:
            until = format_utc(self.local.wall_s + self._accept_jump_at)[:16].replace("T", " ")
            yield Alert(
                kind="clock",
                text="The clock has jumped and is now"
                f" {_format_offset(self.local.wall_s - self.local.trusted_s)}. If the new time"
                f" is wrong, correct it before the clock reaches {until} UTC. Until then,"
                " borrowed seats and usage history use the earlier time.",
            )
        if self.find_overruling_clock(self.local.wall_s):
            evidence = (
                "The other two servers agree on a different time."
                if len(self.last_known_peers) == 2
                else "The local clock has jumped, and another server confirms the original time."
            )
            yield Alert(
                kind="clock",
                text=f"{evidence} Licenses and borrowed seats will expire according to that time."
                " Check this server's clock and correct it if necessary.",
            )
        for name, peer in sorted(self.peers.items()):
            ahead_s = peer.wall_s - self.local.wall_s
            if abs(ahead_s) > CLOCK_JUMP_THRESHOLD_S:
                yield Alert(
                    kind="clock",
                    text=f"Compared with this server, the clock on {name} is"
                    f" {_format_offset(ahead_s)}. Synchronize all three servers with NTP.",
                )

    def _record_jump(self, offsets: ClockOffsets, elapsed_s: float) -> None:
        self.local = offsets
        jump_s = abs(offsets.wall_s - offsets.trusted_s)
        self._accept_jump_at = elapsed_s + min(max(jump_s, MIN_DISTRUST_S), MAX_DISTRUST_S)


def _clocks_agree(first_s: float, second_s: float) -> bool:
    return abs(first_s - second_s) <= CLOCK_JUMP_THRESHOLD_S


def _is_jump_uncorrected(jump_s: float, downtime_s: float) -> bool:
    """Whether the apparent downtime rules out that a clock jump was undone between two runs.

    Undoing it would make a short downtime look negative, or at least as long as the jump.
    """
    return -CLOCK_JUMP_THRESHOLD_S < downtime_s < abs(jump_s) - CLOCK_JUMP_THRESHOLD_S


def _is_plausible_downtime(seconds: float) -> bool:
    return -CLOCK_JUMP_THRESHOLD_S <= seconds <= MAX_PLAUSIBLE_DOWNTIME_S


def _format_offset(ahead_s: float) -> str:
    """Format a time difference, such as ``4 days ahead``."""
    units = ("days", DAY_S), ("hours", HOUR_S), ("minutes", 60), ("seconds", 1)
    name, unit_s = next((unit for unit in units if abs(ahead_s) >= 2 * unit[1]), units[-1])
    return f"{round(abs(ahead_s) / unit_s)} {name} {'ahead' if ahead_s > 0 else 'behind'}"

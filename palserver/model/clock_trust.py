"""Decide how far the wall clock can be believed, by elapsed time and by the other servers.

A clock that jumps ahead would end loans that their borrowers still use, and delete history. So a
jump is *doubted* for a while, and until then nothing is ended or deleted by the new time.

A clock is given by its *epoch*: what it showed, in seconds since 1970, when elapsed time was 0. The
epoch of a clock that runs steadily stays the same.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from palserver.model.alerts import Alert
from palserver.model.problems import format_utc
from palserver.model.timing import HOUR_S

DAY_S = 24 * HOUR_S

CLOCK_JUMP_THRESHOLD_S = 60.0
"""Two clocks count as agreeing if they differ by no more than this. A larger step is a jump."""

DISTRUST_RANGE_S = HOUR_S, DAY_S
"""The shortest and the longest time for which a jump of the clock is doubted.

Within these bounds, a jump by five hours is doubted for five hours. Then the new time is believed.
"""

MAX_PLAUSIBLE_DOWNTIME_S = 90 * DAY_S
"""A start that seems to be later than this after the last run counts as a jump."""


class ClockOffsets(NamedTuple):
    """Two readings of one server's clock, each given as what it showed when elapsed time was 0.

    ``wall_s`` is the clock as it is. ``trusted_s`` leaves out a recent jump that is still doubted;
    without such a jump, the two are equal.
    """

    wall_s: float
    trusted_s: float


class SavedClockState(NamedTuple):
    """What a server saves of its clock for its next run, in seconds since 1970."""

    wall_s: float
    trusted_s: float
    doubted_until_s: float


class ClockJumpMonitor:
    """Watches this server's wall clock for jumps, and compares it with the other servers' clocks.

    ``saved`` is what the server's last run has saved of its clock.

    Attributes:
        others: The clocks of the other servers that run, by name.
        voters: The clocks of the other two servers of a triad as last seen, even if one is down.
    """

    def __init__(
        self, wall_s: float, elapsed_s: float, saved: SavedClockState | None = None
    ) -> None:
        self.local = ClockOffsets(wall_s - elapsed_s, wall_s - elapsed_s)
        self.peers: Mapping[str, ClockOffsets] = {}
        self.last_known_peers: Sequence[ClockOffsets] = ()
        self._doubted_until = 0.0
        # The trusted clock has stood still while the server was down.
        self._lacks_downtime = False
        if saved is None:
            return
        ahead_s = saved.wall_s - saved.trusted_s
        if (
            ahead_s
            and -CLOCK_JUMP_THRESHOLD_S
            < wall_s - saved.wall_s
            < abs(ahead_s) - CLOCK_JUMP_THRESHOLD_S
        ):
            self.local = self.local._replace(trusted_s=self.local.wall_s - ahead_s)
            self._doubted_until = saved.doubted_until_s - self.local.wall_s
        elif not _is_downtime(wall_s - saved.trusted_s):
            self._doubt(ClockOffsets(self.local.wall_s, saved.trusted_s - elapsed_s), elapsed_s)
            self._lacks_downtime = True

    @property
    def has_unconfirmed_jump(self) -> bool:
        """Whether the clock has jumped, and is neither back nor believed yet."""
        return self.local.wall_s != self.local.trusted_s

    @property
    def safe_epoch_s(self) -> float:
        """The time by which history may be deleted, as what a clock showed at elapsed time 0.

        It leaves out a doubted jump ahead. It is never later than this server's clock, nor than the
        time that a majority of the running servers has reached.
        """
        clocks = sorted(map(min, (self.local, *self.peers.values())))
        return min(*self.local, clocks[(len(clocks) - 1) // 2])

    def find_overruling_clock(self, epoch_s: float) -> ClockOffsets | None:
        """Return the time of the other two servers, if they agree and neither shows ``epoch_s``.

        Their time then decides whether a license has started or ended. For example, this clock
        shows 2031 and both others show 2030: a license that ends with 2030 is still served. If all
        three clocks differ, the result is None and this clock decides.

        After a restart, only one other clock may be known. What this clock showed before a jump
        then counts as the second vote, so that the restart does not end the license.
        """
        if not self.last_known_peers or any(
            abs(each.wall_s - epoch_s) <= CLOCK_JUMP_THRESHOLD_S for each in self.last_known_peers
        ):
            return None
        if len(self.last_known_peers) == 1:
            # The time before the jump lacks the time for which this server was down. So the other
            # clock need not match it, but only be nearer to it than this clock is.
            (voter,) = self.last_known_peers
            before_s = self.local.trusted_s
            is_nearer = abs(voter.wall_s - before_s) < abs(epoch_s - before_s)
            return voter if is_nearer else None
        one, other = self.last_known_peers
        if abs(one.wall_s - other.wall_s) > CLOCK_JUMP_THRESHOLD_S:
            return None
        return ClockOffsets(min(one.wall_s, other.wall_s), min(one.trusted_s, other.trusted_s))

    def update(self, wall_s: float, elapsed_s: float) -> None:
        """Compare the wall clock with elapsed time, and begin or end the doubt of a jump."""
        epoch_s = wall_s - elapsed_s
        step_s = epoch_s - self.local.wall_s
        if abs(step_s) > CLOCK_JUMP_THRESHOLD_S:
            self._doubt(self.local._replace(wall_s=epoch_s), elapsed_s)
            if self._lacks_downtime and _is_downtime(epoch_s - self.local.trusted_s):
                self._doubted_until = elapsed_s
        elif not self.has_unconfirmed_jump:
            self.local = ClockOffsets(epoch_s, epoch_s)
        elif abs(step_s) > 1:
            self.local = self.local._replace(wall_s=epoch_s)
        # A doubt ends early if the clock is set back to the trusted time, or if another server
        # trusts the new time.
        witnesses = (self.local, *self.peers.values())
        is_confirmed = any(
            abs(epoch_s - each.trusted_s) <= CLOCK_JUMP_THRESHOLD_S for each in witnesses
        )
        if is_confirmed or elapsed_s >= self._doubted_until:
            self.local = ClockOffsets(epoch_s, epoch_s)
            self._lacks_downtime = False

    def snapshot(self, elapsed_s: float) -> SavedClockState:
        """Return the state of the clock, which the server's next run needs to notice a jump."""
        wall_s, trusted_s = self.local
        return SavedClockState(
            wall_s + elapsed_s, trusted_s + elapsed_s, wall_s + self._doubted_until
        )

    def alerts(self) -> Iterator[Alert]:
        """Warn of a jump while it is in doubt, and of other servers whose clocks differ."""
        if self.has_unconfirmed_jump:
            until = format_utc(self.local.wall_s + self._doubted_until)[:16].replace("T", " ")
            yield Alert(
                kind="clock",
                text=f"The clock has jumped {_describe(self.local.wall_s - self.local.trusted_s)}."
                f" If it is wrong, correct it before it shows {until} UTC. Until then, borrowed"
                " seats and the usage history go by the earlier time.",
            )
        if self.find_overruling_clock(self.local.wall_s):
            agreeing = (
                "The clocks of the other two servers"
                if len(self.last_known_peers) == 2
                else "Another server's clock and this clock before its jump"
            )
            yield Alert(
                kind="clock",
                text=f"{agreeing} agree, so licenses and borrowed seats go by their time. Correct"
                " this server's clock, unless it is the right one.",
            )
        for name, other in sorted(self.peers.items()):
            if abs(ahead_s := other.wall_s - self.local.wall_s) > CLOCK_JUMP_THRESHOLD_S:
                yield Alert(
                    kind="clock",
                    text=f"The clocks differ: that of {name} is {_describe(ahead_s)}, compared with"
                    " this server's. Let all three servers follow a time server (NTP).",
                )

    def _doubt(self, own: ClockOffsets, elapsed_s: float) -> None:
        self.local = own
        width_s = abs(own.wall_s - own.trusted_s)
        self._doubted_until = elapsed_s + min(
            max(width_s, DISTRUST_RANGE_S[0]), DISTRUST_RANGE_S[1]
        )


def _is_downtime(seconds: float) -> bool:
    return -CLOCK_JUMP_THRESHOLD_S <= seconds <= MAX_PLAUSIBLE_DOWNTIME_S


def _describe(ahead_s: float) -> str:
    """Return words such as ``4 days ahead``."""
    units = ("days", DAY_S), ("hours", HOUR_S), ("minutes", 60), ("seconds", 1)
    name, unit_s = next((each for each in units if abs(ahead_s) >= 2 * each[1]), units[-1])
    return f"{round(abs(ahead_s) / unit_s)} {name} {'ahead' if ahead_s > 0 else 'back'}"

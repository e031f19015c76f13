"""Choose how many files are processed at a time, by the speed that is measured (R8).

A disk is fastest with a few, a share that takes 30 ms for each answer with as many as possible.
"""

from __future__ import annotations

MAX_JOBS = 64
_FIRST = 8
_WINDOW_S = 0.25
# The minimum number of results per job in a window; fewer would be noise.
_ROUNDS = 2
# Twice as many jobs must be faster by this factor to be worth it.
_GAIN = 1.2
# After this many windows more jobs are tried again: other files may be elsewhere.
_RETRY_WINDOWS = 20


class JobLimit:
    """The number of jobs that may run at a time, ``current``.

    It is doubled as long as that brings more results in a second.

    Args:
        fixed: always this number; None to measure.
        now: the current time, in seconds.
    """

    def __init__(self, fixed: int | None, now: float) -> None:
        self.current = fixed or _FIRST
        self._is_fixed = fixed is not None
        self._before: tuple[int, float] | None = None  # a smaller number, and its speed
        self._windows_to_retry = 0
        self._since = now
        self._ended = 0

    def note(self, ended: int, now: float, *, is_used: bool) -> None:
        """Count ``ended`` more results. ``is_used``: the limit is reached."""
        if self._is_fixed:
            return
        if not is_used:
            self._begin_window(now)
            return
        self._ended += ended
        passed_s = now - self._since
        if passed_s >= _WINDOW_S and self._ended >= _ROUNDS * self.current:
            self._adjust(self._ended / passed_s)
            self._begin_window(now)

    def _adjust(self, speed: float) -> None:
        if self._before is not None and speed < _GAIN * self._before[1]:
            self.current, self._windows_to_retry = self._before[0], _RETRY_WINDOWS
            self._before = None
        elif self._windows_to_retry:
            self._windows_to_retry -= 1
        elif self.current < MAX_JOBS:
            self._before = self.current, speed
            self.current *= 2

    def _begin_window(self, now: float) -> None:
        self._since, self._ended = now, 0

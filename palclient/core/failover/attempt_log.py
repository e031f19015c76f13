"""The failed attempts of a search for the master, which are listed in the resulting error.

The log is bounded, since a search can last for hours.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from typing import NamedTuple

from palclient.core.flow import PendingRequest
from palclient.core.wire.protocol import LongPoll, Request
from palclient.models import Endpoint, Probe

# The number of recent attempts that are listed individually.
MAX_RECENT_ATTEMPTS = 60
# The maximum number of entries for older attempts: three nodes x ten ports x eight outcomes.
MAX_MERGED_ATTEMPTS = 240


class RequestAttempt(NamedTuple):
    """A request in flight to one address of a node.

    Attributes:
        pending: The HTTP request, with its address and deadlines.
        request: The protocol request, such as a checkout.
        started_at: The start time, on the monotonic clock.
        long_poll: How long the node may wait for a master; None if it must respond immediately.
        master_term: The node's term if it is presumed to be the master, else None.
    """

    pending: PendingRequest
    request: Request
    started_at: float
    long_poll: LongPoll | None
    master_term: int | None


class FailedAttemptLog:
    """A bounded log of failed attempts to reach the master.

    Recent attempts are stored individually. Older ones with the same address and outcome are merged
    into one entry with a count.
    """

    __slots__ = ("_merged", "_recent")

    def __init__(self) -> None:
        self._recent: deque[Probe] = deque()
        self._merged: dict[tuple[Endpoint, str], Probe] = {}

    def add(self, probe: Probe) -> None:
        """Record a failed attempt."""
        if len(self._recent) == MAX_RECENT_ATTEMPTS:
            self._merge(self._recent.popleft())
        self._recent.append(probe)

    def probes(self) -> tuple[Probe, ...]:
        """Return the failed attempts, oldest first."""
        return (*self._merged.values(), *self._recent)

    def _merge(self, probe: Probe) -> None:
        """Fold an old attempt into the entry for its address and outcome, keeping the longest."""
        key = (probe.endpoint, probe.outcome)
        previous = self._merged.get(key)
        if previous is not None:
            longest = probe if probe.took_s >= previous.took_s else previous
            probe = replace(longest, began_s=previous.began_s, times=previous.times + 1)
        elif len(self._merged) == MAX_MERGED_ATTEMPTS:
            del self._merged[next(iter(self._merged))]
        self._merged[key] = probe

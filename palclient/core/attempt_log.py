"""The attempts of one search for a master, and how each ended, in bounded space."""

from __future__ import annotations

from collections import deque

from palclient.core.flow import Call
from palclient.core.protocol import Parking, Request
from palclient.models import Endpoint, Probe
from palclient.values import Value, replace

# The number of recent attempts that are listed individually.
NEWEST = 60
# Entries for the older ones: eight outcomes at each of the ten ports of three nodes.
MAX_OLDER = 240


class Attempt(Value):
    """A call that was started at ``began``, and what it asks.

    ``parking`` allows the node to hold the request. ``master_term`` is the term in which the node
    was thought to serve, or None.
    """

    call: Call
    request: Request
    began: float
    parking: Parking | None
    master_term: int | None


class AttemptLog:
    """All attempts that ended without success.

    Recent attempts are kept individually. Older ones are merged by address and outcome.
    """

    __slots__ = ("_newest", "_older")

    def __init__(self) -> None:
        self._newest: deque[Probe] = deque()
        self._older: dict[tuple[Endpoint, str], Probe] = {}

    def add(self, probe: Probe) -> None:
        """Note how an attempt ended."""
        if len(self._newest) == NEWEST:
            self._fold(self._newest.popleft())
        self._newest.append(probe)

    def probes(self) -> tuple[Probe, ...]:
        """Return the older entries in the order in which they began, then the newest."""
        return (*self._older.values(), *self._newest)

    def _fold(self, probe: Probe) -> None:
        kind = (probe.endpoint, probe.outcome)
        before = self._older.get(kind)
        if before is not None:
            longest = probe if probe.took_s >= before.took_s else before
            probe = replace(longest, began_s=before.began_s, times=before.times + 1)
        elif len(self._older) == MAX_OLDER:
            del self._older[next(iter(self._older))]
        self._older[kind] = probe

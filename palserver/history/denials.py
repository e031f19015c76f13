"""Fold repeated denials, so that a loop fills neither the log, the events nor the history. Pure.

The first denial of a kind is listed at once. Its repetitions are counted, and listed as one when a
window ends. An address can bring only so many new kinds; beyond that all its denials are one kind.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Container, Hashable, Iterable
from dataclasses import replace
from heapq import heappop, heappush
from itertools import count
from typing import NamedTuple, TypeVar

from palserver.history.groups import host_key
from palserver.licensing.usage_log import UsageEvent
from palserver.model.timing import HOUR_S, LONG_AGO

WINDOW_S = 60.0
WINDOW_LIMIT_S = 16 * WINDOW_S
"""While the repetitions go on, each window is twice as long as the one before."""

NEW_KINDS = 200
"""From one address at once; it gets another one in each `WINDOW_S`."""

REMEMBERED_S = HOUR_S
REMEMBERED_LIMIT = 20_000

SHORTAGES = frozenset({"seats-taken", "reserved", "too-many-asked"})

UNLICENSED = "(not licensed)"
"""The one row of all features that the license lacks."""

OTHER_USERS = "(other users)"

Known = TypeVar("Known")


class Count(NamedTuple):
    """What the history counts for an event. ``user`` is None if only the feature has a row.

    ``host`` is a `host_key`, or empty with such a ``user``.
    """

    word: str
    feature: str
    user: str | None
    no_seat: bool = False
    host: str = ""


class _Kind:
    """Denials that are listed together. ``window_s`` is 0 while no window is open."""

    def __init__(self, last: UsageEvent, *, is_mixed: bool = False) -> None:
        self.last, self.is_mixed = last, is_mixed
        self.repeats, self.window_s = 0, 0.0


class Denials:
    """What a server remembers of recent denials. ``now`` is in seconds."""

    def __init__(self) -> None:
        # Each with the time of its last use, the oldest first.
        self._kinds: OrderedDict[Hashable, tuple[float, _Kind]] = OrderedDict()
        self._jobs: OrderedDict[Hashable, tuple[float, bool]] = OrderedDict()
        # The queued checkouts that more seats would not help.
        self._capped: OrderedDict[Hashable, tuple[float, bool]] = OrderedDict()
        # The queued checkouts that count under `OTHER_USERS`.
        self._unnamed: OrderedDict[Hashable, tuple[float, bool]] = OrderedDict()
        # When an address may bring `NEW_KINDS` again.
        self._full_at: OrderedDict[Hashable, tuple[float, float]] = OrderedDict()
        self._windows: list[tuple[float, int, _Kind]] = []
        self._numbers = count()

    def fold(
        self, events: Iterable[UsageEvent], licensed: Container[str], now: float
    ) -> tuple[list[UsageEvent], list[Count]]:
        """Return the events to list, and what the history counts."""
        listed, counts = [], []
        for event in events:
            word, feature, user = event.word, event.feature, str(event.holder["user"])
            if word == "DENIED":
                kind = self._kind_of(event, now)
                counts.append(self._count(event, kind, licensed, now))
                if kind.window_s:
                    kind.last, kind.repeats = event, kind.repeats + 1
                    continue
                self._open_window(kind, WINDOW_S, now)
            elif word == "DEQUEUED" and event.reason:
                # It has left the queue without a seat.
                is_capped = self._capped.pop(event.checkout.id, None)
                no_seat = not is_capped and self._is_new(_job_of(event), now)
                if self._unnamed.pop(event.checkout.id, None):
                    user = OTHER_USERS
                counts.append(Count(word, feature, user, no_seat, _host_of(event, user)))
            elif word in {"OUT", "QUEUED"}:
                if word == "QUEUED" and self._kind_of(event, now).is_mixed:
                    user = OTHER_USERS
                    _remember(self._unnamed, event.checkout.id, value=True, now=now)
                counts.append(Count(word, feature, user, host=_host_of(event, user)))
                if word == "QUEUED" and problem_of(event) not in SHORTAGES:
                    _remember(self._capped, event.checkout.id, value=True, now=now)
            listed.append(event)
        return listed, counts

    def take_repeats(self, now: float, *, is_last: bool = False) -> list[UsageEvent]:
        """Return one event for each window that has ended; with ``is_last``, end all."""
        folded = []
        while self._windows and (is_last or self._windows[0][0] <= now):
            kind = heappop(self._windows)[2]
            repeats, window_s = kind.repeats, kind.window_s
            kind.repeats, kind.window_s = 0, 0.0
            if repeats:
                details = {**kind.last.details, "others" if kind.is_mixed else "repeats": repeats}
                folded.append(replace(kind.last, details=details))
                if not is_last:
                    self._open_window(kind, min(2 * window_s, WINDOW_LIMIT_S), now)
        return folded

    def _open_window(self, kind: _Kind, window_s: float, now: float) -> None:
        kind.window_s = window_s
        heappush(self._windows, (now + window_s, next(self._numbers), kind))

    def _kind_of(self, denial: UsageEvent, now: float) -> _Kind:
        holder, address = denial.holder, denial.address
        key: Hashable = denial.feature, holder["user"], holder["host"], address, problem_of(denial)
        kind = _recall(self._kinds, key, now)
        if kind is None and not self._may_add_kind(address, now):
            key = address
            kind = _recall(self._kinds, key, now) or _Kind(last=denial, is_mixed=True)
        return _remember(self._kinds, key, kind or _Kind(last=denial), now)

    def _may_add_kind(self, address: str, now: float) -> bool:
        full_at = max(self._full_at.get(address, (now, LONG_AGO))[1], now) + WINDOW_S
        if full_at > now + NEW_KINDS * WINDOW_S:
            return False
        _remember(self._full_at, address, full_at, now)
        return True

    def _count(
        self, denial: UsageEvent, kind: _Kind, licensed: Container[str], now: float
    ) -> Count:
        if denial.feature not in licensed:
            return Count("DENIED", UNLICENSED, None)
        user, job = str(denial.holder["user"]), _job_of(denial)
        if kind.is_mixed:
            user, job = OTHER_USERS, (denial.feature, denial.address)
        no_seat = problem_of(denial) in SHORTAGES and self._is_new(job, now)
        return Count("DENIED", denial.feature, user, no_seat, _host_of(denial, user))

    def _is_new(self, job: Hashable, now: float) -> bool:
        is_known = _recall(self._jobs, job, now)
        _remember(self._jobs, job, value=True, now=now)
        return not is_known


def problem_of(denial: UsageEvent) -> str:
    """Return why a checkout was denied or queued, such as ``seats-taken``."""
    return str(denial.details["type"]).rpartition(":")[2]


def _host_of(event: UsageEvent, user: str) -> str:
    """A loop over names must not bring a row for each host either."""
    return host_key(event.address, "" if user == OTHER_USERS else event.holder.get("host", ""))


def _job_of(event: UsageEvent) -> Hashable:
    holder = event.holder
    return event.feature, holder["user"], holder["host"], holder.get("pid")


def _recall(
    memory: OrderedDict[Hashable, tuple[float, Known]], key: Hashable, now: float
) -> Known | None:
    found = memory.get(key)
    return found[1] if found and now < found[0] + REMEMBERED_S else None


def _remember(
    memory: OrderedDict[Hashable, tuple[float, Known]], key: Hashable, value: Known, now: float
) -> Known:
    memory[key] = now, value
    memory.move_to_end(key)
    if len(memory) > REMEMBERED_LIMIT:
        memory.popitem(last=False)
    return value

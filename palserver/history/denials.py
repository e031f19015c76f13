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
MAX_WINDOW_S = 16 * WINDOW_S
"""While the repetitions go on, each window is twice as long as the one before."""

MAX_NEW_GROUPS = 200
"""From one address at once; it gets another one in each `WINDOW_S`."""

CACHE_TTL_S = HOUR_S
MAX_CACHE_ENTRIES = 20_000

SHORTAGE_REASONS = frozenset({"seats-taken", "reserved", "too-many-asked"})

UNLICENSED = "(not licensed)"
"""The one row of all features that the license lacks."""

OTHER_USERS = "(other users)"

Known = TypeVar("Known")


class CountedEvent(NamedTuple):
    """What the history counts for an event. ``user`` is None if only the feature has a row.

    ``host`` is a `host_key`, or empty with such a ``user``.
    """

    event_type: str
    feature: str
    user: str | None
    no_seat: bool = False
    host: str = ""


class _DenialGroup:
    """Denials that are listed together. ``window_s`` is 0 while no window is open."""

    def __init__(self, last: UsageEvent, *, is_overflow: bool = False) -> None:
        self.last, self.is_overflow = last, is_overflow
        self.repeats, self.window_s = 0, 0.0


class DenialAggregator:
    """What a server remembers of recent denials. ``now`` is in seconds."""

    def __init__(self) -> None:
        # Each with the time of its last use, the oldest first.
        self._groups: OrderedDict[Hashable, tuple[float, _DenialGroup]] = OrderedDict()
        self._unserved_jobs: OrderedDict[Hashable, tuple[float, bool]] = OrderedDict()
        # The queued checkouts that more seats would not help.
        self._queued_by_rule: OrderedDict[Hashable, tuple[float, bool]] = OrderedDict()
        # The queued checkouts that count under `OTHER_USERS`.
        self._queued_as_other: OrderedDict[Hashable, tuple[float, bool]] = OrderedDict()
        # When an address may bring `MAX_NEW_GROUPS` again.
        self._refilled_at: OrderedDict[Hashable, tuple[float, float]] = OrderedDict()
        self._windows: list[tuple[float, int, _DenialGroup]] = []
        self._tiebreaker = count()

    def aggregate(
        self, events: Iterable[UsageEvent], licensed: Container[str], now: float
    ) -> tuple[list[UsageEvent], list[CountedEvent]]:
        """Return the events to list, and what the history counts."""
        listed, counts = [], []
        for event in events:
            word, feature, user = event.kind, event.feature, str(event.holder["user"])
            if word == "DENIED":
                kind = self._get_group(event, now)
                counts.append(self._count_denial(event, kind, licensed, now))
                if kind.window_s:
                    kind.last, kind.repeats = event, kind.repeats + 1
                    continue
                self._open_window(kind, WINDOW_S, now)
            elif word == "DEQUEUED" and event.reason:
                # It has left the queue without a seat.
                is_capped = self._queued_by_rule.pop(event.checkout.id, None)
                no_seat = not is_capped and self._record_unserved(_job_key(event), now)
                if self._queued_as_other.pop(event.checkout.id, None):
                    user = OTHER_USERS
                counts.append(
                    CountedEvent(word, feature, user, no_seat, _event_host_key(event, user))
                )
            elif word in {"OUT", "QUEUED"}:
                if word == "QUEUED" and self._get_group(event, now).is_overflow:
                    user = OTHER_USERS
                    _cache_put(self._queued_as_other, event.checkout.id, value=True, now=now)
                counts.append(CountedEvent(word, feature, user, host=_event_host_key(event, user)))
                if word == "QUEUED" and get_denial_reason(event) not in SHORTAGE_REASONS:
                    _cache_put(self._queued_by_rule, event.checkout.id, value=True, now=now)
            listed.append(event)
        return listed, counts

    def pop_summaries(self, now: float, *, flush_all: bool = False) -> list[UsageEvent]:
        """Return one event for each window that has ended; with ``is_last``, end all."""
        folded = []
        while self._windows and (flush_all or self._windows[0][0] <= now):
            kind = heappop(self._windows)[2]
            repeats, window_s = kind.repeats, kind.window_s
            kind.repeats, kind.window_s = 0, 0.0
            if repeats:
                details = {
                    **kind.last.details,
                    "others" if kind.is_overflow else "repeats": repeats,
                }
                folded.append(replace(kind.last, details=details))
                if not flush_all:
                    self._open_window(kind, min(2 * window_s, MAX_WINDOW_S), now)
        return folded

    def _open_window(self, kind: _DenialGroup, window_s: float, now: float) -> None:
        kind.window_s = window_s
        heappush(self._windows, (now + window_s, next(self._tiebreaker), kind))

    def _get_group(self, denial: UsageEvent, now: float) -> _DenialGroup:
        holder, address = denial.holder, denial.address
        key: Hashable = (
            denial.feature,
            holder["user"],
            holder["host"],
            address,
            get_denial_reason(denial),
        )
        kind = _cache_get(self._groups, key, now)
        if kind is None and not self._allow_new_group(address, now):
            key = address
            kind = _cache_get(self._groups, key, now) or _DenialGroup(last=denial, is_overflow=True)
        return _cache_put(self._groups, key, kind or _DenialGroup(last=denial), now)

    def _allow_new_group(self, address: str, now: float) -> bool:
        full_at = max(self._refilled_at.get(address, (now, LONG_AGO))[1], now) + WINDOW_S
        if full_at > now + MAX_NEW_GROUPS * WINDOW_S:
            return False
        _cache_put(self._refilled_at, address, full_at, now)
        return True

    def _count_denial(
        self, denial: UsageEvent, kind: _DenialGroup, licensed: Container[str], now: float
    ) -> CountedEvent:
        if denial.feature not in licensed:
            return CountedEvent("DENIED", UNLICENSED, None)
        user, job = str(denial.holder["user"]), _job_key(denial)
        if kind.is_overflow:
            user, job = OTHER_USERS, (denial.feature, denial.address)
        no_seat = get_denial_reason(denial) in SHORTAGE_REASONS and self._record_unserved(job, now)
        return CountedEvent("DENIED", denial.feature, user, no_seat, _event_host_key(denial, user))

    def _record_unserved(self, job: Hashable, now: float) -> bool:
        is_known = _cache_get(self._unserved_jobs, job, now)
        _cache_put(self._unserved_jobs, job, value=True, now=now)
        return not is_known


def get_denial_reason(denial: UsageEvent) -> str:
    """Return why a checkout was denied or queued, such as ``seats-taken``."""
    return str(denial.details["type"]).rpartition(":")[2]


def _event_host_key(event: UsageEvent, user: str) -> str:
    """A loop over names must not bring a row for each host either."""
    return host_key(event.address, "" if user == OTHER_USERS else event.holder.get("host", ""))


def _job_key(event: UsageEvent) -> Hashable:
    holder = event.holder
    return event.feature, holder["user"], holder["host"], holder.get("pid")


def _cache_get(
    memory: OrderedDict[Hashable, tuple[float, Known]], key: Hashable, now: float
) -> Known | None:
    found = memory.get(key)
    return found[1] if found and now < found[0] + CACHE_TTL_S else None


def _cache_put(
    memory: OrderedDict[Hashable, tuple[float, Known]], key: Hashable, value: Known, now: float
) -> Known:
    memory[key] = now, value
    memory.move_to_end(key)
    if len(memory) > MAX_CACHE_ENTRIES:
        memory.popitem(last=False)
    return value

"""Aggregate repeated denials, so that a retry loop cannot flood the logs or history. No I/O.

Identical denials form a group. The first is logged immediately, and its repeats are summarized at
the end of a time window. An address that creates too many groups gets a single overflow group.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Container, Hashable, Iterable
from dataclasses import replace
from heapq import heappop, heappush
from itertools import count
from typing import NamedTuple, TypeVar

from palserver.history.groups import host_key
from palserver.history.usage_counter import RULE_WAITS, SEAT_WAITS
from palserver.licensing.usage_log import UsageEvent
from palserver.model.requests import Checkout
from palserver.model.timing import HOUR_S, LONG_AGO

WINDOW_S = 60.0
MAX_WINDOW_S = 16 * WINDOW_S
"""The window doubles up to this length while the repeats continue."""

MAX_NEW_GROUPS = 200
"""The burst limit per address. It refills by one group per `WINDOW_S`."""

CACHE_TTL_S = HOUR_S
MAX_CACHE_ENTRIES = 20_000

SHORTAGE_REASONS = frozenset({"seats-taken", "reserved", "too-many-asked"})

UNLICENSED = "(not licensed)"
"""The placeholder under which all unlicensed features are counted."""

OTHER_USERS = "(other users)"

Value = TypeVar("Value")

_LruCache = OrderedDict[Hashable, tuple[float, Value]]
"""Maps a key to (time of last use, value), least recently used first."""


class CountedEvent(NamedTuple):
    """An event as the usage history counts it.

    ``host`` is a `host_key`. If only the feature's total is affected, it is empty and ``user`` is
    None. ``no_seat`` marks a job that more seats would have served.
    """

    event_type: str
    feature: str
    user: str | None
    no_seat: bool = False
    host: str = ""


class _DenialGroup:
    """Denials that are logged together. ``window_s`` is 0 while no window is open."""

    def __init__(self, last: UsageEvent, *, is_overflow: bool = False) -> None:
        self.last = last
        self.is_overflow = is_overflow
        self.repeats = 0
        self.window_s = 0.0


class DenialAggregator:
    """Suppresses repeated denials, and summarizes them periodically. Times are in seconds."""

    def __init__(self) -> None:
        """Set up bounded caches, so that a client retrying a checkout cannot flood the logs."""
        # Identical denials form a group, which is logged once per time window.
        self._groups: _LruCache[_DenialGroup] = OrderedDict()
        # Client processes that have already been counted as not getting a seat.
        self._unserved_jobs: _LruCache[bool] = OrderedDict()
        # Checkouts that were queued by an access rule, rather than a seat shortage.
        self._queued_by_rule: _LruCache[bool] = OrderedDict()
        # Queued checkouts from rate-limited addresses, which are counted without a user name.
        self._queued_anonymously: _LruCache[bool] = OrderedDict()
        # Processes that queued for one of several editions, and whether they have a seat since.
        self._edition_waits: _LruCache[bool] = OrderedDict()
        # A token bucket per address limits new groups. This is when each bucket is full again.
        self._refilled_at: _LruCache[float] = OrderedDict()
        # A heap of the open time windows, as (end time, tiebreaker, group).
        self._windows: list[tuple[float, int, _DenialGroup]] = []
        self._tiebreaker = count()

    def aggregate(
        self, events: Iterable[UsageEvent], licensed_features: Container[str], now: float
    ) -> tuple[list[UsageEvent], list[CountedEvent]]:
        """Split license events into (events to log, events to count in the usage statistics).

        Every denial is counted, but only the first of its kind in a time window is logged.
        """
        to_log = []
        to_count = []
        for event in events:
            user = str(event.holder["user"])
            if event.kind == "DENIED":
                group = self._get_group(event, now)
                to_count.append(self._count_denial(event, group, licensed_features, now))
                if group.window_s:  # A repeat, which is summarized when the window closes.
                    group.last = event
                    group.repeats += 1
                    continue
                self._open_window(group, WINDOW_S, now)
            elif event.kind == "DEQUEUED" and event.reason:  # Left the queue without a seat.
                to_count.append(self._count_abandoned(event, user, now))
            elif event.kind == "QUEUED":
                to_count += [self._count_queued(event, user, now), _count_wait_cause(event)]
            elif event.kind == "OUT":  # A successful checkout.
                if self._edition_waits and (process := _process_key(event)) in self._edition_waits:
                    _cache_put(self._edition_waits, process, value=True, now=now)
                host = _event_host_key(event, user)
                to_count.append(CountedEvent("OUT", event.feature, user, host=host))
            to_log.append(event)
        return to_log, to_count

    def pop_summaries(self, now: float, *, flush_all: bool = False) -> list[UsageEvent]:
        """Close expired aggregation windows, and return a summary event for each with repeats.

        While a denial keeps repeating, its window doubles, so that it is logged less and less
        often. ``flush_all`` closes all windows for good.
        """
        summaries = []
        while self._windows and (flush_all or self._windows[0][0] <= now):
            _, _, group = heappop(self._windows)
            repeats, group.repeats = group.repeats, 0
            window_s, group.window_s = group.window_s, 0.0
            if repeats:
                # An overflow group holds unrelated denials, rather than repeats of one.
                count_field = "others" if group.is_overflow else "repeats"
                details = {**group.last.details, count_field: repeats}
                summaries.append(replace(group.last, details=details))
                if not flush_all:
                    self._open_window(group, min(2 * window_s, MAX_WINDOW_S), now)
        return summaries

    def _open_window(self, group: _DenialGroup, window_s: float, now: float) -> None:
        group.window_s = window_s
        heappush(self._windows, (now + window_s, next(self._tiebreaker), group))

    def _get_group(self, denial: UsageEvent, now: float) -> _DenialGroup:
        """Find or create the group of identical denials, which share one log entry."""
        holder = denial.holder
        address = denial.address
        reason = get_denial_reason(denial)
        key: Hashable = (denial.feature, holder["user"], holder["host"], address, reason)
        group = _cache_get(self._groups, key, now)
        if group is None and not self._allow_new_group(address, now):
            # This address has too many distinct denials, so put the rest in one overflow group.
            key = address
            group = _cache_get(self._groups, key, now) or _DenialGroup(denial, is_overflow=True)
        return _cache_put(self._groups, key, group or _DenialGroup(denial), now)

    def _allow_new_group(self, address: str, now: float) -> bool:
        refilled_at = max(self._refilled_at.get(address, (now, LONG_AGO))[1], now) + WINDOW_S
        if refilled_at > now + MAX_NEW_GROUPS * WINDOW_S:
            return False
        _cache_put(self._refilled_at, address, refilled_at, now)
        return True

    def _count_denial(
        self, denial: UsageEvent, group: _DenialGroup, licensed_features: Container[str], now: float
    ) -> CountedEvent:
        """Convert a denied license checkout into an entry for the usage statistics.

        Clients choose the feature and user names. To bound the number of database rows, unknown
        features and users at a rate-limited address are counted under placeholder names.
        """
        if denial.feature not in licensed_features:
            return CountedEvent("DENIED", UNLICENSED, None)
        user = str(denial.holder["user"])
        client = _job_key(denial)
        if group.is_overflow:  # The address has exceeded its rate limit.
            user = OTHER_USERS
            client = (denial.feature, denial.address)
        # Count a seat shortage once per client process, however often it retries.
        is_shortage = get_denial_reason(denial) in SHORTAGE_REASONS
        is_new_shortage = is_shortage and self._record_shortage_if_new(client, now)
        host = _event_host_key(denial, user)
        return CountedEvent("DENIED", denial.feature, user, no_seat=is_new_shortage, host=host)

    def _count_queued(self, event: UsageEvent, user: str, now: float) -> CountedEvent:
        """Count a queued checkout, and remember how to count it if it is abandoned."""
        if self._get_group(event, now).is_overflow:
            user = OTHER_USERS
            _cache_put(self._queued_anonymously, event.checkout.id, value=True, now=now)
        if get_denial_reason(event) not in SHORTAGE_REASONS:
            _cache_put(self._queued_by_rule, event.checkout.id, value=True, now=now)
        if _is_tentative(event):
            _cache_put(self._edition_waits, _process_key(event), value=False, now=now)
        return CountedEvent("QUEUED", event.feature, user, host=_event_host_key(event, user))

    def _count_abandoned(self, event: UsageEvent, user: str, now: float) -> CountedEvent:
        """Count a checkout that left the queue without a seat."""
        was_queued_by_rule = self._queued_by_rule.pop(event.checkout.id, None)
        has_other_edition = _is_tentative(event) and _cache_get(
            self._edition_waits, _process_key(event), now
        )
        is_shortage = not (was_queued_by_rule or has_other_edition)
        no_seat = is_shortage and self._record_shortage_if_new(_job_key(event), now)
        if self._queued_anonymously.pop(event.checkout.id, None):
            user = OTHER_USERS
        return CountedEvent("DEQUEUED", event.feature, user, no_seat, _event_host_key(event, user))

    def _record_shortage_if_new(self, job: Hashable, now: float) -> bool:
        """Record that a job got no seat, and return True unless it was counted recently."""
        is_known = _cache_get(self._unserved_jobs, job, now)
        _cache_put(self._unserved_jobs, job, value=True, now=now)
        return not is_known


def get_denial_reason(denial: UsageEvent) -> str:
    """Return why a checkout was denied or queued, such as ``seats-taken``."""
    return str(denial.details["type"]).rpartition(":")[2]


def _count_wait_cause(event: UsageEvent) -> CountedEvent:
    cause = SEAT_WAITS if get_denial_reason(event) in SHORTAGE_REASONS else RULE_WAITS
    return CountedEvent("QUEUED", event.feature + cause, None)


def _event_host_key(event: UsageEvent, user: str) -> str:
    """Return an event's `host_key`. Overflow events omit the host name, to bound the row count."""
    return host_key(event.address, "" if user == OTHER_USERS else event.holder.get("host", ""))


def _is_tentative(event: UsageEvent) -> bool:
    return isinstance(event.checkout, Checkout) and event.checkout.is_tentative


def _process_key(event: UsageEvent) -> Hashable:
    holder = event.holder
    return holder["user"], holder["host"], holder.get("pid")


def _job_key(event: UsageEvent) -> Hashable:
    return event.feature, _process_key(event)


def _cache_get(cache: _LruCache[Value], key: Hashable, now: float) -> Value | None:
    entry = cache.get(key)
    return entry[1] if entry and now < entry[0] + CACHE_TTL_S else None


def _cache_put(cache: _LruCache[Value], key: Hashable, value: Value, now: float) -> Value:
    cache[key] = now, value
    cache.move_to_end(key)
    if len(cache) > MAX_CACHE_ENTRIES:
        cache.popitem(last=False)
    return value

"""The console's searchable list of held, borrowed and queued checkouts, cached for all visitors."""

from __future__ import annotations

import asyncio
import re
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import Any, NamedTuple

from palserver import clock
from palserver.licensing.handlers.usage_report import MAX_PAGE_ENTRIES
from palserver.licensing.tracking.lingering import is_lingering
from palserver.licensing.tracking.queue import QUEUE_POOL_PREFIX, is_queue_record
from palserver.licensing.tracking.removal import REMOVED_POOL
from palserver.licensing.tracking.sharing import get_feature, is_group_member
from palserver.model.requests import ADDRESS_KEY
from palserver.model.seats import SeatRecord, require_grant
from palserver.node.node import ServerNode

BATCH_SIZE = 250
"""Rows to build before yielding to the event loop: about a millisecond of work."""

CACHE_TTL_FACTOR = 20
"""The cache lifetime as a multiple of the build time, which limits rebuilds to 5% of CPU time."""


class CheckoutRow(NamedTuple):
    """A checkout as shown in the console. Its ID is deliberately omitted.

    Attributes:
        state: ``held``, ``borrowed``, ``lingering``, ``shared`` (DUP_GROUP) or ``queued``.
        search_text: Text to match searches against, limited to what the usage report exposes.
        queue_position: Starts at 1, and is 0 unless queued.
    """

    state: str
    user: str
    host: str
    app: str
    address: str
    version: str
    seats: int
    since_s: float
    until_s: float
    search_text: str
    queue_position: int = 0


def _natural_sort_key(text: str) -> str:
    """Return a key that sorts ``ws-9`` before ``WS-10``, and 10.0.0.9 before 10.0.0.10."""
    return _NUMBER.sub(lambda match: match[0].zfill(12), text.casefold())


_NUMBER = re.compile("[0-9]+")

SORT_KEYS: Mapping[str, Callable[[CheckoutRow], Any]] = {
    "user": lambda row: _natural_sort_key(row.user),
    "host": lambda row: _natural_sort_key(row.host),
    "address": lambda row: _natural_sort_key(row.address),
    "program": lambda row: _natural_sort_key(f"{row.app} {row.version}"),
    "seats": attrgetter("seats"),
    "age": lambda row: -row.since_s,
    "state": attrgetter("state", "until_s", "queue_position"),
}


class FeatureCheckouts:
    """The rows for one feature: its holders, oldest first, followed by its queue.

    Attributes:
        counts: The number of seats in each state. For ``queued``, the number of checkouts.
    """

    def __init__(self) -> None:
        self.counts = Counter[str]()
        self._queue: list[CheckoutRow] = []
        self._holders: list[CheckoutRow] = []
        self._public_holders: list[CheckoutRow] = []
        self._sort_cache: dict[tuple[str, bool], list[CheckoutRow]] = {}

    def add(self, row: CheckoutRow) -> None:
        """Add the next checkout."""
        if row.state == "queued":
            self._queue.append(row._replace(queue_position=len(self._queue) + 1))
        else:
            self._holders.append(row)
            self._public_holders += [row] if row.state != "shared" else []
        self.counts[row.state] += 1 if row.state == "queued" else row.seats

    def search(self, words: Sequence[str], order: str, *, is_admin: bool) -> list[CheckoutRow]:
        """Return those that have each of these words, or are in that state.

        Only an administrator sees, or can search or sort by, what the usage report leaves out:
        addresses, shared seats, and the end of a long queue. ``order`` is one of `SORT_KEYS`, after a
        minus for the reverse; any other leaves the list as it is.
        """
        found = (
            self._holders + self._queue
            if is_admin
            else self._public_holders + self._queue[:MAX_PAGE_ENTRIES]
        )
        column = order.removeprefix("-")
        if column in SORT_KEYS and (is_admin or column != "address"):
            if (order, is_admin) not in self._sort_cache:
                found.sort(key=SORT_KEYS[column], reverse=column != order)
                self._sort_cache[order, is_admin] = found
            found = self._sort_cache[order, is_admin]
        for word in words:
            found = [
                row
                for row in found
                if word in row.search_text
                or word == row.state
                or (is_admin and word in row.address)
            ]
        return found


class CheckoutListCache:
    """Caches the rows built from the master's seat table, or from a standby's replica."""

    def __init__(self, node: ServerNode) -> None:
        self._node = node
        self._lock = asyncio.Lock()
        self._by_feature: Mapping[str, FeatureCheckouts] = {}
        self._expires_at = 0.0

    async def read(self) -> Mapping[str, FeatureCheckouts]:
        """Return the checkouts by feature. For a large table, they can be a few seconds old."""
        async with self._lock:
            if clock.elapsed_s() >= self._expires_at:
                self._by_feature, cpu_time_s = await _group_by_feature(
                    list(self._node.held_checkouts())
                )
                self._expires_at = clock.elapsed_s() + CACHE_TTL_FACTOR * cpu_time_s
        return self._by_feature


async def _group_by_feature(seats: list[SeatRecord]) -> tuple[dict[str, FeatureCheckouts], float]:
    found: dict[str, FeatureCheckouts] = defaultdict(FeatureCheckouts)
    seats.sort(key=attrgetter("seq"))
    cost_s = 0.0
    for start in range(0, len(seats), BATCH_SIZE):
        began = time.thread_time()
        for seat in seats[start : start + BATCH_SIZE]:
            if seat.feature != REMOVED_POOL:
                found[get_feature(seat).removeprefix(QUEUE_POOL_PREFIX)].add(_build_row(seat))
        cost_s += time.thread_time() - began
        await asyncio.sleep(0)
    return dict(found), cost_s


def _build_row(seat: SeatRecord) -> CheckoutRow:
    grant = require_grant(seat)
    holder = grant.holder_with_metadata
    address, seats = holder.get(ADDRESS_KEY, ""), grant.count
    if is_queue_record(seat):
        state, address, seats = "queued", holder.get("address", ""), holder["count"]
        holder = holder["holder"]
    elif grant.borrowed_until:
        state = "borrowed"
    else:
        state = (
            "shared" if is_group_member(seat) else "lingering" if is_lingering(grant) else "held"
        )
    user, host, app = holder.get("user", ""), holder.get("host", ""), holder.get("app", "")
    words = f"{user}@{host} {app}".casefold()
    times = grant.granted_at, grant.borrowed_until
    # A checkout without a version asks for version 0.
    version = "" if grant.version == "0" else grant.version
    return CheckoutRow(state, user, host, app, address, version, seats, *times, words)

"""Who holds, has borrowed or waits for seats: a list that all visitors share, and its search."""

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

DECODED_AT_ONCE = 250
"""About a millisecond of the event loop."""

KEPT_TIMES = 20
"""The list is kept this many times as long as it took to make: 5 % of the server's time at most."""


class CheckoutRow(NamedTuple):
    """A checkout, without its id.

    Attributes:
        state: ``held``, ``borrowed``, ``lingering``, ``shared`` (DUP_GROUP) or ``queued``.
        words: What a search finds it by; only what the usage report has.
        place: In the queue, from 1.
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
    words: str
    place: int = 0


def _as_people_sort(text: str) -> str:
    """Return a key by which ``ws-9`` comes before ``WS-10``, and 10.0.0.9 before 10.0.0.10."""
    return _NUMBER.sub(lambda found: found[0].zfill(12), text.casefold())


_NUMBER = re.compile("[0-9]+")

ORDERS: Mapping[str, Callable[[CheckoutRow], Any]] = {
    "user": lambda one: _as_people_sort(one.user),
    "host": lambda one: _as_people_sort(one.host),
    "address": lambda one: _as_people_sort(one.address),
    "program": lambda one: _as_people_sort(f"{one.app} {one.version}"),
    "seats": attrgetter("seats"),
    "age": lambda one: -one.since_s,
    "state": attrgetter("state", "until_s", "place"),
}


class FeatureCheckouts:
    """The checkouts of one feature: the holders, the oldest first, and then the queue.

    Attributes:
        counts: By state, the seats; of the queue, the checkouts.
    """

    def __init__(self) -> None:
        self.counts = Counter[str]()
        self._queue: list[CheckoutRow] = []
        self._all: list[CheckoutRow] = []
        self._public: list[CheckoutRow] = []
        self._sorted: dict[tuple[str, bool], list[CheckoutRow]] = {}

    def add(self, one: CheckoutRow) -> None:
        """Add the next checkout."""
        if one.state == "queued":
            self._queue.append(one._replace(place=len(self._queue) + 1))
        else:
            self._all.append(one)
            self._public += [one] if one.state != "shared" else []
        self.counts[one.state] += 1 if one.state == "queued" else one.seats

    def search(self, words: Sequence[str], order: str, *, is_admin: bool) -> list[CheckoutRow]:
        """Return those that have each of these words, or are in that state.

        Only an administrator sees, or can search or sort by, what the usage report leaves out:
        addresses, shared seats, and the end of a long queue. ``order`` is one of `ORDERS`, after a
        minus for the reverse; any other leaves the list as it is.
        """
        found = (
            self._all + self._queue if is_admin else self._public + self._queue[:MAX_PAGE_ENTRIES]
        )
        column = order.removeprefix("-")
        if column in ORDERS and (is_admin or column != "address"):
            if (order, is_admin) not in self._sorted:
                found.sort(key=ORDERS[column], reverse=column != order)
                self._sorted[order, is_admin] = found
            found = self._sorted[order, is_admin]
        for word in words:
            found = [
                one
                for one in found
                if word in one.words or word == one.state or (is_admin and word in one.address)
            ]
        return found


class CheckoutListCache:
    """Reads the seats of a master, or the copy that a standby follows."""

    def __init__(self, node: ServerNode) -> None:
        self._node, self._reading = node, asyncio.Lock()
        self._holdings: Mapping[str, FeatureCheckouts] = {}
        self._good_until = 0.0

    async def read(self) -> Mapping[str, FeatureCheckouts]:
        """Return the list by feature; that of a large table can be a few seconds old."""
        async with self._reading:
            if clock.elapsed_s() >= self._good_until:
                self._holdings, cost_s = await _decode(list(self._node.held_checkouts()))
                self._good_until = clock.elapsed_s() + KEPT_TIMES * cost_s
        return self._holdings


async def _decode(seats: list[SeatRecord]) -> tuple[dict[str, FeatureCheckouts], float]:
    found: dict[str, FeatureCheckouts] = defaultdict(FeatureCheckouts)
    seats.sort(key=attrgetter("seq"))
    cost_s = 0.0
    for start in range(0, len(seats), DECODED_AT_ONCE):
        began = time.thread_time()
        for seat in seats[start : start + DECODED_AT_ONCE]:
            if seat.feature != REMOVED_POOL:
                found[get_feature(seat).removeprefix(QUEUE_POOL_PREFIX)].add(_holding(seat))
        cost_s += time.thread_time() - began
        await asyncio.sleep(0)
    return dict(found), cost_s


def _holding(seat: SeatRecord) -> CheckoutRow:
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

"""The queues of checkouts that wait for a seat of a feature: first come, first served.

A waiting client repeats its checkout request every few seconds, which is called *polling*. It keeps
its *place* in the queue until it cancels the checkout or stops polling. When a seat becomes free,
the server does not tell the client. It keeps the seat from later checkouts, and grants it when the
client next polls.

Each place is stored as a record of the seat table before the client hears of it, so the queues
survive a failover. These records use a made-up feature name, such as ``line of DRAW``, so that they
count as no seat. Each has a serial number, ``seq``, from which the next master restores the order.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import count, islice

from palserver.model.json_fields import to_json
from palserver.model.requests import Checkout
from palserver.model.seats import RecordVersion, SeatGrant, SeatRecord

MAX_QUEUE_LENGTH = 10_000
"""The most places in one queue. Each costs memory, and no client would wait behind so many."""

QUEUED_PREFIX = "waits:"
"""Prefix of a queued checkout's id in the seat table. No client can use such an id."""

QUEUE_POOL_PREFIX = "line of "
"""The prefix that marks a record of the seat table as a place in a queue, and not a seat.

It stands before the feature's name, as in ``line of DRAW``. No real feature has a blank in its
name.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueEntry:
    """A checkout that waits in a queue.

    ``index`` is the number of the record that stores its place in the seat table. It is not the
    checkout's position in the queue.
    """

    request: Checkout
    index: int


class CheckoutWaitQueue:
    """The queues of all features, in the master's memory.

    Each place in a queue is also stored as a record of the seat table. When a server becomes
    master, it passes the table's records as ``held``, and the queues are rebuilt from them.

    Attributes:
        by_feature: For each feature that has a queue, its entries by checkout id, in order.
    """

    def __init__(self, held: Iterable[SeatRecord]) -> None:
        self.by_feature: dict[str, dict[str, QueueEntry]] = {}
        # The first condition is a fast filter: a new master scans 100,000 records here.
        places = [seat for seat in held if " " in seat.feature and is_queue_record(seat)]
        for seat in sorted(places, key=lambda seat: seat.seq):
            entry = QueueEntry(request=_restore_request(seat), index=seat.index)
            self.by_feature.setdefault(entry.request.feature, {})[entry.request.id] = entry

    def find(self, checkout_id: str) -> Checkout | None:
        """The request that is queued under this id."""
        for queue in self.by_feature.values():
            if checkout_id in queue:
                return queue[checkout_id].request
        return None

    def enqueue(self, request: Checkout) -> QueueEntry | None:
        """Add a checkout to the end of its feature's queue; return None if the queue is full."""
        queue = self.by_feature.setdefault(request.feature, {})
        if len(queue) >= MAX_QUEUE_LENGTH:
            return None
        taken = {entry.index for entry in queue.values()}
        index = next(index for index in count() if index not in taken)
        entry = queue[request.id] = QueueEntry(request=request, index=index)
        return entry

    def position(self, request: Checkout) -> int:
        """The position of a queued request, from 1."""
        return list(self.by_feature[request.feature]).index(request.id) + 1

    def remove(self, checkout_id: str) -> Checkout | None:
        """Remove the request that is queued under this id, and return it."""
        request = self.find(checkout_id)
        if request is not None:
            queue = self.by_feature[request.feature]
            del queue[checkout_id]
            if not queue:
                del self.by_feature[request.feature]
        return request

    def peek(self, feature: str, limit: int) -> list[Checkout]:
        """Return the first ``limit`` checkouts in a feature's queue, in order."""
        entries = self.by_feature.get(feature, {}).values()
        return [entry.request for entry in islice(entries, limit)]

    def length(self, feature: str) -> int:
        """How many requests are queued for this feature."""
        return len(self.by_feature.get(feature, {}))


def is_queue_record(seat: SeatRecord) -> bool:
    """Whether a held record of the seat table stands for a place in a queue, and not for a seat."""
    return seat.feature.startswith(QUEUE_POOL_PREFIX)


def build_queue_record(
    entry: QueueEntry, version: RecordVersion, *, seq: int, ttl_s: float, joined_at: float
) -> SeatRecord:
    """Return the record of the seat table that stores a checkout's place in a queue.

    The place expires when the client has not repeated its request for ``ttl_s`` seconds. ``seq`` is
    a serial number, by which a new master restores the order of the queue. ``joined_at`` is when
    the checkout began to wait, in seconds since 1970.
    """
    request = entry.request
    address = {"address": request.address} if request.address else {}
    grant = SeatGrant(
        id=QUEUED_PREFIX + request.id,
        version=request.version,
        # A place is one record, however many seats are requested.
        count=1,
        holder_json=to_json({"count": request.count, "holder": request.holder, **address}),
        ttl_s=ttl_s,
        granted_at=joined_at,
        nonce=request.nonce,
    )
    return SeatRecord(
        feature=QUEUE_POOL_PREFIX + request.feature,
        index=entry.index,
        version=version,
        seq=seq,
        grant=grant,
    )


def _restore_request(seat: SeatRecord) -> Checkout:
    """Rebuild the request of a queued checkout from the stored record of its place."""
    grant = seat.grant
    if grant is None:
        raise ValueError(f"place {seat.index} of {seat.feature!r} is free")
    queued = grant.holder
    return Checkout(
        id=grant.id.removeprefix(QUEUED_PREFIX),
        feature=seat.feature.removeprefix(QUEUE_POOL_PREFIX),
        version=grant.version,
        count=queued["count"],
        holder=queued["holder"],
        address=queued.get("address", ""),
        queue=True,
        nonce=grant.nonce,
    )

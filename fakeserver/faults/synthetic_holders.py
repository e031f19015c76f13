"""Leases without a client, for the faults ``fill`` and ``double_count``.

The process of the node makes and renews these checkouts itself, through the same function as those
of clients.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

from fakeserver.model.events import Answer
from palserver.model.limits import MAX_IDS_PER_REQUEST
from palserver.model.requests import Checkout, Renew, Request, Return, Usage

HOLDER = {"user": "synthetic", "host": "fakeserver"}
RENEWALS_PER_TTL = 4  # in one lease time: two may come late
MAX_SEATS_PER_CHECKOUT = 1_000  # seats of one checkout, so that no heartbeat is late


class SyntheticSeatHolder:
    """The synthetic holders of one node.

    ``ask`` returns the node's answer to a request, or None if there is none. ``ttl_s`` is the lease
    time in seconds.
    """

    def __init__(
        self, send_request: Callable[[Request], Awaitable[Answer | None]], *, ttl_s: float
    ) -> None:
        self._send_request = send_request
        self._ttl_s = ttl_s
        self._fill_ids: dict[str, str] = {}  # feature: id
        self._duplicate_ids: list[str] = []
        self._task: asyncio.Task[None] | None = None

    async def fill(self, feature: str, checkout_id: str) -> None:
        """Take all free seats under this id, now or as soon as this node serves."""
        self._fill_ids[feature] = checkout_id
        await self._keep_pool_full(feature, checkout_id)
        self._start_renewing()

    async def duplicate_checkout(self, request: Checkout) -> None:
        """Repeat a checkout under another id, if there are free seats."""
        second = replace(request, id=str(uuid.uuid4()), queue=False, may_share=False)
        answer = await self._send_request(second)
        if (
            answer is not None
            and answer.status == 201
            and len(self._duplicate_ids) < MAX_IDS_PER_REQUEST
        ):
            self._duplicate_ids.append(second.id)
            self._start_renewing()

    async def release(self, feature: str | None) -> None:
        """Return what ``fill`` took of a feature; None: what ``double`` took."""
        if feature is None:
            ids, self._duplicate_ids = tuple(self._duplicate_ids), []
            if ids:
                await self._send_request(Return(ids=ids))
        elif feature in self._fill_ids:
            checkout_id = self._fill_ids.pop(feature)
            total, _ = await self._count_seats(feature)
            for part_id in _build_batch_ids(checkout_id, total):
                await self._send_request(Return(ids=(part_id,)))

    def clear(self) -> None:
        """Drop all holders: the lease table is new."""
        self._fill_ids.clear()
        self._duplicate_ids.clear()

    async def close(self) -> None:
        """Stop renewing."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _count_seats(self, feature: str) -> tuple[int, int]:
        """Return all seats of a pool and the free ones; none while this node does not serve."""
        usage = await self._send_request(Usage())
        pools: Any = usage.body["features"] if usage is not None and usage.status == 200 else ()
        for pool in pools:
            if pool["feature"] == feature:
                return pool["total"], pool["total"] - pool["in_use"]
        return 0, 0

    async def _keep_pool_full(self, feature: str, checkout_id: str) -> None:
        """Renew the checkouts that fill a pool, and make those that this master does not know."""
        total, free = await self._count_seats(feature)
        ids = _build_batch_ids(checkout_id, total)
        unknown = await self._renew(ids)
        for part_id in ids:
            if part_id in unknown and free > 0 and self._fill_ids.get(feature) == checkout_id:
                count = min(free, MAX_SEATS_PER_CHECKOUT)
                free -= count
                await self._send_request(
                    Checkout(
                        id=part_id,
                        feature=feature,
                        version="0",
                        count=count,
                        holder=HOLDER,
                        may_share=False,
                    )
                )
                # Filling a large pool takes longer than a lease lasts.
                unknown = await self._renew(ids)

    async def _renew(self, ids: tuple[str, ...]) -> set[str]:
        """Renew leases. Return those that the master does not know."""
        results: Any = {}
        for first in range(0, len(ids), MAX_IDS_PER_REQUEST):
            answer = await self._send_request(Renew(ids=ids[first : first + MAX_IDS_PER_REQUEST]))
            if answer is not None and answer.status == 200:
                results |= answer.body["results"]
        return {checkout_id for checkout_id, result in results.items() if "ttl_s" not in result}

    def _start_renewing(self) -> None:
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._renew_periodically(), name="synthetic holders")

    async def _renew_periodically(self) -> None:
        while self._fill_ids or self._duplicate_ids:
            await asyncio.sleep(self._ttl_s / RENEWALS_PER_TTL)
            gone = await self._renew(tuple(self._duplicate_ids))
            self._duplicate_ids = [each for each in self._duplicate_ids if each not in gone]
            for feature, checkout_id in tuple(self._fill_ids.items()):
                await self._keep_pool_full(feature, checkout_id)


def _build_batch_ids(checkout_id: str, total: int) -> tuple[str, ...]:
    """Return the ids of the checkouts that fill ``total`` seats; the same at each node."""
    firsts = range(MAX_SEATS_PER_CHECKOUT, total, MAX_SEATS_PER_CHECKOUT)
    return (checkout_id, *[f"{checkout_id}+{first}" for first in firsts])

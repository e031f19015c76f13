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
from palserver.model.limits import IDS_LIMIT
from palserver.model.requests import Checkout, Renew, Request, Return, Usage

HOLDER = {"user": "synthetic", "host": "fakeserver"}
RENEWALS = 4  # in one lease time: two may come late
FILLED_AT_ONCE = 1_000  # seats of one checkout, so that no heartbeat is late


class SyntheticHolders:
    """The synthetic holders of one node.

    ``ask`` returns the node's answer to a request, or None if there is none. ``ttl_s`` is the lease
    time in seconds.
    """

    def __init__(self, ask: Callable[[Request], Awaitable[Answer | None]], *, ttl_s: float) -> None:
        self._ask = ask
        self._ttl_s = ttl_s
        self._fillers: dict[str, str] = {}  # feature: id
        self._doubles: list[str] = []
        self._task: asyncio.Task[None] | None = None

    async def fill(self, feature: str, checkout_id: str) -> None:
        """Take all free seats under this id, now or as soon as this node serves."""
        self._fillers[feature] = checkout_id
        await self._take(feature, checkout_id)
        self._start_renewing()

    async def double(self, request: Checkout) -> None:
        """Repeat a checkout under another id, if there are free seats."""
        second = replace(request, id=str(uuid.uuid4()), queue=False, may_share=False)
        answer = await self._ask(second)
        if answer is not None and answer.status == 201 and len(self._doubles) < IDS_LIMIT:
            self._doubles.append(second.id)
            self._start_renewing()

    async def leave(self, feature: str | None) -> None:
        """Return what ``fill`` took of a feature; None: what ``double`` took."""
        if feature is None:
            ids, self._doubles = tuple(self._doubles), []
            if ids:
                await self._ask(Return(ids=ids))
        elif feature in self._fillers:
            checkout_id = self._fillers.pop(feature)
            total, _ = await self._count(feature)
            for part_id in _part_ids(checkout_id, total):
                await self._ask(Return(ids=(part_id,)))

    def forget(self) -> None:
        """Drop all holders: the lease table is new."""
        self._fillers.clear()
        self._doubles.clear()

    async def close(self) -> None:
        """Stop renewing."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _count(self, feature: str) -> tuple[int, int]:
        """Return all seats of a pool and the free ones; none while this node does not serve."""
        usage = await self._ask(Usage())
        pools: Any = usage.body["features"] if usage is not None and usage.status == 200 else ()
        for pool in pools:
            if pool["feature"] == feature:
                return pool["total"], pool["total"] - pool["in_use"]
        return 0, 0

    async def _take(self, feature: str, checkout_id: str) -> None:
        """Renew the checkouts that fill a pool, and make those that this master does not know."""
        total, free = await self._count(feature)
        ids = _part_ids(checkout_id, total)
        unknown = await self._renew(ids)
        for part_id in ids:
            if part_id in unknown and free > 0 and self._fillers.get(feature) == checkout_id:
                count = min(free, FILLED_AT_ONCE)
                free -= count
                await self._ask(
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
        for first in range(0, len(ids), IDS_LIMIT):
            answer = await self._ask(Renew(ids=ids[first : first + IDS_LIMIT]))
            if answer is not None and answer.status == 200:
                results |= answer.body["results"]
        return {checkout_id for checkout_id, result in results.items() if "ttl_s" not in result}

    def _start_renewing(self) -> None:
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._renew_periodically(), name="synthetic holders")

    async def _renew_periodically(self) -> None:
        while self._fillers or self._doubles:
            await asyncio.sleep(self._ttl_s / RENEWALS)
            gone = await self._renew(tuple(self._doubles))
            self._doubles = [each for each in self._doubles if each not in gone]
            for feature, checkout_id in tuple(self._fillers.items()):
                await self._take(feature, checkout_id)


def _part_ids(checkout_id: str, total: int) -> tuple[str, ...]:
    """Return the ids of the checkouts that fill ``total`` seats; the same at each node."""
    firsts = range(FILLED_AT_ONCE, total, FILLED_AT_ONCE)
    return (checkout_id, *[f"{checkout_id}+{first}" for first in firsts])

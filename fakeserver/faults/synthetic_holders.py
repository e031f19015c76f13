"""Seats held without a client, for the ``fill`` and ``double_count`` faults.

The node checks out and renews these seats itself, through the same code path as for clients.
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
RENEWALS_PER_TTL = 4  # Tolerates two late renewals.
MAX_SEATS_PER_CHECKOUT = 1_000  # A larger checkout would delay the node's heartbeats.


class SyntheticSeatHolder:
    """Checks out and renews seats on behalf of a node's faults.

    ``send_request`` returns the node's response, or None if there is none.
    """

    def __init__(
        self, send_request: Callable[[Request], Awaitable[Answer | None]], *, ttl_s: float
    ) -> None:
        self._send_request = send_request
        self._ttl_s = ttl_s
        self._fill_ids: dict[str, str] = {}  # Checkout IDs by feature.
        self._duplicate_ids: list[str] = []
        self._task: asyncio.Task[None] | None = None

    async def fill(self, feature: str, checkout_id: str) -> None:
        """Check out all free seats of a feature, now or as soon as this node becomes master."""
        self._fill_ids[feature] = checkout_id
        await self._keep_pool_full(feature, checkout_id)
        self._start_renewing()

    async def duplicate_checkout(self, request: Checkout) -> None:
        """Repeat a checkout under a new ID, to simulate a server that counts it twice."""
        duplicate = replace(request, id=str(uuid.uuid4()), queue=False, may_share=False)
        response = await self._send_request(duplicate)
        is_granted = response is not None and response.status == 201
        if is_granted and len(self._duplicate_ids) < MAX_IDS_PER_REQUEST:
            self._duplicate_ids.append(duplicate.id)
            self._start_renewing()

    async def release_duplicates(self) -> None:
        """Check in the seats taken by ``duplicate_checkout``."""
        ids = tuple(self._duplicate_ids)
        self._duplicate_ids = []
        if ids:
            await self._send_request(Return(ids=ids))

    async def release_filled(self, feature: str) -> None:
        """Check in the seats of a feature that were taken by ``fill``."""
        if feature in self._fill_ids:
            checkout_id = self._fill_ids.pop(feature)
            total, _ = await self._count_seats(feature)
            for batch_id in _build_batch_ids(checkout_id, total):
                await self._send_request(Return(ids=(batch_id,)))

    def clear(self) -> None:
        """Stop tracking all checkouts, because the seat table is being wiped."""
        self._fill_ids.clear()
        self._duplicate_ids.clear()

    async def close(self) -> None:
        """Stop renewing."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _count_seats(self, feature: str) -> tuple[int, int]:
        """Return a feature's total and free seats, or zeros if this node is not the master."""
        usage = await self._send_request(Usage())
        pools: Any = usage.body["features"] if usage is not None and usage.status == 200 else ()
        for pool in pools:
            if pool["feature"] == feature:
                return pool["total"], pool["total"] - pool["in_use"]
        return 0, 0

    async def _keep_pool_full(self, feature: str, checkout_id: str) -> None:
        """Simulate an exhausted license by holding all free seats of a feature.

        Seats are held in batches. Renew each batch, and check out any that the server is missing.
        """
        total, free = await self._count_seats(feature)
        batch_ids = _build_batch_ids(checkout_id, total)
        missing_ids = await self._renew(batch_ids)
        for batch_id in batch_ids:
            is_fault_active = self._fill_ids.get(feature) == checkout_id
            if batch_id in missing_ids and free > 0 and is_fault_active:
                count = min(free, MAX_SEATS_PER_CHECKOUT)
                free -= count
                checkout = Checkout(
                    id=batch_id,
                    feature=feature,
                    version="0",
                    count=count,
                    holder=HOLDER,
                    may_share=False,
                )
                await self._send_request(checkout)
                # Keep renewing, because filling a large pool takes longer than the lease TTL.
                missing_ids = await self._renew(batch_ids)

    async def _renew(self, ids: tuple[str, ...]) -> set[str]:
        """Renew leases, and return the IDs that the master does not recognize."""
        results: Any = {}
        for start in range(0, len(ids), MAX_IDS_PER_REQUEST):
            response = await self._send_request(Renew(ids=ids[start : start + MAX_IDS_PER_REQUEST]))
            if response is not None and response.status == 200:
                results |= response.body["results"]
        return {checkout_id for checkout_id, result in results.items() if "ttl_s" not in result}

    def _start_renewing(self) -> None:
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._renew_periodically(), name="synthetic holders")

    async def _renew_periodically(self) -> None:
        while self._fill_ids or self._duplicate_ids:
            await asyncio.sleep(self._ttl_s / RENEWALS_PER_TTL)
            lost_ids = await self._renew(tuple(self._duplicate_ids))
            self._duplicate_ids = [
                lease_id for lease_id in self._duplicate_ids if lease_id not in lost_ids
            ]
            for feature, checkout_id in tuple(self._fill_ids.items()):
                await self._keep_pool_full(feature, checkout_id)


def _build_batch_ids(checkout_id: str, total: int) -> tuple[str, ...]:
    """Return one checkout ID per batch of seats. Every node derives the same IDs."""
    offsets = range(MAX_SEATS_PER_CHECKOUT, total, MAX_SEATS_PER_CHECKOUT)
    return (checkout_id, *[f"{checkout_id}+{start}" for start in offsets])

"""Keep garbage collections short on a server with many connections.

A full collection stops every thread while it visits each connection's objects, which at a large
site can outlast the master's etcd lease. Long-lived objects are therefore frozen, so that
collections skip them. Reference counting still frees them, unless they are part of a cycle.

Before a triad server collects the frozen objects too, it waits for a renewal of its etcd lease.
"""

from __future__ import annotations

import gc
import math
import sys
import time
from collections.abc import Awaitable, Callable

from palserver.model.timing import LONG_AGO

MIN_CONNECTIONS = 2_000
"""With fewer connections, a full collection is short enough."""

CHECK_INTERVAL_S = 10.0

MAX_COLLECTION_S = 0.03
"""The survivors of a collection are frozen if it took this much CPU time."""

MAX_GROWTH = 1.5
"""When the memory per connection has grown by this factor, the frozen objects are collected too.

This limits the garbage among them. It mostly happens as clients leave, when it is also cheapest.
"""

GROWTH_CHECKS = 30
"""The growth must last for this many checks, so that a large report does not cause a collection."""


class GarbageCollectionLimiter:
    """Decides when to freeze objects, and when to collect them all. Affects the whole process."""

    def __init__(self, wait_for_lease_renewal: Callable[[], Awaitable[None]]) -> None:
        self._wait_for_lease_renewal = wait_for_lease_renewal
        # The fewest memory blocks per connection since the last full collection.
        self._min_blocks = math.inf
        self._growth_checks = 0
        self._is_frozen = False
        self._checked_at = LONG_AGO

    async def update(self, connections: int) -> None:
        """Freeze or collect if necessary. Call this periodically."""
        if time.monotonic() < self._checked_at + CHECK_INTERVAL_S:
            return
        self._checked_at = time.monotonic()
        if connections < MIN_CONNECTIONS and not self._is_frozen:
            return
        blocks = sys.getallocatedblocks() / max(connections, 1)
        if not blocks:
            return  # With PYTHONMALLOC=malloc, growth would go unnoticed.
        self._min_blocks = min(self._min_blocks, blocks)
        has_grown = blocks > MAX_GROWTH * self._min_blocks
        self._growth_checks = self._growth_checks + 1 if has_grown else 0
        if self._growth_checks >= GROWTH_CHECKS:
            await self._wait_for_lease_renewal()
            gc.unfreeze()
            self._min_blocks = math.inf
            self._is_frozen = False
        started_at = time.thread_time()
        gc.collect()
        if connections >= MIN_CONNECTIONS and time.thread_time() >= started_at + MAX_COLLECTION_S:
            gc.freeze()
            self._is_frozen = True

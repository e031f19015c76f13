"""Let visitors take turns at work that continues in a thread after their request was admitted.

The web server's fair queue only shares the event loop's time, so it admits such requests faster
than they finish. Behind a plain lock, one visitor's backlog would then delay everybody else.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext, suppress
from weakref import WeakValueDictionary

from starlette.requests import ClientDisconnect, Request

MAX_PARALLEL_PER_VISITOR = 4
"""Enough for a few browser tabs, while one visitor cannot occupy all background threads."""


class VisitorQueue:
    """Runs one page's requests one at a time, round-robin by visitor.

    A visitor is a login session, so that administrators behind one proxy each get their own turn,
    or else an IP address.

    With ``is_parallel``, visitors do not wait for each other, and each may run a few requests. That
    suits pages whose duration depends on the query or on other servers, if they require a login.
    """

    def __init__(self, *, is_parallel: bool = False) -> None:
        self._page_lock = nullcontext() if is_parallel else asyncio.Lock()
        self._slots_per_visitor = MAX_PARALLEL_PER_VISITOR if is_parallel else 1
        # An entry disappears with its visitor's last request.
        self._slots: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()

    @asynccontextmanager
    async def take_turn(self, http: Request, session_token: str = "") -> AsyncIterator[None]:
        """Wait for a request's turn, and raise ClientDisconnect if nobody is waiting for it.

        Discards any part of the request body that has not been read.
        """
        visitor = session_token or (http.client.host if http.client else "")
        slots = self._slots.setdefault(visitor, asyncio.Semaphore(self._slots_per_visitor))
        async with slots:
            await _require_connection(http)  # An abandoned request must not cost a whole round.
            async with self._page_lock:
                await _require_connection(http)
                yield


async def _require_connection(http: Request) -> None:
    # `Request.is_disconnected` would stall the event loop once, to import anyio's backend.
    with suppress(TimeoutError):
        async with asyncio.timeout(0):
            message = await http.receive()
            if message["type"] == "http.disconnect":
                raise ClientDisconnect

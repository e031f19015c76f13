"""The cost of a checkout and its return on an event loop, and the throughput of concurrent ones."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from tests.bench.pairs import Row, in_turn, null_node

CALLS = 100  # checkouts and returns, in sequence
AT_ONCE = 32  # tasks, or threads
EACH = 10  # checkouts and returns by each of them

HOLDER = {"user": "ann", "host": "pc7", "display": ":0", "pid": 4711, "app": "risk"}
BODY: dict[str, Any] = {
    "feature": "X",
    "version": "0",
    "count": 1,
    "holder": HOLDER,
    "queue": False,
    "nonce": "0" * 32,
}


def url_of(port: int) -> str:
    """Return the URL where the httpx client takes its seat."""
    return f"http://127.0.0.1:{port}/v1/checkouts/00000000-0000-4000-8000-000000000001"


def checkouts(rounds: int) -> list[Row]:
    """Measure checkouts in sequence and by 32 concurrent tasks.

    The comparison is one ``httpx.AsyncClient`` with the same calls to the same canned server.
    """
    import httpx

    from palclient import AsyncClient

    with null_node() as port, asyncio.Runner() as runner:
        client, other, url = AsyncClient(f"{port}@127.0.0.1"), httpx.AsyncClient(), url_of(port)

        async def ours() -> None:
            await (await client.checkout("X")).checkin()

        async def theirs() -> None:
            (await other.put(url, json=BODY)).json()
            (await other.delete(url)).json()

        def timed(
            tasks: int, each: int, pair: Callable[[], Awaitable[None]]
        ) -> Callable[[], float]:
            return lambda: runner.run(_together(tasks, each, pair)) / (tasks * each)

        rows = []
        for tasks, each, what, goal in (
            (1, CALLS, "checkout and return, awaited : httpx.AsyncClient", "0.6"),
            (AT_ONCE, EACH, f"throughput of {AT_ONCE} tasks : httpx.AsyncClient", ">= 3.0"),
        ):
            us, them = timed(tasks, each, ours), timed(tasks, each, theirs)
            us(), them()  # warm up
            row = in_turn(rounds, us, them, what=what, goal=goal)
            rows.append(row if tasks == 1 else _as_throughput(row))
        runner.run(client.aclose())
        runner.run(other.aclose())
    return rows


def _as_throughput(row: Row) -> Row:
    """Return the row with the ratio of the calls per second, where more is better."""
    assert row.ratio is not None
    return replace(row, ratio=1 / row.ratio)


async def _together(tasks: int, each: int, pair: Callable[[], Awaitable[None]]) -> float:
    """Return the seconds that ``tasks`` tasks need for ``each`` calls each."""

    async def task() -> None:
        for _ in range(each):
            await pair()

    began = time.perf_counter()
    await asyncio.gather(*(task() for _ in range(tasks)))
    return time.perf_counter() - began


def threads(rounds: int) -> list[Row]:
    """Measure 32 threads on one client against 32 on one ``httpx.Client``."""
    import httpx

    from palclient import Client

    with null_node() as port, Client(f"{port}@127.0.0.1") as client, httpx.Client() as other:
        url = url_of(port)

        def ours() -> None:
            client.checkout("X").checkin()

        def theirs() -> None:
            # Under many threads, the pool of httpx now and then closes a connection in use.
            with suppress(httpx.ReadError):
                other.put(url, json=BODY).json()
                other.delete(url).json()

        _abreast(ours), _abreast(theirs)  # warm up
        what = f"throughput of {AT_ONCE} threads : httpx.Client"
        us, them = partial(_abreast, ours), partial(_abreast, theirs)
        return [_as_throughput(in_turn(rounds, us, them, what=what, goal=">= 1.0"))]


def _abreast(pair: Callable[[], None]) -> float:
    """Return the seconds per call while all threads make calls concurrently."""

    def call() -> None:
        for _ in range(EACH):
            pair()

    workers = [threading.Thread(target=call, name=f"bench-{number}") for number in range(AT_ONCE)]
    began = time.perf_counter()
    for thread in workers:
        thread.start()
    for thread in workers:
        thread.join()
    return (time.perf_counter() - began) / (AT_ONCE * EACH)

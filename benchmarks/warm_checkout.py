"""Measure the CPU time of a checkout and check-in on an open connection."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from benchmarks.pairs import TimingRow, measure_pairs, null_node

# Samples are short, so that the machine's speed changes little within a pair.
CALLS_PER_SAMPLE = 4
PAIRS_PER_ROUND = 2
# Applications do some work between their checkouts, so that caches are cold and threads asleep.
PAUSE_S = 0.07


def measure_warm_checkouts(rounds: int) -> list[TimingRow]:
    """Compare the CPU time of a checkout and check-in with two ``httpx.Client`` requests.

    Both send the same bodies to the same stub server.
    """
    import httpx

    from palclient import Client, checkout

    with (
        null_node() as port,
        tempfile.TemporaryDirectory() as directory,
        Client(f"{port}@127.0.0.1") as client,
        httpx.Client() as httpx_client,
    ):
        ini = Path(directory, "palclient.ini")
        ini.write_text(f"[License]\nSERVERNAME={port}@127.0.0.1\n", encoding="ascii")
        url = f"http://127.0.0.1:{port}/v1/checkouts/00000000-0000-4000-8000-000000000001"
        holder = {"user": "ann", "host": "pc7", "display": ":0", "pid": 4711, "app": "risk"}
        body = {
            "feature": "X",
            "version": "0",
            "count": 1,
            "holder": holder,
            "queue": False,
            "nonce": "0" * 32,
        }

        def send_with_httpx() -> None:
            httpx_client.put(url, json=body).json()
            httpx_client.delete(url).json()

        # Name: (the call, its target).
        cases = {
            "checkout(ini=)": (lambda: checkout("X", ini=ini).checkin(), "1.7"),
            "Client.checkout()": (lambda: client.checkout("X").checkin(), "1.45"),
        }
        send_with_httpx()
        for warm_up, _ in cases.values():
            warm_up()
        return [
            measure_pairs(
                PAIRS_PER_ROUND * rounds,
                partial(_measure_cpu_s, call),
                partial(_measure_cpu_s, send_with_httpx),
                label=f"{name} and check-in, {PAUSE_S * 1000:.0f} ms apart : httpx",
                target=target,
            )
            for name, (call, target) in cases.items()
        ]


def _measure_cpu_s(call: Callable[[], None]) -> float:
    """Return the CPU time of one call, including background work in the pause after it."""
    started_at = time.process_time()
    for _ in range(CALLS_PER_SAMPLE):
        call()
        time.sleep(PAUSE_S)
    return (time.process_time() - started_at) / CALLS_PER_SAMPLE

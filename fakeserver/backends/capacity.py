"""Check that a triad's seats fit in this machine's memory."""

from __future__ import annotations

from palclient.platforms.machine import read_memory_bytes

SEAT_BYTES = 3 * 1024
"""The memory that one held seat uses on all three nodes: up to 1 KiB on each."""


def describe_memory_shortage(seats: int) -> str:
    """Return an explanation if this many seats would not fit in memory, or an empty string."""
    limit = read_memory_bytes() // SEAT_BYTES
    if seats <= limit:
        return ""
    return (
        f"{seats} seats do not fit in this machine's memory (the limit is {limit}, at 3 KiB each)"
    )

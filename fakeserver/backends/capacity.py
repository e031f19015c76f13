"""How many seats a triad can hold in the memory of this machine."""

from __future__ import annotations

from palclient.platforms.machine import read_memory_bytes

SEAT_BYTES = 3 * 1024
"""The memory that one held seat uses on all three nodes: up to 1 KiB on each."""


def describe_memory_shortage(seats: int) -> str:
    """Return a message if this many held seats do not fit in memory, else an empty string."""
    most = read_memory_bytes() // SEAT_BYTES
    if seats <= most:
        return ""
    return f"{seats} seats; the memory of this machine holds {most} at most, at 3 KiB each"

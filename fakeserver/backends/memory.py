"""How many seats a triad can hold in the memory of this machine."""

from __future__ import annotations

import os
import sys

SEAT_BYTES = 3 * 1024
"""The memory that one held seat uses on all three nodes (``make bench``)."""


def describe_shortage(seats: int) -> str:
    """Return a message if this many held seats do not fit in memory, else an empty string."""
    most = memory_bytes() // SEAT_BYTES
    if seats <= most:
        return ""
    return f"{seats} seats; the memory of this machine holds {most} at most, at 3 KiB each"


def memory_bytes() -> int:
    """Return the size of the physical memory."""
    if sys.platform == "win32":
        import ctypes

        # MEMORYSTATUSEX: 64 bytes, of which the first are its own size, and the next the total.
        status = (ctypes.c_uint64 * 8)(64)
        ctypes.WinDLL("kernel32").GlobalMemoryStatusEx(status)
        return int(status[1])
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")

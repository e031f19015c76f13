"""``disk_full``: make all writes fail."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskFull:
    """Simulate a full disk: the node grants nothing and reports the reason."""

    name: str = "disk_full"

    def behavior(self) -> Behavior:
        """Fill the disk."""
        return Behavior(is_disk_full=True)

"""Fault definitions, one per module, and the injector that applies them.

Belongs here: a fault with its settings and its behavior, its line in the catalog, what plays it.
Does not: killing and freezing processes (`backends`). docs/project/add-a-fault.md adds a fault.
"""

from typing import TYPE_CHECKING

__all__ = [
    "FAULTS",
    "Blackhole",
    "ClockRate",
    "Cut",
    "DiskFull",
    "DoubleCount",
    "Drip",
    "DropSyn",
    "Expire",
    "FailAt",
    "Fault",
    "Fill",
    "Garbage",
    "LoseReply",
    "Overloaded",
    "Partition",
    "Refuse",
    "Slow",
    "StaleMaster",
    "WrongVersion",
    "fault",
    "from_json",
    "to_json",
]

if TYPE_CHECKING:
    from fakeserver.faults.behavior import Fault
    from fakeserver.faults.catalog import FAULTS, from_json, to_json
    from fakeserver.faults.catalog import read_fault as fault
    from fakeserver.faults.named import (
        Blackhole,
        ClockRate,
        Cut,
        DiskFull,
        DoubleCount,
        Drip,
        DropSyn,
        Expire,
        FailAt,
        Fill,
        Garbage,
        LoseReply,
        Overloaded,
        Partition,
        Refuse,
        Slow,
        StaleMaster,
        WrongVersion,
    )
else:

    def __getattr__(name: str) -> object:
        """Import the names on first use: a node needs none of them."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from fakeserver.faults import catalog, named

        return {**vars(catalog), **vars(named), "fault": catalog.read_fault}[name]

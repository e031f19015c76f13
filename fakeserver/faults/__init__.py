"""Fault definitions, one per module, and the injector that applies them.

See docs/project/add-a-fault.md. Killing and freezing processes belongs in `backends`. These modules
support the faults:

behavior            what a fault can change
settings            validators for fault settings
catalog             the registry of faults, and their JSON form
named               the classes that this package exports
injector            applies the active faults to a node
connections         slow responses and blocked ports
failpoints          the protocol steps at which a node can crash
synthetic_holders   seats held without a client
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
        """Import public names lazily, since node subprocesses do not need them."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from fakeserver.faults import catalog, named

        return {**vars(catalog), **vars(named), "fault": catalog.read_fault}[name]

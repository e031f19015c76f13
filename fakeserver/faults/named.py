"""The fault classes that ``fakeserver.faults`` exports, each tied to one catalog name."""

from __future__ import annotations

from typing import Any

from fakeserver.faults import (
    clock_rate,
    disk_full,
    double_count,
    down,
    drop_syn,
    expire,
    fail_at,
    fill,
    garbage,
    latency,
    limit_data,
    lose_reply,
    overloaded,
    partition,
    slicer,
    stale_master,
    timeout,
    wrong_version,
)


class _FaultAliasMeta(type):
    """Makes a class an alias for its base class, with a different default ``name``.

    As a result, ``Slow(latency_s=1)`` equals the fault that ``node.slow(1)`` adds to
    ``node.faults``, and ``Slow.name`` is a string rather than a slot descriptor.
    """

    name: str

    def __call__(cls, *args: Any, **settings: Any) -> Any:
        return cls.__bases__[0](*args, **{"name": cls.name, **settings})

    def __instancecheck__(cls, fault: object) -> bool:
        return isinstance(fault, cls.__bases__[0])


class Blackhole(timeout.Timeout, metaclass=_FaultAliasMeta):
    """The fault ``blackhole``."""

    name = "blackhole"


class ClockRate(clock_rate.ClockRate, metaclass=_FaultAliasMeta):
    """The fault ``clock_rate``."""

    name = "clock_rate"


class Cut(limit_data.LimitData, metaclass=_FaultAliasMeta):
    """The fault ``cut``."""

    name = "cut"


class DiskFull(disk_full.DiskFull, metaclass=_FaultAliasMeta):
    """The fault ``disk_full``."""

    name = "disk_full"


class DoubleCount(double_count.DoubleCount, metaclass=_FaultAliasMeta):
    """The fault ``double_count``."""

    name = "double_count"


class Drip(slicer.Slicer, metaclass=_FaultAliasMeta):
    """The fault ``drip``."""

    name = "drip"


class DropSyn(drop_syn.DropSyn, metaclass=_FaultAliasMeta):
    """The fault ``drop_syn``."""

    name = "drop_syn"


class Expire(expire.Expire, metaclass=_FaultAliasMeta):
    """The fault ``expire``."""

    name = "expire"


class FailAt(fail_at.FailAt, metaclass=_FaultAliasMeta):
    """The fault ``fail_at``."""

    name = "fail_at"


class Fill(fill.Fill, metaclass=_FaultAliasMeta):
    """The fault ``fill``."""

    name = "fill"


class Garbage(garbage.Garbage, metaclass=_FaultAliasMeta):
    """The fault ``garbage``."""

    name = "garbage"


class LoseReply(lose_reply.LoseReply, metaclass=_FaultAliasMeta):
    """The fault ``lose_reply``."""

    name = "lose_reply"


class Overloaded(overloaded.Overloaded, metaclass=_FaultAliasMeta):
    """The fault ``overloaded``."""

    name = "overloaded"


class Partition(partition.Partition, metaclass=_FaultAliasMeta):
    """The fault ``partition``."""

    name = "partition"


class Refuse(down.Down, metaclass=_FaultAliasMeta):
    """The fault ``refuse``."""

    name = "refuse"


class Slow(latency.Latency, metaclass=_FaultAliasMeta):
    """The fault ``slow``."""

    name = "slow"


class StaleMaster(stale_master.StaleMaster, metaclass=_FaultAliasMeta):
    """The fault ``stale_master``."""

    name = "stale_master"


class WrongVersion(wrong_version.WrongVersion, metaclass=_FaultAliasMeta):
    """The fault ``wrong_version``."""

    name = "wrong_version"

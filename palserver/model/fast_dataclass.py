"""A cheaper dataclass, for values that are made for each request or for each seat."""

from __future__ import annotations

from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, TypeVar, cast, dataclass_transform

Instance = TypeVar("Instance")


@dataclass_transform(frozen_default=True, kw_only_default=True, field_specifiers=(field,))
def fast_dataclass(cls: type[Instance]) -> type[Instance]:
    """Make a slotted, keyword-only dataclass that is frozen for the type checker only.

    With the guard of ``frozen=True`` it takes twice as long to create an instance. Only
    ``__init__`` is generated: compiling the other methods would delay each start.
    All members are compared and shown.
    """
    made: Any = dataclass(slots=True, kw_only=True, eq=False, repr=False)(cls)
    members = attrgetter("__class__", *made.__slots__)
    made.__eq__ = lambda self, other: (
        members(self) == members(other) if type(other) is made else NotImplemented
    )
    made.__hash__ = lambda self: hash(members(self))
    made.__repr__ = _describe
    return cast("type[Instance]", made)


def _describe(value: Any) -> str:
    members = ", ".join([f"{name}={getattr(value, name)!r}" for name in value.__slots__])
    return f"{type(value).__name__}({members})"

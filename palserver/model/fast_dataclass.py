"""A lightweight dataclass for objects that are created per request or per seat."""

from __future__ import annotations

from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, TypeVar, cast, dataclass_transform

Instance = TypeVar("Instance")


@dataclass_transform(frozen_default=True, kw_only_default=True, field_specifiers=(field,))
def fast_dataclass(cls: type[Instance]) -> type[Instance]:
    """Create a slotted, keyword-only dataclass that only type checkers treat as frozen.

    ``frozen=True`` would double the cost of creating an instance. Only ``__init__`` is generated,
    because compiling the other methods slows startup. They are added here, and use all fields.
    """
    new_cls: Any = dataclass(slots=True, kw_only=True, eq=False, repr=False)(cls)
    get_values = attrgetter("__class__", *new_cls.__slots__)
    new_cls.__eq__ = lambda self, other: (
        get_values(self) == get_values(other) if type(other) is new_cls else NotImplemented
    )
    new_cls.__hash__ = lambda self: hash(get_values(self))
    new_cls.__repr__ = _repr
    return cast("type[Instance]", new_cls)


def _repr(value: Any) -> str:
    fields = ", ".join([f"{name}={getattr(value, name)!r}" for name in value.__slots__])
    return f"{type(value).__name__}({fields})"

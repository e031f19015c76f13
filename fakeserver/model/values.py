"""Values of which a node creates many: several for each request, or one for each seat."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TypeVar, dataclass_transform

Instance = TypeVar("Instance")


@dataclass_transform(frozen_default=True, kw_only_default=True, field_specifiers=(field,))
def fast_dataclass(cls: type[Instance]) -> type[Instance]:
    """Make a slotted, keyword-only dataclass that is frozen for the type checker only.

    With the guard of ``frozen=True`` it takes twice as long to create an instance.
    """
    return dataclass(slots=True, kw_only=True, unsafe_hash=True)(cls)

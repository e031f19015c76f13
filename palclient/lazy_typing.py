"""Run-time stand-ins for the parts of ``typing`` that classes need; its import takes 5 ms.

Type checkers see ``typing`` itself.
"""

from __future__ import annotations

__all__ = ["Any", "Generic", "Protocol", "TypeVar"]

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Generic, Protocol, TypeVar
else:

    class Protocol:
        """Stands for ``Protocol`` and ``Generic``, with and without parameters."""

        __slots__ = ()

        def __class_getitem__(cls, _: object) -> type:
            """Return the class: parameters are for type checkers."""
            return cls

    Any = object
    Generic = Protocol

    def TypeVar(name: str, **_: object) -> str:  # noqa: N802 - the name in typing
        """Return the name: type variables are for type checkers."""
        return name

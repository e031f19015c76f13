"""The three roles of a triad, in the order of the SERVER lines in the license file."""

from __future__ import annotations

from enum import Enum


class Role(Enum):
    """A server's fixed position in its triad. The tertiary never becomes master (T2)."""

    PRIMARY = "primary"
    SECONDARY = "secondary"
    TERTIARY = "tertiary"

    # Members are singletons, and Enum's default hash runs Python code on every dict lookup.
    __hash__ = object.__hash__


ROLES = tuple(role.value for role in Role)
"""The names of the roles, in order."""

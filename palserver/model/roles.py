"""The three roles of a triad, in the order of the SERVER lines in the license file."""

from __future__ import annotations

from enum import Enum


class Role(Enum):
    """The place of a server in its triad. The tertiary never becomes master (T2)."""

    PRIMARY = "primary"
    SECONDARY = "secondary"
    TERTIARY = "tertiary"

    # Members are singletons. Enum's own hash runs in Python at every dict lookup.
    __hash__ = object.__hash__


ROLES = tuple(role.value for role in Role)
"""The names of the roles, in order."""

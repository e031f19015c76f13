"""``wrong_key``: sign replies with a key that no license names."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, Signing


@dataclass(frozen=True, slots=True, kw_only=True)
class WrongKey:
    """Sign replies with a key that no license names.

    For a triad with ``signed=True``.
    """

    name: str = "wrong_key"

    def behavior(self) -> Behavior:
        """Use a fixed key; those in licenses are random."""
        return Behavior(signing=Signing(key="5a" * 32))

"""``wrong_key``: sign responses with an unlicensed key."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior, Signing


@dataclass(frozen=True, slots=True, kw_only=True)
class WrongKey:
    """Sign responses with a key that is not in the license.

    Requires a triad with ``signed=True``.
    """

    name: str = "wrong_key"

    def behavior(self) -> Behavior:
        """Use a fixed key, which cannot match the randomly generated ones in the license."""
        return Behavior(signing=Signing(key="5a" * 32))

"""LINGER: after check-in, seats stay reserved for the same user and host for a while.

A lingering seat stays in the seat table under its checkout ID with `LINGER_PREFIX`, and with the
LINGER time as its TTL. Nobody renews that ID, so it expires like any other lease.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from palserver.model.seats import SeatGrant
from palserver.model.timing import CLOCK_DRIFT_MARGIN

LINGER_PREFIX = "lingers:"
"""The ID prefix of a checkout whose seats are lingering. Clients cannot use such IDs."""


def lingering_grant(grant: SeatGrant, linger_s: float) -> SeatGrant:
    """Return a grant that holds a checkout's seats for ``linger_s`` seconds after check-in."""
    # Cancel out the clock drift margin that is added to every TTL, as no client clock is involved.
    ttl_s = linger_s / (1 + CLOCK_DRIFT_MARGIN)
    return replace(grant, id=LINGER_PREFIX + grant.id, ttl_s=ttl_s, borrowed_until=0.0)


def is_lingering(grant: SeatGrant) -> bool:
    """Whether ``grant`` only holds checked-in seats for the LINGER time."""
    return grant.id.startswith(LINGER_PREFIX)


@dataclass(frozen=True, slots=True, kw_only=True)
class LingeringSeatIndex:
    """The indexes of the lingering seats, by feature, user and host."""

    _seats: dict[tuple[str, object, object], set[int]] = field(default_factory=dict)

    def get(self, feature: str, holder: Mapping[str, object]) -> Collection[int]:
        """Return the seats that linger for this holder."""
        return self._seats.get((feature, holder.get("user"), holder.get("host")), ())

    def toggle(self, feature: str, holder: Mapping[str, object], index: int) -> None:
        """Add a seat to a holder's lingering seats, or remove it if already present."""
        key = feature, holder.get("user"), holder.get("host")
        seats = self._seats.setdefault(key, set())
        seats ^= {index}
        if not seats:
            del self._seats[key]

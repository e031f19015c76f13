"""LINGER: returned seats stay taken for a while, and only the same user and host can get them.

A lingering seat stays in the seat table, with `LINGER_PREFIX` before the id of its checkout. Its
ttl is the LINGER time. No client renews that id, so the seat expires like any lease.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace

from palserver.model.seats import SeatGrant
from palserver.model.timing import CLOCK_DRIFT_MARGIN

LINGER_PREFIX = "lingers:"
"""Prefix of a returned checkout's id while its seats linger. No client can use it."""


def lingering_grant(grant: SeatGrant, linger_s: float) -> SeatGrant:
    """Return a grant that keeps the seats of a returned checkout for ``linger_s`` seconds."""
    # The server keeps each lease a little longer than its ttl, in case the client's clock is slow.
    # No client counts the LINGER time, so that margin is taken off here.
    ttl_s = linger_s / (1 + CLOCK_DRIFT_MARGIN)
    return replace(grant, id=LINGER_PREFIX + grant.id, ttl_s=ttl_s, borrowed_until=0.0)


def is_lingering(grant: SeatGrant) -> bool:
    """Whether this grant only keeps returned seats taken for the LINGER time."""
    return grant.id.startswith(LINGER_PREFIX)


@dataclass(frozen=True, slots=True, kw_only=True)
class LingeringSeatIndex:
    """The numbers of the seats that linger, by feature, user and host."""

    _seats: dict[tuple[str, object, object], set[int]] = field(default_factory=dict)

    def get(self, feature: str, holder: Mapping[str, object]) -> Collection[int]:
        """Return the seats that linger for this holder."""
        return self._seats.get((feature, holder.get("user"), holder.get("host")), ())

    def toggle(self, feature: str, holder: Mapping[str, object], index: int) -> None:
        """Add seat number ``index`` to a holder's lingering seats, or remove it if it is there."""
        owner = feature, holder.get("user"), holder.get("host")
        seats = self._seats.setdefault(owner, set())
        seats ^= {index}
        if not seats:
            del self._seats[owner]

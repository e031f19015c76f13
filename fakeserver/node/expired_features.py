"""Deny the checkouts of features that the fault ``expire`` has declared expired."""

from __future__ import annotations

from palserver.licensing.handlers.checkouts import Checkouts, refuse_expired
from palserver.licensing.term_state import TermState
from palserver.model.license_lines import Span
from palserver.model.problems import Outcome
from palserver.model.requests import Checkout


class CheckoutsWithExpired(Checkouts):
    """Denies new checkouts of the ``expired`` features, whatever their license says."""

    def __init__(self, state: TermState, expired: frozenset[str]) -> None:
        super().__init__(state)
        self._expired = expired

    def _eligible_seats(self, request: Checkout, wall_s: float) -> dict[str, list[Span]] | Outcome:
        if request.feature in self._expired:
            return refuse_expired(request.feature)
        return super()._eligible_seats(request, wall_s)

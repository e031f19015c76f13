"""Set seats aside for queued checkouts in a pool whose lines admit different clients.

Elsewhere, `free_seats` only counts the queue's claims. That fails if a qualifier restricts a line:
its free seat would be kept for a queued client who may not use it, and a later request could take
the one seat that this client may use. Here, each queued checkout therefore claims specific seats.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from palserver.licensing.allocation.eligibility import find_eligible_seats
from palserver.licensing.allocation.free_seats import FreeSeatCounter
from palserver.licensing.allocation.pool_view import PoolView
from palserver.licensing.allocation.seat_selector import SeatSelector
from palserver.model.problems import ApiResponse
from palserver.model.requests import Checkout


def claim_seats_for_queue(
    pools: PoolView,
    queue: Iterable[Checkout],
    request: Checkout,
    selector: SeatSelector,
    counter: FreeSeatCounter,
) -> SeatSelector:
    """Return the ``selector`` of ``request`` without the seats that the ``queue`` claims.

    The claims are also added to ``counter``. They stop once too little is left for the request.
    """
    assert pools.rules is not None
    if not _has_enough_seats(selector, request):
        return selector
    # If a checkout finds no seat, neither do later ones that may use the same lines.
    exhausted: set[object] = set()
    for queued in queue:
        denied_lines = pools.rules.find_denied_lines(request.feature, queued.client)
        kind = denied_lines, queued.version, bool(queued.for_s)
        if kind in exhausted or not (claimable := counter.count_claimable(queued)):
            continue
        eligible = find_eligible_seats(queued, pools.config, pools.rules, pools.wall_s)
        if isinstance(eligible, ApiResponse):
            continue
        queued_selector = replace(
            selector,
            holder=queued.holder,
            eligible=[span for spans in eligible.values() for span in spans],
            reusable_indexes=(),
            joined_group="",
        )
        indexes, moves = queued_selector.select_up_to(queued_selector.iter_free_seats(), claimable)
        if len(indexes) < claimable:
            exhausted.add(kind)
        if indexes:
            counter.set_aside(queued, len(indexes))
            claimed = {*indexes, *(move.new_index for move in moves)}
            selector = replace(selector, claimed_indexes={*selector.claimed_indexes, *claimed})
            if not _has_enough_seats(selector, request):
                break
    return selector


def _has_enough_seats(selector: SeatSelector, request: Checkout) -> bool:
    return selector.select(selector.iter_candidates(), request.count) is not None

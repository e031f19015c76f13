"""Which seats a checkout may take at all: features, counts, license lines, options file (G7)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from palserver.licensing.borrowing import borrowable_seats
from palserver.model import license_lines
from palserver.model.limits import SEATS_LIMIT
from palserver.model.node_config import NodeConfig
from palserver.model.problems import ProblemReply, problem
from palserver.model.requests import Checkout

if TYPE_CHECKING:
    from palserver.licensing.option_rules import OptionRules


def eligible_seats(
    request: Checkout, config: NodeConfig, rules: OptionRules | None, wall_s: float
) -> int | ProblemReply:
    """The seats that this checkout may take as soon as they are free, as bits.

    Args:
        request: The checkout.
        config: Pools and license lines.
        rules: The rules of the options file, or None.
        wall_s: Wall clock, in seconds since 1970.

    Returns:
        The seats; or, when no return of a seat could ever help, the refusal.
    """
    feature = request.feature
    total = config.features.get(feature)
    if total is None:
        detail = f"No license names the feature {feature!r}."
        return problem("feature-unknown", detail, feature=feature)
    if request.count < 1:
        return problem("bad-request", f"count must be at least 1, got {request.count}.")
    refused = rules.refusal(feature, request.holder) if rules else None
    seats = license_lines.EVERY_SEAT
    lines = config.lines.get(feature)
    if refused is None and lines:
        refused = license_lines.refusal(feature, lines, request.version, wall_s)
        seats = license_lines.licensed_seats(lines, request.version, wall_s)
    if refused is None and request.for_s:
        borrowable = borrowable_seats(request, config, rules)
        if isinstance(borrowable, ProblemReply):
            return borrowable
        seats &= borrowable
    if lines:
        total = seats.bit_count()
    if refused is None and request.count > min(total, SEATS_LIMIT):
        limit = f"the pool has {total}"
        if request.count <= total:
            limit = f"one checkout takes at most {SEATS_LIMIT}"
        detail = f"{request.count} seats of {feature!r} were requested; {limit}."
        refused = problem("too-many-asked", detail, feature=feature, total=total)
    return refused or seats

"""Who may borrow seats, and until when (B1, B4).

A borrowed seat is a record of the seat table like any other, but it needs no renewals until a time
that the master has chosen.
"""

from __future__ import annotations

from collections.abc import Iterable

from palserver.licensing.rules.option_rules import OptionRules
from palserver.model.license_lines import PoolLine, covers_version
from palserver.model.node_config import NodeConfig
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import Checkout
from palserver.model.seats import SeatGrant
from palserver.model.timing import HOUR_S, NEVER

DEFAULT_BORROW_S = 168 * HOUR_S
"""The longest loan if ``BORROW`` has no number: one week, as in FLEXnet.

It also applies to a feature that the fake triad serves without a license file.
"""

MAX_BORROW_S = 3650 * 24 * HOUR_S
"""The longest loan that a request can ask for: ten years."""


def check_borrow_allowed(
    request: Checkout, config: NodeConfig, rules: OptionRules | None
) -> ApiResponse | None:
    """Return a refusal if the client may not borrow the requested feature; otherwise None."""
    feature = request.feature
    lines = config.lines.get(request.feature, ())
    if config.borrowing_disabled_reason:
        return problem_response("not-borrowable", config.borrowing_disabled_reason, feature=feature)
    refused = rules.check_borrow_access(feature, request.client) if rules else None
    if refused is None and rules and not rules.max_borrow_s(feature):
        detail = f"The options file allows no time for {feature!r} (MAX_BORROW_HOURS)."
        refused = problem_response("not-borrowable", detail, feature=feature)
    if refused is not None or not lines or any(line.max_borrow_s for line in lines):
        return refused
    detail = f"No license line of {feature!r} has the keyword BORROW."
    return problem_response("not-borrowable", detail, feature=feature)


def compute_borrow_expiry(
    request: Checkout, lines: Iterable[PoolLine], rules: OptionRules | None, wall_s: float
) -> float:
    """Return when a loan that begins at ``wall_s`` ends, in seconds since 1970.

    The loan lasts for the requested time, unless a limit ends it earlier. The limits are
    MAX_BORROW_HOURS of the options file, and the BORROW hours and end date of each license line in
    ``lines``.
    """
    lines = [line for line in lines if line.max_borrow_s and line.is_valid_at(wall_s)]
    longest_s = min((line.max_borrow_s for line in lines), default=DEFAULT_BORROW_S)
    if rules is not None:
        longest_s = min(longest_s, rules.max_borrow_s(request.feature))
    end = min((line.until_s for line in lines), default=NEVER)
    return min(wall_s + min(request.for_s, longest_s), end)


def borrow_limit_s(
    request: Checkout, config: NodeConfig, rules: OptionRules | None, wall_s: float
) -> float:
    """Return the longest loan that BORROW and the options file allow this client; 0 for none."""
    lines = config.lines.get(request.feature, ())
    fitting = [
        line.max_borrow_s
        for line in lines
        if line.max_borrow_s and line.is_valid_at(wall_s) and covers_version(line, request.version)
    ]
    longest_s = max(fitting, default=0.0) if lines else DEFAULT_BORROW_S
    if not longest_s or check_borrow_allowed(request, config, rules):
        return 0.0
    return min(longest_s, rules.max_borrow_s(request.feature) if rules else NEVER, MAX_BORROW_S)


def borrow_sharing_fields(
    request: Checkout, line: PoolLine | None, config: NodeConfig
) -> list[str] | None:
    """Return the fields, such as user and host, in which programs must agree to share a loan.

    The fields are those that DUP_GROUP names on the loan's license ``line``. The result is None if
    the line has no DUP_GROUP, and programs then cannot share the loan.

    A loan of several seats, or of a suite's component, may involve further license lines. The
    result then has the fields of all these lines, and is None if any of them lacks DUP_GROUP.
    """
    if line is None:
        return None
    # The seats of a larger loan may come from any line of the pool.
    lines = [line] if request.count == 1 else list(config.lines.get(request.feature, ()))
    lines += config.lines.get(line.suite, ())
    if any(each.shared_by is None for each in lines):
        return None
    return sorted({member for each in lines for member in each.shared_by or ()})


def can_take_over(request: Checkout, held: SeatGrant) -> bool:
    """Whether ``request`` may take over the seats of ``held``, the checkout that it replaces (B7).

    If ``held`` is a lease, the request must be for a loan, with the same holder and the same number
    of seats.

    If ``held`` is a loan, the request must come from the same user and host. It may be for a loan
    of the same number of seats, or for a lease of that number or fewer.
    """
    if not held.borrowed_until:
        return bool(request.for_s) and (held.count, held.holder) == (request.count, request.holder)
    # A loan outlasts the process that asked for it, and its lease may need only some of its seats.
    is_enough = held.count == request.count if request.for_s else held.count >= request.count
    return is_enough and is_same_user_and_host(request, held)


def is_same_user_and_host(request: Checkout, held: SeatGrant) -> bool:
    """Whether a request comes from the user and the computer that hold a checkout."""
    return all(held.holder.get(name) == request.holder.get(name) for name in ("user", "host"))


def check_borrow_lowwater(
    request: Checkout, total: int, borrowed: int, rules: OptionRules
) -> ApiResponse | None:
    """Return a refusal if a loan would leave fewer unborrowed seats than BORROW_LOWWATER demands.

    With a ``total`` of 10 seats and a BORROW_LOWWATER of 3, at most 7 can be borrowed.
    """
    rule = rules.borrow_lowwater(request.feature)
    if rule is None or not (kept := rule.count) or borrowed + request.count <= total - kept:
        return None
    detail = (
        f"{kept} of {total} seats of {request.feature!r} may not be borrowed (BORROW_LOWWATER,"
        f" line {rule.line} of the options file); {borrowed} are borrowed,"
        f" {request.count} more were requested."
    )
    return problem_response("borrow-lowwater", detail, feature=request.feature, total=total)

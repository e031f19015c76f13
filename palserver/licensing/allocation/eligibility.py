"""Find the seats that a checkout could take if all were free.

That depends on the license lines, on INCLUDE and EXCLUDE (G7), and on the rules for borrowing, but
not on the present holders. When this module refuses a checkout, waiting for a free seat would not
help, so the checkout is denied instead of queued.
"""

from __future__ import annotations

from palserver.licensing.allocation.seat_selector import sort_by_preference
from palserver.licensing.rules.borrowing import check_borrow_allowed
from palserver.licensing.rules.option_rules import OptionRules
from palserver.model import license_lines
from palserver.model.license_lines import PoolLine, SeatSpan, count_seats
from palserver.model.limits import MAX_SEATS_PER_CHECKOUT
from palserver.model.node_config import NodeConfig
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import Checkout

_PLACEHOLDER_LINE = PoolLine(version="0", seats=0)
"""A stand-in license line for a pool that has only a number of seats, as in the fake triad."""

_SEE_LOG = "the server's log says why."


def licensed_spans(
    feature: str, config: NodeConfig, rules: OptionRules | None, wall_s: float
) -> list[SeatSpan]:
    """Return the license lines of a pool that are valid at ``wall_s``, with their seat numbers."""
    lines = config.lines.get(feature)
    if not lines:
        return [SeatSpan(_PLACEHOLDER_LINE, range(config.features.get(feature, 0)))]
    return license_lines.valid_spans(lines, wall_s, rules.max_overdraft(feature) if rules else None)


def find_eligible_seats(
    request: Checkout, config: NodeConfig, rules: OptionRules | None, wall_s: float
) -> dict[str, list[SeatSpan]] | ApiResponse:
    """Return the seats that this checkout could take if they were free, or else a refusal.

    Args:
        request: The checkout.
        config: The licensed features and their license lines.
        rules: The rules of the options file, or None.
        wall_s: The present time, in seconds since 1970.

    Returns:
        The feature's seats, grouped by the name of the suite through which they are licensed. The
            key "" has the seats that need no suite. Each list begins with the preferred seats. The
            result is a refusal if the checkout could not be granted even with all seats free.
    """
    feature = request.feature
    lines = config.lines.get(request.feature)
    if feature not in config.features:
        return _unlicensed_feature_error(feature, config)
    if request.count < 1:
        return problem_response("bad-request", f"count must be at least 1, got {request.count}.")
    refused = rules.check_access(feature, request.client) if rules else None
    if refused is None and lines:
        refused = _check_dates_and_version(request, config, wall_s)
    if refused is None and request.for_s:
        refused = check_borrow_allowed(request, config, rules)
    if refused is not None:
        return refused
    by_suite: dict[str, list[SeatSpan]] = {}
    licensed = licensed_spans(feature, config, rules, wall_s)
    for span in sort_by_preference(licensed, request, wall_s):
        if not lines or _is_usable(span.line, request):
            by_suite.setdefault(span.line.suite, []).append(span)
    total = max((count_seats(spans, licensed) for spans in by_suite.values()), default=0)
    if request.count <= min(total, MAX_SEATS_PER_CHECKOUT):
        return by_suite
    limit = f"the pool has {total}" + describe_seat_requirements(request) * (
        total < count_seats(licensed)
    )
    if request.count <= total or len(by_suite) > 1:
        limit = f"one checkout takes at most {min(total, MAX_SEATS_PER_CHECKOUT)}"
    detail = f"{request.count} seats of {feature!r} were requested; {limit}."
    return problem_response("too-many-asked", detail, feature=feature, total=total)


def _unlicensed_feature_error(feature: str, config: NodeConfig) -> ApiResponse:
    if feature in config.features_with_unused_lines:
        detail = f"The license has a line for {feature!r} that the server does not serve; "
        return problem_response("not-served", detail + _SEE_LOG, feature=feature)
    return problem_response(
        "feature-unknown", f"No license names the feature {feature!r}.", feature=feature
    )


def _check_dates_and_version(
    request: Checkout, config: NodeConfig, wall_s: float
) -> ApiResponse | None:
    feature = request.feature
    refused = license_lines.deny_if_unlicensed(
        feature, config.lines[feature], request.version, wall_s
    )
    if refused is None or feature not in config.features_with_unused_lines:
        return refused
    detail = f"{refused.body['detail']} Another line of it is not served; {_SEE_LOG}"
    return ApiResponse(status=refused.status, body={**refused.body, "detail": detail})


def _is_usable(line: PoolLine, request: Checkout) -> bool:
    """Whether a license line covers the requested version and, for a loan, has BORROW."""
    return license_lines.covers_version(line, request.version) and (
        line.max_borrow_s > 0 or not request.for_s
    )


def describe_seat_requirements(request: Checkout) -> str:
    """Return words such as `` for version 2.0``, to follow a number of seats in a refusal.

    For example, if only 2 of a pool's 7 seats cover the requested version, a refusal says "the pool
    has 2 for version 2.0".
    """
    return f" for version {request.version}" + (" that may be borrowed" if request.for_s else "")

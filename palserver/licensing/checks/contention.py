"""Find the checkouts that a dry run must replay, since replaying all of them takes seconds.

If a pool has room for all of its holders and reservations, a checkout can only be denied for being
ineligible, or by a quota. Leaving out the other checkouts then changes no denial.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from palclient.text.pacing import paced
from palserver.licensing.allocation.eligibility import find_eligible_seats, licensed_spans
from palserver.licensing.rules.option_rules import MaxSeatLimit, OptionsFileRuleIndex
from palserver.model.license_lines import count_seats
from palserver.model.node_config import NodeConfig
from palserver.model.problems import ApiResponse
from palserver.model.requests import Checkout


def select_contested(
    requests: Sequence[Checkout], config: NodeConfig, rules: OptionsFileRuleIndex | None
) -> Sequence[Checkout]:
    """Return those checkouts of one feature that may be denied, or may cause a denial.

    The feature must not be a suite, whose seats other features also take.
    """
    feature = requests[0].feature
    wall_s = config.wall_epoch_s
    lines = [span.line for span in licensed_spans(feature, config, rules, wall_s)]
    has_line_rules = rules is not None and rules.has_line_rules(feature)
    if has_line_rules or any(line.suite or line.overlap_group for line in lines):
        return requests
    needed = sum(request.count for request in requests)
    needed += sum(rule.count or 0 for rule in rules.reserve_rules(feature)) if rules else 0

    ineligible = []
    quotas_by_request = []
    demand = Counter[MaxSeatLimit]()
    known_to_fit = set[tuple[str, int]]()
    for request in paced(requests):
        client = request.client
        if rules and rules.check_access(feature, client):
            ineligible.append(request)
            continue
        is_named = rules is not None and feature in rules.named_users
        if is_named or request.for_s or (request.version, request.count) not in known_to_fit:
            eligible = find_eligible_seats(request, config, rules, wall_s)
            if isinstance(eligible, ApiResponse):
                ineligible.append(request)
                continue
            if count_seats(eligible[""]) < needed:
                return requests
            known_to_fit.add((request.version, request.count))
        quotas = rules.get_quotas(feature, client).limits if rules else ()
        quotas_by_request.append((request, quotas))
        for quota in quotas:
            demand[quota] += request.count

    exceeded = {quota for quota, seats in paced(demand.items()) if seats > quota.seats}
    # A holder without a quota can spare another the need for a seat, by sharing its own.
    if exceeded and any(line.shared_by is not None for line in lines):
        return requests
    # Borrowers compete with each other under BORROW_LOWWATER.
    return ineligible + [
        request
        for request, quotas in paced(quotas_by_request)
        if request.for_s or not exceeded.isdisjoint(quotas)
    ]

"""Add its cause to a denial, at the moment of the decision: the rule, or who held the seats."""

from __future__ import annotations

from dataclasses import replace
from itertools import islice

from palclient.secrecy import hide_secrets
from palserver import clock
from palserver.events.event import format_user_host
from palserver.licensing.decision import RequestDecision
from palserver.licensing.tracking.lingering import is_lingering
from palserver.licensing.usage_log import UsageEvent
from palserver.model.seats import SeatGrant, SeatTable

HOLDERS_SHOWN = 20
SEATS_SEARCHED = 200

_SHORTAGES = (":seats-taken", ":reserved")
_KEY_AS_FEATURE = "No license names this feature, whose name looks like a key."


def add_denial_cause(decision: RequestDecision, more: str = "") -> RequestDecision:
    """Return the decision with ``cause`` and ``at_s`` in its denial."""
    body = decision.response.body
    cause = str(body.get("detail") or f"{body.get('title')}.") + more
    usage = [
        replace(each, details={**each.details, "cause": cause, "at_s": clock.wall_s()})
        if each.kind == "DENIED"
        else each
        for each in decision.usage_events
    ]
    if str(body.get("type")).endswith(":feature-unknown"):
        usage = [_without_key(each) for each in usage]
    return replace(decision, usage_events=tuple(usage))


def _without_key(denial: UsageEvent) -> UsageEvent:
    """Hide a key that a program has passed in place of the feature."""
    if (hidden := hide_secrets(denial.feature)) == denial.feature:
        return denial
    return replace(denial, feature=hidden, details={**denial.details, "cause": _KEY_AS_FEATURE})


class DenialExplainer:
    """Explains the denials of one term."""

    def __init__(self, table: SeatTable) -> None:
        self._table = table
        self._known = "", 0, ""

    def add_cause(self, decision: RequestDecision, op: int) -> RequestDecision:
        """Return `add_denial_cause`, and the holders if seats are short. ``op`` counts writes."""
        body = decision.response.body
        if not str(body.get("type")).endswith(_SHORTAGES):
            return add_denial_cause(decision)
        feature = str(body.get("feature"))
        # A client in a loop is denied many times between two changes.
        if self._known[:2] != (feature, op):
            self._known = feature, op, self._holders(feature)
        return add_denial_cause(decision, self._known[2])

    def _holders(self, feature: str) -> str:
        table, grants = self._table, dict[str, SeatGrant]()
        for index in islice(table.held_indexes(feature), SEATS_SEARCHED):
            if (seat := table.get_seat(feature, index)) and seat.grant:
                grants[seat.grant.id] = seat.grant
                if len(grants) == HOLDERS_SHOWN:
                    break
        if not grants:
            return ""
        more = table.seats_in_use(feature) - sum(grant.count for grant in grants.values())
        rest = f", and {more} more seat{'s' * (more != 1)} by others" if more > 0 else ""
        return f" Held by {', '.join(map(_describe, grants.values()))}{rest}."


def _describe(grant: SeatGrant) -> str:
    notes = [f"{grant.count} seats"] if grant.count > 1 else []
    notes += ["borrowed"] if grant.borrowed_until else ["lingering"] if is_lingering(grant) else []
    return format_user_host(grant.holder) + (f" ({', '.join(notes)})" if notes else "")

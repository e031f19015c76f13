"""Capture why a checkout was denied: the rule that applied, or who held the seats at the time."""

from __future__ import annotations

from dataclasses import replace
from itertools import islice

from palclient.messages.secrecy import hide_secrets
from palserver import clock
from palserver.events.event import format_user_host
from palserver.licensing.decision import RequestDecision
from palserver.licensing.tracking.lingering import is_lingering
from palserver.licensing.usage_log import UsageEvent
from palserver.model.seats import SeatGrant, SeatTable

MAX_LISTED_HOLDERS = 20
MAX_SCANNED_SEATS = 200

_NO_FREE_SEAT_ERRORS = (":seats-taken", ":reserved")
_REDACTED_FEATURE_CAUSE = "This feature is not licensed, and its name looks like a secret key."


def add_denial_cause(decision: RequestDecision, suffix: str = "") -> RequestDecision:
    """Add the response's error message and a timestamp to any denial event, for the audit log."""
    body = decision.response.body
    cause = str(body.get("detail") or f"{body.get('title')}.") + suffix
    events = [
        replace(event, details={**event.details, "cause": cause, "at_s": clock.wall_s()})
        if event.kind == "DENIED"
        else event
        for event in decision.usage_events
    ]
    if str(body.get("type")).endswith(":feature-unknown"):
        # The application may have passed a secret key as the feature name by mistake.
        events = [_redact_feature_name(event) for event in events]
    return replace(decision, usage_events=tuple(events))


def _redact_feature_name(denial: UsageEvent) -> UsageEvent:
    """Mask the feature name, and the cause that quotes it, if the name looks like a secret."""
    if (redacted := hide_secrets(denial.feature)) == denial.feature:
        return denial
    return replace(
        denial, feature=redacted, details={**denial.details, "cause": _REDACTED_FEATURE_CAUSE}
    )


class CheckoutDenialExplainer:
    """Adds causes to the denials of one master term."""

    def __init__(self, table: SeatTable) -> None:
        self._table = table
        self._cache_key = ("", 0)
        self._cached_holders = ""

    def add_cause(self, decision: RequestDecision, table_version: int) -> RequestDecision:
        """Explain a denied checkout for the audit log, listing the holders if no seat was free.

        The list is cached per version of the seat table, because a retrying client can be denied
        many times between two writes.
        """
        body = decision.response.body
        if not str(body.get("type")).endswith(_NO_FREE_SEAT_ERRORS):
            return add_denial_cause(decision)
        feature = str(body.get("feature"))
        if self._cache_key != (feature, table_version):
            self._cached_holders = self._describe_holders(feature)
            self._cache_key = (feature, table_version)
        return add_denial_cause(decision, self._cached_holders)

    def _describe_holders(self, feature: str) -> str:
        """Return a "Held by ..." sentence to append to a denial, truncated for large pools."""
        table = self._table
        grants: dict[str, SeatGrant] = {}  # By ID, since a checkout can hold several seats.
        for index in islice(table.held_indexes(feature), MAX_SCANNED_SEATS):
            seat = table.get_seat(feature, index)
            if seat and seat.grant:
                grants[seat.grant.id] = seat.grant
                if len(grants) == MAX_LISTED_HOLDERS:
                    break
        if not grants:
            return ""
        text = f" Held by {', '.join(map(_describe_grant, grants.values()))}"
        unlisted = table.seats_in_use(feature) - sum(grant.count for grant in grants.values())
        if unlisted > 0:
            text += f", and {unlisted} more seat{'s' * (unlisted != 1)} by others"
        return f"{text}."


def _describe_grant(grant: SeatGrant) -> str:
    notes = [f"{grant.count} seats"] if grant.count > 1 else []
    if grant.borrowed_until:
        notes.append("borrowed")
    elif is_lingering(grant):
        notes.append("lingering")
    return format_user_host(grant.holder) + (f" ({', '.join(notes)})" if notes else "")

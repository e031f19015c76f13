"""Log the events of a client as short sentences."""

from __future__ import annotations

from palclient import events
from palclient.messages import logs
from palclient.models import Grant


class EventLogger:
    """Logs events with their lease's feature, which most events do not carry. Lock-free."""

    def __init__(self) -> None:
        # Both are keyed by lease ID.
        self._features: dict[str, str] = {}
        self._logged_waits: dict[str, tuple[int, str]] = {}  # The position and the reason.

    def add(self, lease_id: str, feature: str) -> None:
        """Record a lease's feature until its ``Returned`` event or a call to `remove`."""
        self._features[lease_id] = feature

    def remove(self, lease_id: str) -> None:
        """Stop logging the events of a lease."""
        self._features.pop(lease_id, None)
        self._logged_waits.pop(lease_id, None)

    def write(self, event: events.Event) -> None:
        """Log an event: ``Lost`` and a queue's outage at WARNING level, and all others at INFO."""
        is_outage = isinstance(event, events.Waiting) and event.reason == events.NO_RESPONSE
        level = "warning" if is_outage or isinstance(event, events.Lost) else "info"
        if logs.is_level_enabled(level):
            self._log_event(level, event)
        if isinstance(event, events.Returned):
            self.remove(event.lease_id)

    def _log_event(self, level: str, event: events.Event) -> None:
        """Format and log an event, skipping unknown leases and unchanged waits."""
        if isinstance(event, events.MasterChanged):
            logs.write(level, "The master is now %s (term %d).", event.new, event.term)
        elif isinstance(event, events.Resumed):
            logs.write(level, "The process was not running for at least %.1f s.", event.gap_s)
        elif feature := self._features.get(event.lease_id):
            logged_wait = self._logged_waits.pop(event.lease_id, None)
            if isinstance(event, events.Waiting):
                self._logged_waits[event.lease_id] = (event.position, event.reason)
                # Unless INFO is enabled, the positions between two outages do not get here.
                if (event.position, event.reason) == logged_wait and level == "info":
                    return
            logs.write(
                level, "%s: %s (lease %.8s).", feature, _describe_event(event), event.lease_id
            )


def _describe_event(event: events.Event) -> str:
    match event:
        case events.Acquired():
            return f"checked out {_describe_grant(event.grant)}"
        case events.Waiting():
            text = f"waiting for a seat, at position {event.position} of {event.of} in the queue"
            return f"{text}: {event.detail.rstrip('.')}" if event.detail else text
        case events.Suspect():
            return f"the renewal is overdue; the lease expires in {event.expires_in_s:.1f} s"
        case events.Recovered():
            return "the overdue renewal succeeded"
        case events.Reacquired():
            return f"reacquired with {_describe_grant(event.grant)}"
        case events.Lost():
            return f"the lease was lost: {event.reason.rstrip('.')}"
        case events.Returned(confirmed=False):
            return "checked in; the server has not confirmed it yet"
    return "checked in"


def _describe_grant(grant: Grant) -> str:
    if grant.is_local:
        return "a trial license" if grant.is_trial else "a node-locked license"
    seats = "1 seat" if grant.count == 1 else f"{grant.count} seats"
    if grant.borrowed_until:
        return f"{seats} borrowed until {grant.borrowed_until}"
    return f"{seats} from {grant.node}"

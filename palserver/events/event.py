"""An event, and how one is asked for. No event has the id of a checkout: that returns the seat."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from typing import Any, NamedTuple

from palclient.text.excerpt import escape_as_word
from palserver.licensing.usage_log import UsageEvent
from palserver.model.problems import format_utc
from palserver.model.seats import SeatGrant

ADMIN_EVENT_KINDS = ("remove", "reread", "password", "login")
"""The kinds of events that an administrator causes."""

MAX_TIMESTAMP_US = 2**63 - 1
TIME_FORMATS = "2026-01-31, 2026-01-31T10:02, 10:02, yesterday, or an age such as 30m, 2h or 7d"

_KINDS = {"OUT": "checkout", "IN": "return", "DENIED": "denial"}
_REASONS = {
    "EXPIRED": "The client did not renew in time.",
    "REMOVED": "The administrator freed it.",
    "LICENSE ENDED": "Its license has ended.",
    "NOW BORROWED": "The seat has become a borrowed one.",
    "NOW A LEASE": "The loan was returned, and its program goes on with the seat.",
    "SILENT": "The client stopped asking.",
    "IDLE": "Its user was idle for longer than TIMEOUT in the options file allows.",
    "GIVEN UP": "The client gave up.",
}
_UNITS_S = {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 7 * 86_400}
_AGE = r"([0-9]{1,6}) ?([smhdw]|(?:sec|second|min|minute|hour|day|week)s?)(?: ago)?"


class AuditEvent(NamedTuple):
    """One row of ``events.db``.

    Attributes:
        at_us: Microseconds since 1970. No two events of a server have the same.
        user: With ``host`` and ``address``, the client; for an act, the administrator, except that
            ``remove`` has the user and host who lost the seat.
        detail: Whole sentences. For a denial, its cause.
    """

    at_us: int
    kind: str
    feature: str = ""
    user: str = ""
    host: str = ""
    address: str = ""
    seats: int = 0
    detail: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class EventQuery:
    """The newest ``limit`` events from ``since_us`` and before ``before_us``. Empty: any."""

    user: str = ""
    feature: str = ""
    kinds: tuple[str, ...] = ()
    since_us: int = 0
    before_us: int = MAX_TIMESTAMP_US
    limit: int = 5_000


def build_audit_event(usage: UsageEvent, at_us: int) -> AuditEvent:
    """Return what is kept of something that happened to a checkout."""
    checkout, holder, details = usage.checkout, usage.holder, usage.details
    kind = "idle" if usage.reason == "IDLE" else _KINDS.get(usage.kind) or usage.kind.lower()
    detail = str(details.get("cause") or _REASONS.get(usage.reason, usage.reason))
    if isinstance(checkout, SeatGrant) and checkout.borrowed_until:
        until = format_utc(checkout.borrowed_until)[:16].replace("T", " ")
        kind = "loan" if usage.kind == "OUT" else kind
        ending = "The loan has ended." if usage.reason == "EXPIRED" else detail
        detail = f"Borrowed until {until} UTC. {ending}".strip()
    if position := details.get("position"):
        detail = f"Place {position} in the queue."
    if repeats := details.get("repeats"):
        detail += f" Repeated {repeats} time{'s' * (repeats != 1)}; this was the last."
    if others := details.get("others"):
        detail += f" This is the last of {others} denials of any name at this address."
    user, host = str(holder.get("user", "")), str(holder.get("host", ""))
    return AuditEvent(at_us, kind, usage.feature, user, host, usage.address, checkout.count, detail)


def merge_events(events: Iterable[Mapping[str, Any]], limit: int) -> list[Mapping[str, Any]]:
    """Merge what several servers have found. Clones of one machine have the same early events."""
    once = {tuple(map(event.get, AuditEvent._fields)): event for event in reversed(list(events))}
    return sorted(once.values(), key=lambda event: -event["at_us"])[:limit]


def format_local_time(at_s: float) -> str:
    """Return a time in this machine's zone, as ``2026-01-31 10:02:07``."""
    return datetime.fromtimestamp(at_s, UTC).astimezone().strftime("%Y-%m-%d %H:%M:%S")


def format_user_host(holder: Mapping[str, object]) -> str:
    """Return ``user@host`` as one word."""
    return escape_as_word(
        "@".join(str(holder[name]) for name in ("user", "host") if holder.get(name))
    )


def parse_time(text: str, now_s: float, *, is_end: bool = False) -> int:
    """Return microseconds since 1970 for one of `TIME_FORMATS`. Raises ValueError.

    A time without a zone is this machine's. With ``is_end``, a day or minute counts whole.
    """
    text = text.strip()
    if age := re.fullmatch(_AGE, text.lower()):
        return round((now_s - int(age[1]) * _UNITS_S[age[2][0]]) * 1e6)
    written = _as_iso(text, date.fromisoformat(format_local_time(now_s)[:10]))
    try:
        moment = datetime.fromisoformat(written)
        if is_end and not moment.microsecond:
            clock = re.split(r"[Z+-]", written[10:])[0]
            unit = "days" if not clock else "minutes" if clock.count(":") < 2 else "seconds"
            moment += timedelta(**{unit: 1})
        return round(moment.timestamp() * 1e6)
    except (ValueError, OverflowError, OSError):
        raise ValueError(f"write a time as {TIME_FORMATS}, got {text[:40]!r}") from None


def _as_iso(text: str, today: date) -> str:
    """Spell out what people leave out, or write in words."""
    text = " ".join(text.upper().split()).replace(" UTC", "Z")
    text = re.sub(r"^(?=[0-9]{1,2}:)", "TODAY ", text)
    text = text.replace("TODAY", str(today)).replace("YESTERDAY", str(today - timedelta(days=1)))
    return re.sub(r"[ T](?=[0-9]:)", "T0", text)

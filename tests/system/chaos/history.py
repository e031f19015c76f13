"""Parse the history that a client process logs into one ``CheckoutRecord`` per checkout."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from tests.system.chaos.linearizability import NEVER, Operation, OperationKind

HistoryEntry = dict[str, Any]
Interval = tuple[float, float]


@dataclass(slots=True, kw_only=True)
class CheckoutRecord:
    """One checkout of one process.

    Times are those of the clock that the processes share; NEVER marks what did not happen.
    """

    client_name: str
    feature: str
    requested_at: float
    max_wait_s: float  # the checkout's timeout plus its queue wait
    terminated_at: float  # when the process exited or was killed
    frozen: tuple[Interval, ...]
    granted_at: float = NEVER
    lease: str = ""
    seq: int = 0
    count: int = 0
    # Each sample is the time when the client inspected the lease, and the expiry time that it saw.
    samples: list[Interval] = field(default_factory=list)
    checkin_started_at: float = NEVER
    checked_in_at: float = NEVER
    is_confirmed: bool = False
    lost_at: float = NEVER
    failed_at: float = NEVER
    failure: str = ""
    is_denied: bool = False

    @property
    def completed_at(self) -> float:
        """Return when the checkout call returned or raised."""
        return min(self.granted_at, self.failed_at)

    @property
    def was_interrupted(self) -> bool:
        """Return whether the client was frozen or terminated during this checkout or its lease."""
        end = min(self.checked_in_at, self.lost_at, self.failed_at)
        return self.terminated_at < end or any(
            start <= end and stop >= self.requested_at for start, stop in self.frozen
        )

    def held_intervals(self) -> list[Interval]:
        """Return the intervals in which the client considered its lease valid.

        They are based on samples, so they may be too short but never too long.
        """
        end = min(self.checkin_started_at, self.lost_at)
        cutoffs = [sampled_at for sampled_at, _ in self.samples[1:]] + [end]
        return [
            (sampled_at, min(valid_until, cutoff))
            for (sampled_at, valid_until), cutoff in zip(self.samples, cutoffs, strict=False)
        ]


def parse_checkouts(
    client_name: str,
    history: Iterable[HistoryEntry],
    frozen: Iterable[Interval] = (),
    killed_at: float | None = None,
) -> list[CheckoutRecord]:
    """Group the entries that one client process logged into one record per checkout.

    ``frozen`` lists when the process was suspended. A killed process holds its seats until they
    expire, as its server assumes. A normal exit checks them in.
    """
    entries = list(history)
    exited_at = min((entry["at"] for entry in entries if entry["what"] == "exiting"), default=NEVER)
    terminated_at = min(exited_at, NEVER if killed_at is None else killed_at)
    checkouts: dict[int, CheckoutRecord] = {}
    for entry in entries:
        # An "asked" entry starts a checkout, and "op" links later entries to it.
        if entry["what"] == "asked":
            max_wait_s = entry["timeout_s"] + entry["wait_s"]
            checkout = CheckoutRecord(
                client_name=client_name,
                feature=entry["feature"],
                requested_at=entry["at"],
                max_wait_s=max_wait_s,
                terminated_at=terminated_at,
                frozen=tuple(frozen),
            )
            checkouts[entry["op"]] = checkout
        elif "op" in entry and entry["at"] < exited_at:
            _apply_entry(checkouts[entry["op"]], entry)
    confirmed_ids = {
        entry["id"] for entry in entries if entry["what"] == "event" and entry.get("confirmed")
    }
    for checkout in checkouts.values():
        checkout.is_confirmed = checkout.lease in confirmed_ids
        checkout.checkin_started_at = min(checkout.checkin_started_at, exited_at)
    return list(checkouts.values())


def _apply_entry(checkout: CheckoutRecord, entry: HistoryEntry) -> None:
    """Update a checkout's record from one entry of the client's log."""
    match entry["what"]:
        case "granted":
            checkout.granted_at = entry["at"]
            checkout.lease = entry["id"]
            checkout.seq = entry["seq"]
            checkout.count = entry["count"]
            if entry["until"]:
                checkout.samples.append((entry["at"], entry["until"]))
        case "reading":  # a periodic sample of when the held lease expires
            checkout.samples.append((entry["at"], entry["until"]))
        case "returning":
            checkout.checkin_started_at = entry["at"]
        case "returned":
            checkout.checked_in_at = entry["at"]
        case "lost":
            checkout.lost_at = entry["at"]
        case "error":
            checkout.failed_at = entry["at"]
            checkout.failure = f"{entry['kind']}: {entry['text']}"
            checkout.is_denied = entry["is_denial"]


def to_operations(checkout: CheckoutRecord, fallback_id: str) -> list[Operation]:
    """Convert a checkout into grant, denial and check-in operations for the linearizability check.

    ``fallback_id`` identifies a checkout that got no lease. A time of NEVER means that the event
    was not observed.
    """
    if checkout.is_denied:
        return [
            Operation(
                kind=OperationKind.DENIAL,
                lease=fallback_id,
                started_at=checkout.requested_at,
                finished_at=checkout.failed_at,
            )
        ]
    lease = checkout.lease or fallback_id
    abandoned_at = min(
        checkout.checkin_started_at, checkout.lost_at, checkout.failed_at, checkout.terminated_at
    )
    grant = Operation(
        kind=OperationKind.GRANT,
        lease=lease,
        started_at=checkout.requested_at,
        finished_at=checkout.granted_at,
    )
    if (
        checkout.is_confirmed
        and checkout.checkin_started_at < NEVER
        and checkout.lost_at == NEVER
        and not checkout.was_interrupted
    ):
        return [
            grant,
            Operation(
                kind=OperationKind.CHECKIN,
                lease=lease,
                started_at=checkout.checkin_started_at,
                finished_at=checkout.checked_in_at,
            ),
        ]
    # Without a confirmed check-in, the server may free the seat at any time after the client stops
    # using it. If the lease was lost or the client frozen, it may have done so even earlier.
    earliest_release = (
        checkout.requested_at if checkout.frozen or checkout.lost_at < NEVER else abandoned_at
    )
    return (
        [grant, Operation(kind=OperationKind.CHECKIN, lease=lease, started_at=earliest_release)]
        if earliest_release < NEVER
        else [grant]
    )

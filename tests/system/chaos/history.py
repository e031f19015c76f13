"""Combine what the client processes recorded: one ``Turn`` per checkout."""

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
    max_wait_s: float  # timeout and wait
    ended_at: float  # of the process
    frozen: tuple[Interval, ...]
    granted_at: float = NEVER
    lease: str = ""
    seq: int = 0
    count: int = 0
    # from the first instant to the second, the client believed that it held the seat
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
        """Return when the checkout ended, with a seat or without."""
        return min(self.granted_at, self.failed_at)

    @property
    def was_interrupted(self) -> bool:
        """Return whether the process was frozen or ended meanwhile; then nothing is guaranteed."""
        end = min(self.checked_in_at, self.lost_at, self.failed_at)
        return self.ended_at < end or any(
            start <= end and stop >= self.requested_at for start, stop in self.frozen
        )

    def held_intervals(self) -> list[Interval]:
        """Return the intervals in which the client believed that it held the seat.

        The readings are samples, so the intervals may be too short but never too long.
        """
        end = min(self.checkin_started_at, self.lost_at)
        nexts = [at for at, _ in self.samples[1:]] + [end]
        return [
            (at, min(until, following))
            for (at, until), following in zip(self.samples, nexts, strict=False)
        ]


def parse_checkouts(
    client_name: str,
    lines: Iterable[HistoryEntry],
    frozen: Iterable[Interval],
    killed_at: float | None,
) -> list[CheckoutRecord]:
    """Return the checkouts of one process.

    A killed process counts as a holder until its leases expire, as for its server; one that exits
    has returned its leases.
    """
    recorded = list(lines)
    exits_at = min((line["at"] for line in recorded if line["what"] == "exiting"), default=NEVER)
    ended_at = min(exits_at, NEVER if killed_at is None else killed_at)
    found: dict[int, CheckoutRecord] = {}
    for line in recorded:
        if line["what"] == "asked":
            max_wait_s = line["timeout_s"] + line["wait_s"]
            checkout = CheckoutRecord(
                client_name=client_name,
                feature=line["feature"],
                requested_at=line["at"],
                max_wait_s=max_wait_s,
                ended_at=ended_at,
                frozen=tuple(frozen),
            )
            found[line["op"]] = checkout
        elif "op" in line and line["at"] < exits_at:
            _add(found[line["op"]], line)
    confirmed = {
        line["id"] for line in recorded if line["what"] == "event" and line.get("confirmed")
    }
    for checkout in found.values():
        checkout.is_confirmed = checkout.lease in confirmed
        checkout.checkin_started_at = min(checkout.checkin_started_at, exits_at)
    return list(found.values())


def _add(checkout: CheckoutRecord, line: HistoryEntry) -> None:
    """Add one line."""
    match line["what"]:
        case "granted":
            checkout.granted_at, checkout.lease, checkout.seq, checkout.count = (
                line["at"],
                line["id"],
                line["seq"],
                line["count"],
            )
            checkout.samples += [(line["at"], line["until"])] if line["until"] else []
        case "reading":
            checkout.samples.append((line["at"], line["until"]))
        case "returning":
            checkout.checkin_started_at = line["at"]
        case "returned":
            checkout.checked_in_at = line["at"]
        case "lost":
            checkout.lost_at = line["at"]
        case "error":
            checkout.failed_at, checkout.failure, checkout.is_denied = (
                line["at"],
                f"{line['kind']}: {line['text']}",
                line["is_denial"],
            )


def to_operations(checkout: CheckoutRecord, name: str) -> list[Operation]:
    """Return the operations that the pool's counter saw, with NEVER for an unknown end."""
    if checkout.is_denied:
        return [
            Operation(
                kind=OperationKind.DENIAL,
                lease=name,
                started_at=checkout.requested_at,
                finished_at=checkout.failed_at,
            )
        ]
    lease, ends_at = (
        checkout.lease or name,
        min(checkout.checkin_started_at, checkout.lost_at, checkout.failed_at, checkout.ended_at),
    )
    taken = Operation(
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
            taken,
            Operation(
                kind=OperationKind.CHECKIN,
                lease=lease,
                started_at=checkout.checkin_started_at,
                finished_at=checkout.checked_in_at,
            ),
        ]
    # The lease expires or is cancelled: from the end of the process or the start of the return on.
    # For a lease that was lost or frozen, the time is unknown.
    since = checkout.requested_at if checkout.frozen or checkout.lost_at < NEVER else ends_at
    return (
        [taken, Operation(kind=OperationKind.CHECKIN, lease=lease, started_at=since)]
        if since < NEVER
        else [taken]
    )

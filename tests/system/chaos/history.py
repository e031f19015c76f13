"""Combine what the client processes recorded: one ``Turn`` per checkout."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from tests.system.chaos.linear import NEVER, Act, Operation

Line = dict[str, Any]
Span = tuple[float, float]


@dataclass(slots=True, kw_only=True)
class Turn:
    """One checkout of one process.

    Times are those of the clock that the processes share; NEVER marks what did not happen.
    """

    who: str
    feature: str
    asked_at: float
    max_wait_s: float  # timeout and wait
    ended_at: float  # of the process
    frozen: tuple[Span, ...]
    granted_at: float = NEVER
    lease: str = ""
    seq: int = 0
    count: int = 0
    # from the first instant to the second, the client believed that it held the seat
    readings: list[Span] = field(default_factory=list)
    returning_at: float = NEVER
    returned_at: float = NEVER
    is_confirmed: bool = False
    lost_at: float = NEVER
    failed_at: float = NEVER
    failure: str = ""
    is_denied: bool = False

    @property
    def answered_at(self) -> float:
        """Return when the checkout ended, with a seat or without."""
        return min(self.granted_at, self.failed_at)

    @property
    def was_disturbed(self) -> bool:
        """Return whether the process was frozen or ended meanwhile; then nothing is guaranteed."""
        end = min(self.returned_at, self.lost_at, self.failed_at)
        return self.ended_at < end or any(
            start <= end and stop >= self.asked_at for start, stop in self.frozen
        )

    def beliefs(self) -> list[Span]:
        """Return the intervals in which the client believed that it held the seat.

        The readings are samples, so the intervals may be too short but never too long.
        """
        end = min(self.returning_at, self.lost_at)
        nexts = [at for at, _ in self.readings[1:]] + [end]
        return [
            (at, min(until, following))
            for (at, until), following in zip(self.readings, nexts, strict=False)
        ]


def turns(
    who: str, lines: Iterable[Line], frozen: Iterable[Span], killed_at: float | None
) -> list[Turn]:
    """Return the checkouts of one process.

    A killed process counts as a holder until its leases expire, as for its server; one that exits
    has returned its leases.
    """
    recorded = list(lines)
    exits_at = min((line["at"] for line in recorded if line["what"] == "exiting"), default=NEVER)
    ended_at = min(exits_at, NEVER if killed_at is None else killed_at)
    found: dict[int, Turn] = {}
    for line in recorded:
        if line["what"] == "asked":
            max_wait_s = line["timeout_s"] + line["wait_s"]
            turn = Turn(
                who=who,
                feature=line["feature"],
                asked_at=line["at"],
                max_wait_s=max_wait_s,
                ended_at=ended_at,
                frozen=tuple(frozen),
            )
            found[line["op"]] = turn
        elif "op" in line and line["at"] < exits_at:
            _add(found[line["op"]], line)
    confirmed = {
        line["id"] for line in recorded if line["what"] == "event" and line.get("confirmed")
    }
    for turn in found.values():
        turn.is_confirmed = turn.lease in confirmed
        turn.returning_at = min(turn.returning_at, exits_at)
    return list(found.values())


def _add(turn: Turn, line: Line) -> None:
    """Add one line."""
    match line["what"]:
        case "granted":
            turn.granted_at, turn.lease, turn.seq, turn.count = (
                line["at"],
                line["id"],
                line["seq"],
                line["count"],
            )
            turn.readings += [(line["at"], line["until"])] if line["until"] else []
        case "reading":
            turn.readings.append((line["at"], line["until"]))
        case "returning":
            turn.returning_at = line["at"]
        case "returned":
            turn.returned_at = line["at"]
        case "lost":
            turn.lost_at = line["at"]
        case "error":
            turn.failed_at, turn.failure, turn.is_denied = (
                line["at"],
                f"{line['kind']}: {line['text']}",
                line["is_denial"],
            )


def operations(turn: Turn, name: str) -> list[Operation]:
    """Return the operations that the pool's counter saw, with NEVER for an unknown end."""
    if turn.is_denied:
        return [
            Operation(act=Act.REFUSED, lease=name, asked=turn.asked_at, answered=turn.failed_at)
        ]
    lease, ends_at = (
        turn.lease or name,
        min(turn.returning_at, turn.lost_at, turn.failed_at, turn.ended_at),
    )
    taken = Operation(act=Act.TAKEN, lease=lease, asked=turn.asked_at, answered=turn.granted_at)
    if (
        turn.is_confirmed
        and turn.returning_at < NEVER
        and turn.lost_at == NEVER
        and not turn.was_disturbed
    ):
        return [
            taken,
            Operation(
                act=Act.GIVEN_BACK, lease=lease, asked=turn.returning_at, answered=turn.returned_at
            ),
        ]
    # The lease expires or is cancelled: from the end of the process or the start of the return on.
    # For a lease that was lost or frozen, the time is unknown.
    since = turn.asked_at if turn.frozen or turn.lost_at < NEVER else ends_at
    return (
        [taken, Operation(act=Act.GIVEN_BACK, lease=lease, asked=since)]
        if since < NEVER
        else [taken]
    )

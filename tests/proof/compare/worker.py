"""A client process for any of the compared systems: take seats, return them, record everything.

It competes for the few seats of one pool, and repeatedly takes one of the many of another.

python -m tests.proof.compare.worker NAME ACCESS HISTORY SEED

It says ``resting`` on standard output when it holds nothing, and obeys words on standard input:
``go``, ``rest``, ``warm N``.
"""

from __future__ import annotations

import json
import os
import random
import sys
import threading
import traceback
from itertools import count
from pathlib import Path
from typing import Any

from palclient.transport import monotonic
from tests.proof.chaos.worker import Orders, say_resting
from tests.proof.compare.peer import (
    CALL_TIMEOUT_S,
    RACE,
    READ_S,
    WIDE,
    Failed,
    NoSeat,
    Seat,
    SeatClient,
)
from tests.proof.compare.systems import SYSTEMS

HOLD_S = (0.5, 4.0)  # hold time in the race pool: a ttl and more
RACE_PAUSE_S = 0.05
WIDE_EVERY_S = 0.1  # from one request to the next, or none if the request took longer


class Recorder:
    """Record what this process observes, in the format that ``tests.proof.chaos.history`` reads.

    Each line is one JSON object and a single write, so that SIGKILL leaves no partial line.
    """

    def __init__(self, path: Path) -> None:
        # Open until the process ends.
        self._file = open(path, "ab", buffering=0)  # noqa: SIM115
        self._numbers = count(1)

    def note(self, what: str, **facts: object) -> None:
        """Write a line with the current time of the clock that all processes share."""
        self._file.write(json.dumps({"at": monotonic(), "what": what, **facts}).encode() + b"\n")

    def asked(self, pool: str) -> int:
        """Record the start of an acquire; return its number."""
        number = next(self._numbers)
        self.note("asked", op=number, feature=pool, timeout_s=CALL_TIMEOUT_S, wait_s=CALL_TIMEOUT_S)
        return number

    def reads(self, number: int, seat: Seat) -> bool:
        """Record a reading of the seat; return whether it is held, or may be again."""
        until = seat.believed_until()
        if until is None:
            self.note("lost", op=number)
        else:
            self.note("reading", op=number, until=until)
        return until is not None


def turn(
    seat_client: SeatClient, pool: str, orders: Orders, recorder: Recorder, hold_s: float
) -> None:
    """Acquire once, hold the seat and return it."""
    number = recorder.asked(pool)
    try:
        seat = seat_client.acquire(pool)
    except NoSeat:
        recorder.note("error", op=number, kind="NoSeat", text="", is_denial=True)
        return
    except Failed as error:
        recorder.note("error", op=number, kind="Failed", text=str(error), is_denial=False)
        return
    recorder.note(
        "granted",
        op=number,
        id=f"{os.getpid()}-{number}",
        seq=0,
        term=0,
        count=1,
        until=seat.believed_until(),
    )
    until = monotonic() + hold_s
    while orders.may_go and monotonic() < until and recorder.reads(number, seat):
        seat.wait_change(READ_S)
    recorder.note("returning", op=number)
    try:
        seat.give_back()
    except Failed as error:
        recorder.note("return failed", op=number, text=str(error))
    recorder.note("returned", op=number)


def race(seat_client: SeatClient, orders: Orders, recorder: Recorder, rng: random.Random) -> None:
    """Compete for a seat of the race pool, which has fewer seats than threads."""
    while True:
        if not orders.may_go:
            orders.rest_until_go()
        turn(seat_client, RACE, orders, recorder, rng.uniform(*HOLD_S))
        threading.Event().wait(RACE_PAUSE_S)


def probe(seat_client: SeatClient, orders: Orders, recorder: Recorder) -> None:
    """Take and return seats of the wide pool, to observe whether the system serves."""
    while True:
        if not orders.may_go:
            orders.rest_until_go()
        began = monotonic()
        turn(seat_client, WIDE, orders, recorder, 0.0)
        threading.Event().wait(max(0.0, began + WIDE_EVERY_S - monotonic()))


def warm(seat_client: SeatClient, recorder: Recorder, pairs: int) -> None:
    """Acquire and return repeatedly while no other client works."""
    taken_s = []
    for _ in range(pairs):
        began = monotonic()
        seat_client.acquire(WIDE).give_back()
        taken_s.append(monotonic() - began)
    recorder.note("warm", taken_s=taken_s)


def obey(seat_client: SeatClient, orders: Orders, recorder: Recorder) -> None:
    """Execute orders until there are no more."""
    say_resting(orders)
    for line in sys.stdin:
        match line.split():
            case ["warm", pairs]:
                warm(seat_client, recorder, int(pairs))
                say_resting(orders)
            case [word]:
                orders.set(may_go=word == "go")
                if word == "rest":
                    say_resting(orders)


def end(failure: Any) -> None:
    """End the process when a loop fails, so that the run reports the cause."""
    traceback.print_exception(failure.exc_type, failure.exc_value, failure.exc_traceback)
    sys.stderr.flush()
    os._exit(1)


def main(name: str, access: str, history: str, seed: str) -> None:
    """Run until ordered to exit."""
    threading.excepthook = end
    recorder, orders, rng = Recorder(Path(history)), Orders(loops=2), random.Random(int(seed))
    seat_client = SYSTEMS[name].seat_client(json.loads(access), f"client-{seed}")
    for loop, facts in (
        (race, (seat_client, orders, recorder, rng)),
        (probe, (seat_client, orders, recorder)),
    ):
        threading.Thread(target=loop, args=facts, daemon=True).start()
    obey(seat_client, orders, recorder)
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])

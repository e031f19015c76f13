"""A chaos client process: check out seats, hold them, return them, and record everything.

python -m tests.system.chaos.worker threads|tasks SERVERNAME HISTORY SEED CLIENTS

One client runs all three load profiles; several run one each.

It prints ``resting`` when it is ready, and reads orders from standard input: ``go``, ``rest`` (it
prints ``resting`` again when it holds nothing), ``fork`` (a child checks out seats of its own),
``exit`` (without returning its leases).
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import random
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import TypeVar

from palclient import AsyncClient, AsyncLease, CheckoutDenied, Client, Lease, PalError
from palclient.events import Event, Returned
from palclient.models import LeaseState
from palclient.platforms.clock import monotonic
from tests.system.chaos.load_profiles import CROWD, PROFILES, SAMPLE_INTERVAL_S, WIDE, LoadProfile

C = TypeVar("C")
CHILD_NUMBERS = 1_000_000  # more than a parent has checkouts
CHILD_TURNS = 4
CHILD_LIMIT_S = 30
CLAIMED = 3  # exit status of a child that takes its parent's seats for its own


class Recorder:
    """Record what this process observes, one JSON object per line.

    Each line is a single write, so that SIGKILL leaves no partial line.
    """

    def __init__(self, path: Path) -> None:
        # Open until the process ends.
        self._file = open(path, "ab", buffering=0)  # noqa: SIM115
        self._numbers = count(1)
        self.held: dict[int, Lease | AsyncLease] = {}

    def continue_as_child(self, number: int) -> None:
        """Continue the history as that of a forked child, with its own numbers and no leases."""
        self._numbers = count(number * CHILD_NUMBERS)
        self.held.clear()

    def note(self, what: str, **facts: object) -> None:
        """Write a line with the current time of the clock that all processes share."""
        self._file.write(json.dumps({"at": monotonic(), "what": what, **facts}).encode() + b"\n")

    def asked(self, profile: LoadProfile) -> int:
        """Record the start of a checkout; return its number."""
        number = next(self._numbers)
        self.note(
            "asked",
            op=number,
            feature=profile.feature,
            timeout_s=profile.timeout_s,
            wait_s=profile.wait_s,
        )
        return number

    def granted(self, number: int, lease: Lease | AsyncLease) -> None:
        """Record a checkout that got a seat."""
        self.held[number] = lease
        self.note(
            "granted",
            op=number,
            id=lease.id,
            seq=lease.grant.seq,
            term=lease.grant.term,
            count=lease.count,
            until=_until(lease),
        )

    def failed(self, number: int, error: PalError) -> None:
        """Record a checkout that failed."""
        self.note(
            "error",
            op=number,
            kind=type(error).__name__,
            is_denial=isinstance(error, CheckoutDenied),
            text=str(error),
        )

    def reads(self, number: int, lease: Lease | AsyncLease) -> bool:
        """Read the state of the lease and record it; return whether it is held."""
        until = _until(lease)
        if until is None:
            self.note("lost", op=number, state=lease.state.value)
        else:
            self.note("reading", op=number, until=until)
        return until is not None

    def gives_back(self, number: int) -> None:
        """Record the start of a return."""
        self.held.pop(number, None)
        self.note("returning", op=number)

    def record_event(self, event: Event) -> None:
        """Record an event of the client."""
        confirmed = {"confirmed": event.confirmed} if isinstance(event, Returned) else {}
        self.note(
            "event", event=type(event).__name__, id=getattr(event, "lease_id", None), **confirmed
        )


def _until(lease: Lease | AsyncLease) -> float | None:
    """Return until when the client believes that it holds the seat; None when it does not.

    The time may be too early, never too late.
    """
    now = monotonic()
    left_s = lease.expires_in()
    return now + left_s if left_s > 0 else None


class Requests(logging.Handler):
    """Record the end of every request that the client logs."""

    def __init__(self, recorder: Recorder) -> None:
        super().__init__(logging.DEBUG)
        self._recorder = recorder

    def emit(self, record: logging.LogRecord) -> None:
        """Record a log line about a request."""
        if record.levelno == logging.DEBUG:
            self._recorder.note("request", text=record.getMessage())


@dataclass(slots=True)
class Orders:
    """The controller's current order, and how many loops are idle."""

    loops: int
    changed: threading.Condition = field(default_factory=threading.Condition)
    may_go: bool = False
    resting: int = 0

    def set(self, *, may_go: bool) -> None:
        """Let all loops run, or make them stop after their current checkout."""
        with self.changed:
            self.may_go = may_go
            self.changed.notify_all()

    def wait_all_rest(self) -> None:
        """Block until no loop holds a lease; the controller enforces the deadline."""
        with self.changed:
            self.changed.wait_for(lambda: self.resting == self.loops)

    def rest_until_go(self) -> None:
        """Count one more idle loop and block until it may run."""
        with self.changed:
            self.resting += 1
            self.changed.notify_all()
            self.changed.wait_for(lambda: self.may_go)
            self.resting -= 1


def obey(orders: Orders, recorder: Recorder, run_child: Callable[[], None]) -> None:
    """Execute orders until ``exit`` or until the controller closes the pipe."""
    children = Children(recorder, run_child)
    say_resting(orders)
    for line in sys.stdin:
        match line.strip():
            case "exit":
                break
            case "fork":
                children.fork()
            case word:
                orders.set(may_go=word == "go")
                if word == "rest":
                    children.wait_gone()
                    say_resting(orders)
    recorder.note("exiting")


def loops_of(clients: Sequence[C]) -> list[tuple[C, LoadProfile]]:
    """Return the loops to run."""
    return [
        (client, profile)
        for client in clients
        for profile in (PROFILES if len(clients) == 1 else (CROWD,))
    ]


def say_resting(orders: Orders) -> None:
    """Report to the controller when all loops are idle."""
    orders.wait_all_rest()
    sys.stdout.write("resting\n")
    sys.stdout.flush()


class Children:
    """Forked children.

    Each checks that it does not take over its parent's leases, checks out some seats of its own,
    and ends.
    """

    def __init__(self, recorder: Recorder, run: Callable[[], None]) -> None:
        self._recorder = recorder
        self._run = run
        self._living: list[int] = []
        self._forked = 0

    def fork(self) -> None:
        """Fork a child."""
        self._forked += 1
        pid = os.fork()
        if pid == 0:
            status = 1
            try:
                status = self._run_child()
            finally:
                os._exit(status)
        self._living.append(pid)

    def _run_child(self) -> int:
        """Run the child; return its exit status."""
        signal.alarm(CHILD_LIMIT_S)
        claimed = sum(
            lease.valid or lease.state is not LeaseState.FOREIGN
            for lease in self._recorder.held.values()
        )
        self._recorder.continue_as_child(self._forked)
        self._run()
        return CLAIMED if claimed else 0

    def wait_gone(self) -> None:
        """Block until all children have ended, and record how."""
        while self._living:
            _, status = os.waitpid(self._living.pop(), 0)
            self._recorder.note("child ended", status=os.waitstatus_to_exitcode(status))


# --- threads --------------------------------------------------------------------------------------


def run_loop_on_thread(
    client: Client, profile: LoadProfile, orders: Orders, recorder: Recorder, rng: random.Random
) -> None:
    """Run one loop on a thread."""
    while True:
        if not orders.may_go:
            orders.rest_until_go()
        take_turn(client, profile, orders, recorder, rng.uniform(*profile.hold_s))
        threading.Event().wait(profile.pause_s)


def take_turn(
    client: Client, profile: LoadProfile, orders: Orders, recorder: Recorder, hold_s: float
) -> None:
    """Check out once, hold the seat and return it."""
    number = recorder.asked(profile)
    try:
        lease = client.checkout(profile.feature, timeout=profile.timeout_s, wait=profile.wait_s)
    except PalError as error:
        recorder.failed(number, error)
        return
    recorder.granted(number, lease)
    until = monotonic() + hold_s
    while orders.may_go and monotonic() < until and recorder.reads(number, lease):
        lease.wait_lost(SAMPLE_INTERVAL_S)
    recorder.gives_back(number)
    lease.checkin()
    recorder.note("returned", op=number)


def run_threads(
    servername: str, crowd: int, orders: Orders, recorder: Recorder, rng: random.Random
) -> None:
    """Run the loops on threads; exit without returning the leases."""
    clients = [Client(servername, on_event=recorder.record_event) for _ in range(crowd)]
    for client, profile in loops_of(clients):
        own_rng = random.Random(rng.random())
        threading.Thread(
            target=run_loop_on_thread,
            args=(client, profile, orders, recorder, own_rng),
            name=f"chaos {profile.feature}",
            daemon=True,
        ).start()

    def run_child_turns() -> None:
        for _ in range(CHILD_TURNS):
            take_turn(clients[0], WIDE, orders, recorder, 0.0)

    obey(orders, recorder, run_child_turns)


# --- tasks ----------------------------------------------------------------------------------------


async def run_loop_as_task(
    client: AsyncClient,
    profile: LoadProfile,
    orders: Orders,
    recorder: Recorder,
    rng: random.Random,
) -> None:
    """Run one loop as a task."""
    while True:
        if not orders.may_go:
            await _in_thread(orders.rest_until_go)
        await take_async_turn(client, profile, orders, recorder, rng.uniform(*profile.hold_s))
        await asyncio.sleep(profile.pause_s)


async def take_async_turn(
    client: AsyncClient, profile: LoadProfile, orders: Orders, recorder: Recorder, hold_s: float
) -> None:
    """Check out once, hold the seat and return it."""
    number = recorder.asked(profile)
    try:
        lease = await client.checkout(
            profile.feature, timeout=profile.timeout_s, wait=profile.wait_s
        )
    except PalError as error:
        recorder.failed(number, error)
        return
    recorder.granted(number, lease)
    until = monotonic() + hold_s
    while orders.may_go and monotonic() < until and recorder.reads(number, lease):
        await lease.wait_lost(SAMPLE_INTERVAL_S)
    recorder.gives_back(number)
    await lease.checkin()
    recorder.note("returned", op=number)


async def run_tasks(
    servername: str, crowd: int, orders: Orders, recorder: Recorder, rng: random.Random
) -> None:
    """Run the loops as tasks; exit without returning the leases."""
    clients = [AsyncClient(servername, on_event=recorder.record_event) for _ in range(crowd)]
    tasks = [
        asyncio.create_task(
            run_loop_as_task(client, profile, orders, recorder, random.Random(rng.random()))
        )
        for client, profile in loops_of(clients)
    ]
    await _in_thread(
        lambda: obey(
            orders, recorder, lambda: asyncio.run(run_child_turns(clients[0], orders, recorder))
        )
    )
    for task in tasks:
        task.cancel()


async def run_child_turns(client: AsyncClient, orders: Orders, recorder: Recorder) -> None:
    """Use the parent's client for some checkouts, on the child's own event loop."""
    for _ in range(CHILD_TURNS):
        await take_async_turn(client, WIDE, orders, recorder, 0.0)


def _in_thread(work: Callable[[], None]) -> Awaitable[None]:
    """Run a blocking function on a thread that does not keep the process alive."""
    loop = asyncio.get_running_loop()
    done: asyncio.Future[None] = loop.create_future()

    def end() -> None:
        if not done.done():
            done.set_result(None)

    def run() -> None:
        work()
        with suppress(RuntimeError):  # the loop has ended
            loop.call_soon_threadsafe(end)

    threading.Thread(target=run, name="chaos orders", daemon=True).start()
    return done


def warm_up(servername: str) -> None:
    """Load the modules that palclient imports at its first checkout, without taking a seat.

    On a busy machine these imports take seconds, which would count as a late answer.
    """
    with Client(servername) as client, suppress(PalError):
        client.checkout("NOT_LICENSED")


def main(kind: str, servername: str, history: str, seed: str, clients: str) -> None:
    """Run until ordered to exit."""
    crowd = int(clients)
    recorder, orders, rng = (
        Recorder(Path(history)),
        Orders(loops=len(loops_of([None] * crowd))),
        random.Random(int(seed)),
    )
    warm_up(servername)
    logging.getLogger("palclient").addHandler(Requests(recorder))
    logging.getLogger("palclient").setLevel(logging.DEBUG)
    recorder.note("began", kind=kind)
    if kind == "threads":
        run_threads(servername, crowd, orders, recorder, rng)
    else:
        asyncio.run(run_tasks(servername, crowd, orders, recorder, rng))


if __name__ == "__main__":
    main(*sys.argv[1:])

"""A chaos client process, which checks seats out and in, and logs everything to a history file.

python -m tests.system.chaos.worker threads|tasks SERVERNAME HISTORY SEED CLIENTS

A single client runs all three load profiles. Multiple clients each run the CROWD profile.

The process prints ``resting`` when it is ready, and reads commands from standard input:

- ``go``: start the checkout loops.
- ``rest``: pause them, and print ``resting`` once no seat is held.
- ``fork``: fork a child that makes its own checkouts.
- ``exit``: exit without explicitly checking in.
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
OP_IDS_PER_PROCESS = 1_000_000  # more than a parent has checkouts
CHILD_CHECKOUTS = 4
CHILD_TIMEOUT_S = 30
EXIT_INHERITED_LEASE = 3  # exit status of a child in which a parent's lease is still usable


class HistoryRecorder:
    """Record what this process observes, one JSON object per line.

    Each line is a single write, so that SIGKILL leaves no partial line.
    """

    def __init__(self, path: Path) -> None:
        # Stays open until the process exits.
        self._file = open(path, "ab", buffering=0)  # noqa: SIM115
        self._op_ids = count(1)
        self.leases: dict[int, Lease | AsyncLease] = {}

    def after_fork(self, child_number: int) -> None:
        """Drop the parent's leases, and switch to operation IDs that the parent does not use."""
        self._op_ids = count(child_number * OP_IDS_PER_PROCESS)
        self.leases.clear()

    def record(self, entry_type: str, **fields: object) -> None:
        """Append an entry to the history, timestamped with the clock that all processes share."""
        self._file.write(
            json.dumps({"at": monotonic(), "what": entry_type, **fields}).encode() + b"\n"
        )

    def record_checkout_start(self, profile: LoadProfile) -> int:
        """Record the start of a checkout, and return the ID for its later entries."""
        op_id = next(self._op_ids)
        self.record(
            "asked",
            op=op_id,
            feature=profile.feature,
            timeout_s=profile.timeout_s,
            wait_s=profile.wait_s,
        )
        return op_id

    def record_grant(self, op_id: int, lease: Lease | AsyncLease) -> None:
        """Record a successful checkout, and track its lease."""
        self.leases[op_id] = lease
        self.record(
            "granted",
            op=op_id,
            id=lease.id,
            seq=lease.grant.seq,
            term=lease.grant.term,
            count=lease.count,
            until=_valid_until(lease),
        )

    def record_error(self, op_id: int, error: PalError) -> None:
        """Record a checkout that was denied or failed."""
        self.record(
            "error",
            op=op_id,
            kind=type(error).__name__,
            is_denial=isinstance(error, CheckoutDenied),
            text=str(error),
        )

    def sample_lease(self, op_id: int, lease: Lease | AsyncLease) -> bool:
        """Record the lease's current expiry time, or its loss. Return whether it is still valid."""
        valid_until = _valid_until(lease)
        if valid_until is None:
            self.record("lost", op=op_id, state=lease.state.value)
        else:
            self.record("reading", op=op_id, until=valid_until)
        return valid_until is not None

    def record_checkin_start(self, op_id: int) -> None:
        """Record that a lease is about to be checked in, and stop tracking it."""
        self.leases.pop(op_id, None)
        self.record("returning", op=op_id)

    def record_event(self, event: Event) -> None:
        """Record an ``on_event`` notification, and whether the server confirmed a check-in."""
        confirmed = {"confirmed": event.confirmed} if isinstance(event, Returned) else {}
        self.record(
            "event", event=type(event).__name__, id=getattr(event, "lease_id", None), **confirmed
        )


def _valid_until(lease: Lease | AsyncLease) -> float | None:
    """Return a lower bound on the lease's expiry time, or None if it has expired."""
    now = monotonic()
    remaining_s = lease.expires_in()
    return now + remaining_s if remaining_s > 0 else None


class RequestLogHandler(logging.Handler):
    """Record the end of every request that the client logs."""

    def __init__(self, recorder: HistoryRecorder) -> None:
        super().__init__(logging.DEBUG)
        self._recorder = recorder

    def emit(self, record: logging.LogRecord) -> None:
        """Copy debug messages, which palclient logs for each request, to the history."""
        if record.levelno == logging.DEBUG:
            self._recorder.record("request", text=record.getMessage())


@dataclass(slots=True)
class CheckoutLoopPauser:
    """Pauses and resumes the checkout loops, and counts how many are idle."""

    loop_count: int
    changed: threading.Condition = field(default_factory=threading.Condition)
    is_open: bool = False
    idle_loops: int = 0

    def set(self, *, is_open: bool) -> None:
        """Let all loops run, or make them stop after their current checkout."""
        with self.changed:
            self.is_open = is_open
            self.changed.notify_all()

    def wait_until_all_idle(self) -> None:
        """Block until no loop holds a lease; the controller enforces the deadline."""
        with self.changed:
            self.changed.wait_for(lambda: self.idle_loops == self.loop_count)

    def wait_until_open(self) -> None:
        """Block the calling checkout loop until the gate opens, counting it as idle meanwhile."""
        with self.changed:
            self.idle_loops += 1
            self.changed.notify_all()
            self.changed.wait_for(lambda: self.is_open)
            self.idle_loops -= 1


def handle_commands(
    gate: CheckoutLoopPauser, recorder: HistoryRecorder, run_child: Callable[[], None]
) -> None:
    """Execute the controller's commands from stdin until ``exit`` or EOF.

    ``go`` starts the checkout loops, and ``rest`` pauses them. ``fork`` runs ``run_child`` in a
    forked process, to check that the client is fork-safe.
    """
    children = ForkSafetyChecker(recorder, run_child)
    report_idle(gate)
    for line in sys.stdin:
        match line.strip():
            case "exit":
                break
            case "fork":
                children.fork()
            case command:
                gate.set(is_open=command == "go")
                if command == "rest":
                    children.reap()
                    report_idle(gate)
    recorder.record("exiting")


def assign_profiles(clients: Sequence[C]) -> list[tuple[C, LoadProfile]]:
    """Return a (client, load profile) pair for each checkout loop to run.

    A single client runs every standard profile. Multiple clients each run the soak test's profile.
    """
    return [
        (client, profile)
        for client in clients
        for profile in (PROFILES if len(clients) == 1 else (CROWD,))
    ]


def report_idle(gate: CheckoutLoopPauser) -> None:
    """Wait until all checkout loops are idle, then notify the controller on stdout."""
    gate.wait_until_all_idle()
    sys.stdout.write("resting\n")
    sys.stdout.flush()


class ForkSafetyChecker:
    """Forks and reaps children, which verify that they cannot use their parent's leases."""

    def __init__(self, recorder: HistoryRecorder, run_checkouts: Callable[[], None]) -> None:
        self._recorder = recorder
        self._run_checkouts = run_checkouts
        self._pids: list[int] = []
        self._fork_count = 0

    def fork(self) -> None:
        """Fork a child that runs its own checkouts and exits, and record its pid for reaping."""
        self._fork_count += 1
        pid = os.fork()
        if pid == 0:
            status = 1
            try:
                status = self._run_child()
            finally:
                os._exit(status)
        self._pids.append(pid)

    def _run_child(self) -> int:
        """Run checkouts in a forked child. Return nonzero if it inherited a usable lease."""
        signal.alarm(CHILD_TIMEOUT_S)
        usable_leases = sum(
            lease.valid or lease.state is not LeaseState.FOREIGN
            for lease in self._recorder.leases.values()
        )
        self._recorder.after_fork(self._fork_count)
        self._run_checkouts()
        return EXIT_INHERITED_LEASE if usable_leases else 0

    def reap(self) -> None:
        """Wait for all children to exit, and record their exit statuses."""
        while self._pids:
            _, status = os.waitpid(self._pids.pop(), 0)
            self._recorder.record("child ended", status=os.waitstatus_to_exitcode(status))


# --- threads --------------------------------------------------------------------------------------


def run_checkout_loop(
    client: Client,
    profile: LoadProfile,
    gate: CheckoutLoopPauser,
    recorder: HistoryRecorder,
    rng: random.Random,
) -> None:
    """Check seats out and in forever, pausing while the gate is closed."""
    while True:
        if not gate.is_open:
            gate.wait_until_open()
        run_checkout(client, profile, gate, recorder, rng.uniform(*profile.hold_s))
        threading.Event().wait(profile.pause_s)


def run_checkout(
    client: Client,
    profile: LoadProfile,
    gate: CheckoutLoopPauser,
    recorder: HistoryRecorder,
    hold_s: float,
) -> None:
    """Check out a seat, hold it for up to ``hold_s``, and check it in, recording each step."""
    op_id = recorder.record_checkout_start(profile)
    try:
        lease = client.checkout(profile.feature, timeout=profile.timeout_s, wait=profile.wait_s)
    except PalError as error:
        recorder.record_error(op_id, error)
        return
    recorder.record_grant(op_id, lease)
    deadline = monotonic() + hold_s
    while gate.is_open and monotonic() < deadline and recorder.sample_lease(op_id, lease):
        lease.wait_lost(SAMPLE_INTERVAL_S)
    recorder.record_checkin_start(op_id)
    lease.checkin()
    recorder.record("returned", op=op_id)


def run_threads(
    servername: str,
    client_count: int,
    gate: CheckoutLoopPauser,
    recorder: HistoryRecorder,
    rng: random.Random,
) -> None:
    """Run the checkout loops on daemon threads until the controller sends ``exit``."""
    clients = [Client(servername, on_event=recorder.record_event) for _ in range(client_count)]
    for client, profile in assign_profiles(clients):
        loop_rng = random.Random(rng.random())
        threading.Thread(
            target=run_checkout_loop,
            args=(client, profile, gate, recorder, loop_rng),
            name=f"chaos {profile.feature}",
            daemon=True,
        ).start()

    def run_child_checkouts() -> None:
        for _ in range(CHILD_CHECKOUTS):
            run_checkout(clients[0], WIDE, gate, recorder, 0.0)

    handle_commands(gate, recorder, run_child_checkouts)


# --- tasks ----------------------------------------------------------------------------------------


async def run_async_checkout_loop(
    client: AsyncClient,
    profile: LoadProfile,
    gate: CheckoutLoopPauser,
    recorder: HistoryRecorder,
    rng: random.Random,
) -> None:
    """Check seats out and in forever, pausing while the gate is closed."""
    while True:
        if not gate.is_open:
            await _run_in_daemon_thread(gate.wait_until_open)
        await run_async_checkout(client, profile, gate, recorder, rng.uniform(*profile.hold_s))
        await asyncio.sleep(profile.pause_s)


async def run_async_checkout(
    client: AsyncClient,
    profile: LoadProfile,
    gate: CheckoutLoopPauser,
    recorder: HistoryRecorder,
    hold_s: float,
) -> None:
    """Check out a seat, hold it for up to ``hold_s``, and check it in, recording each step."""
    op_id = recorder.record_checkout_start(profile)
    try:
        lease = await client.checkout(
            profile.feature, timeout=profile.timeout_s, wait=profile.wait_s
        )
    except PalError as error:
        recorder.record_error(op_id, error)
        return
    recorder.record_grant(op_id, lease)
    deadline = monotonic() + hold_s
    while gate.is_open and monotonic() < deadline and recorder.sample_lease(op_id, lease):
        await lease.wait_lost(SAMPLE_INTERVAL_S)
    recorder.record_checkin_start(op_id)
    await lease.checkin()
    recorder.record("returned", op=op_id)


async def run_tasks(
    servername: str,
    client_count: int,
    gate: CheckoutLoopPauser,
    recorder: HistoryRecorder,
    rng: random.Random,
) -> None:
    """Run the checkout loops as asyncio tasks until the controller sends ``exit``."""
    clients = [AsyncClient(servername, on_event=recorder.record_event) for _ in range(client_count)]
    tasks = [
        asyncio.create_task(
            run_async_checkout_loop(client, profile, gate, recorder, random.Random(rng.random()))
        )
        for client, profile in assign_profiles(clients)
    ]
    await _run_in_daemon_thread(
        lambda: handle_commands(
            gate, recorder, lambda: asyncio.run(run_child_checkouts(clients[0], gate, recorder))
        )
    )
    for task in tasks:
        task.cancel()


async def run_child_checkouts(
    client: AsyncClient, gate: CheckoutLoopPauser, recorder: HistoryRecorder
) -> None:
    """Make a few checkouts in a forked child, using the client inherited from its parent."""
    for _ in range(CHILD_CHECKOUTS):
        await run_async_checkout(client, WIDE, gate, recorder, 0.0)


def _run_in_daemon_thread(function: Callable[[], None]) -> Awaitable[None]:
    """Run a blocking function on a thread that does not keep the process alive."""
    loop = asyncio.get_running_loop()
    future: asyncio.Future[None] = loop.create_future()

    def resolve_future() -> None:
        if not future.done():
            future.set_result(None)

    def run() -> None:
        function()
        with suppress(RuntimeError):  # the event loop is closed
            loop.call_soon_threadsafe(resolve_future)

    threading.Thread(target=run, name="chaos orders", daemon=True).start()
    return future


def warm_up(servername: str) -> None:
    """Trigger palclient's lazy imports with a checkout that takes no seat.

    On a busy machine they take seconds, which would be reported as an exceeded timeout.
    """
    with Client(servername) as client, suppress(PalError):
        client.checkout("NOT_LICENSED")


def main(kind: str, servername: str, history: str, seed: str, clients: str) -> None:
    """Run sync ("threads") or async clients, and log their checkouts to ``history``."""
    client_count = int(clients)
    recorder = HistoryRecorder(Path(history))
    gate = CheckoutLoopPauser(loop_count=len(assign_profiles([None] * client_count)))
    rng = random.Random(int(seed))
    warm_up(servername)
    logging.getLogger("palclient").addHandler(RequestLogHandler(recorder))
    logging.getLogger("palclient").setLevel(logging.DEBUG)
    recorder.record("began", kind=kind)
    if kind == "threads":
        run_threads(servername, client_count, gate, recorder, rng)
    else:
        asyncio.run(run_tasks(servername, client_count, gate, recorder, rng))


if __name__ == "__main__":
    main(*sys.argv[1:])

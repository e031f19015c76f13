"""Run administrative work in the time that the event loop does not need.

A plain thread is not enough. The event loop releases the interpreter lock for every system call,
and then waits a whole switch interval to get it back, so a busy master would lose its etcd lease.
A background job therefore stops after each time slice, at its next `paced` item, until the event
loop has nothing left to do. An idle server lets it continue immediately.

Use this for all work that grows with seats, history, events or file sizes, except for takeover and
replication, which must not wait.

A ``reread`` takes longest if a pool has suites, overlapping orders, or no room for all holders and
reservations, because it then replays each checkout. While the master adds every holder's time to
the history, renewals are briefly slower. That happens every five minutes, before a report, and when
the licensed seats change.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from time import perf_counter
from typing import TypeVar, TypeVarTuple
from weakref import WeakKeyDictionary

from palclient.text.pacing import CHECKPOINT
from palserver.model.timing import LONG_AGO

SLICE_S = 0.002
MAX_PAUSE_S = 0.004
"""Leaves jobs up to a third of the time on a server that is never idle, so that they finish."""

OVERLOAD_PAUSE_S = 0.1
"""The pause between slices while the server is falling behind, when that third would cost seats."""

QUIET_AFTER_S = 1.0
QUIET_SLICE_S = 0.02
"""Applies after `QUIET_AFTER_S` without a client request, since each thread switch has a cost."""

IDLE_ITERATION_S = 0.0001
IDLE_ITERATIONS = 3
"""The event loop is idle after this many consecutive iterations within `IDLE_ITERATION_S` each."""

MAX_OVERRUN_S = 0.005
STOPPED_LOOP_TIMEOUT_S = 1.0

SWITCH_INTERVAL_S = 0.0001
"""Limits each wait for the interpreter lock between checkpoints. Python's default is 5 ms."""

MAX_THREADS = 16

Result = TypeVar("Result")
Arguments = TypeVarTuple("Arguments")

# Long jobs must not fill the default executor, which takeovers and DNS lookups need.
_executor = ThreadPoolExecutor(MAX_THREADS, thread_name_prefix="background")

_schedulers: WeakKeyDictionary[asyncio.AbstractEventLoop, _JobScheduler] = WeakKeyDictionary()


def record_client_request(loop: asyncio.AbstractEventLoop) -> None:
    """Keep the time slices short, because clients are being served."""
    if scheduler := _schedulers.get(loop):
        scheduler.requested_at = perf_counter()


def record_overload(loop: asyncio.AbstractEventLoop) -> None:
    """Almost stop the jobs for a moment, because renewals or the etcd lease are late."""
    if scheduler := _schedulers.get(loop):
        scheduler.overloaded_at = perf_counter()


def shorten_switch_interval() -> None:
    """Let the event loop promptly interrupt code without checkpoints. Affects the whole process."""
    # Windows rounds the interval down to whole milliseconds, and would spin with zero.
    sys.setswitchinterval(0.001 if sys.platform == "win32" else SWITCH_INTERVAL_S)


async def run_in_background(
    function: Callable[[*Arguments], Result], *arguments: *Arguments
) -> Result:
    """Call a function in a thread that gives way to the event loop.

    Pass it a copy of any collection that the event loop modifies. Cancellation ends it at its next
    checkpoint.
    """
    loop = asyncio.get_running_loop()
    job = _BackgroundJob(loop)
    context = copy_context()
    try:
        return await loop.run_in_executor(
            _executor, lambda: context.run(job.run, lambda: function(*arguments))
        )
    finally:
        job.is_abandoned = True


class _BackgroundJob:
    """Divides one thread's work into time slices. Create it on the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.is_abandoned = False
        self._loop = loop
        self._scheduler = _schedulers.setdefault(loop, _JobScheduler())
        self._loop_thread = threading.get_ident()
        self._may_resume = threading.Event()
        self._slice_ends_at = 0.0

    def run(self, function: Callable[[], Result]) -> Result:
        # A simulated event loop runs its jobs inline, and cannot wait for itself.
        if threading.get_ident() != self._loop_thread:
            CHECKPOINT.set(self._checkpoint)
        self._slice_ends_at = perf_counter() + self._scheduler.slice_s
        return function()

    def _checkpoint(self) -> None:
        if perf_counter() < self._slice_ends_at:
            return
        if self.is_abandoned:
            raise asyncio.CancelledError
        self._may_resume.clear()
        self._scheduler.paused_at = perf_counter()
        self._loop.call_soon_threadsafe(self._scheduler.enqueue, self._may_resume)
        self._may_resume.wait(STOPPED_LOOP_TIMEOUT_S)
        now = perf_counter()
        # On a busy machine, waking a thread can take far longer than a slice. Make up for that.
        earned_s = min((now - self._scheduler.paused_at) * SLICE_S / MAX_PAUSE_S, QUIET_SLICE_S)
        self._slice_ends_at = now + max(self._scheduler.slice_s, earned_s)


class _JobScheduler:
    """Resumes one event loop's jobs in turn, so that several disturb it no more than one."""

    def __init__(self) -> None:
        self.requested_at = LONG_AGO
        self.overloaded_at = LONG_AGO
        self.paused_at = LONG_AGO
        self._waiting: deque[threading.Event] = deque()
        self._running: threading.Event | None = None
        self._turn = 0

    @property
    def slice_s(self) -> float:
        return SLICE_S if perf_counter() < self.requested_at + QUIET_AFTER_S else QUIET_SLICE_S

    def enqueue(self, may_resume: threading.Event) -> None:
        """Queue a job that has paused, and set ``may_resume`` when it is its turn."""
        self._waiting.append(may_resume)
        if may_resume is self._running or (self._running is None and len(self._waiting) == 1):
            self._end_turn(self._turn)
        elif len(self._waiting) == 1:
            self._limit_turn()

    def _end_turn(self, turn: int) -> None:
        if turn != self._turn:
            return
        self._turn += 1
        self._running = None
        if not self._waiting:
            return
        loop = asyncio.get_running_loop()
        now = perf_counter()
        if now < self.overloaded_at + OVERLOAD_PAUSE_S:
            self.paused_at = now + OVERLOAD_PAUSE_S  # This pause earns no longer slice.
            loop.call_later(OVERLOAD_PAUSE_S, self._resume_if_idle, now, now, 0)
        else:
            loop.call_soon(self._resume_if_idle, now + MAX_PAUSE_S, now, 0)

    def _resume_if_idle(self, deadline: float, checked_at: float, idle_count: int) -> None:
        """Check once per event loop iteration whether the next job can continue."""
        loop = asyncio.get_running_loop()
        now = perf_counter()
        idle_count = idle_count + 1 if now - checked_at < IDLE_ITERATION_S else 0
        if idle_count < IDLE_ITERATIONS and now < deadline:
            loop.call_soon(self._resume_if_idle, deadline, now, idle_count)
            return
        if len(self._waiting) > 1:
            self._limit_turn()
        self._running = self._waiting.popleft()
        self._running.set()

    def _limit_turn(self) -> None:
        """Keep a job that finishes, or waits for the disk, from holding up the others."""
        asyncio.get_running_loop().call_later(
            self.slice_s + MAX_OVERRUN_S, self._end_turn, self._turn
        )

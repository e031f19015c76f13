"""Run many flows on one thread."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from palclient.core.flow import Flow, RequestSender, Result
from palclient.errors import ClientClosed
from palclient.messages import logs
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import new_lock
from palclient.runtime.flow_driver import NEVER, FlowDriver
from palclient.transport import is_urgent
from palclient.transport.wakeup import SocketWaker

# Wait in slices, because timeouts do not advance while the machine is suspended.
MAX_WAIT_SLICE_S = 5.0
# A wait that overruns by this much means that the machine or the process was suspended.
SUSPEND_THRESHOLD_S = 2.0
OnDone = Callable[[Any, BaseException | None], None]


class FlowScheduler:
    """Runs many flows cooperatively on the thread that calls ``run``.

    ``submit`` and ``stop`` are thread-safe. If a wait overruns by more than 2 s, ``on_late`` is
    called on the scheduler's thread before any flow resumes. Appending to ``calls`` needs no lock.
    """

    def __init__(
        self,
        transport: RequestSender,
        *,
        on_late: Callable[[float], None] | None = None,
        clock: Callable[[], float] = monotonic,
        calls: deque[Callable[[], None]] | None = None,
    ) -> None:
        """Create a scheduler that sends its tasks' HTTP requests through ``transport``.

        ``on_late`` is called with the delay in seconds when the scheduler wakes up much later than
        planned, such as after system sleep. ``calls`` is a queue of callbacks that other threads
        append to and the scheduler's thread runs.
        """
        self._callbacks = calls
        self._transport = transport
        self._clock = clock
        self._on_late = on_late
        self._wakeup = SocketWaker()
        self._lock = new_lock()
        self._submitted: list[tuple[FlowDriver[Any], OnDone]] = []
        self._tasks: dict[FlowDriver[Any], OnDone] = {}
        self._is_stopped = False

    def submit(self, flow: Flow[Result], on_done: OnDone) -> FlowDriver[Result]:
        """Schedule a generator-based task, and return a driver whose ``wake()`` resumes it early.

        When the task finishes, ``on_done(result, None)`` or ``on_done(None, error)`` is called on
        the scheduler's thread. If the scheduler is already stopped, ``on_done`` is called
        immediately with ClientClosed.
        """
        task = FlowDriver(flow, self._transport, self._wakeup)
        with self._lock:
            is_stopped = self._is_stopped
            if not is_stopped:
                self._submitted.append((task, on_done))
        if is_stopped:
            task.close()
            _call_on_done(on_done, None, ClientClosed("the client is closed"))
        self._wakeup.notify()
        return task

    def wake(self) -> None:
        """Interrupt the scheduler's wait, so that it runs the queued callbacks."""
        self._wakeup.notify()

    def stop(self) -> None:
        """Ask ``run`` to return."""
        with self._lock:
            self._is_stopped = True
        self._wakeup.notify()

    def after_fork(self) -> None:
        """Close the descriptors in a forked child, where the scheduler's thread does not exist."""
        self._lock = new_lock()
        self._is_stopped = True
        self._wakeup.after_fork()

    def run(self) -> None:
        """Run callbacks and tasks until stopped, then fail unfinished tasks with ClientClosed."""
        is_urgent.set(True)  # This thread's requests must not queue behind the application's.
        try:
            while self._start_submitted():  # False once the scheduler is stopped.
                if self._callbacks:
                    _run_callbacks(self._callbacks)
                for task in list(self._tasks):
                    self._advance_task(task, self._clock())
                self._wait()
        finally:
            self.stop()
            self._cancel_tasks()
            self._wakeup.close()

    def _start_submitted(self) -> bool:
        """Start the newly submitted tasks. Return False if the scheduler has been stopped."""
        with self._lock:
            submitted, self._submitted = self._submitted, []
            if self._is_stopped:
                # Register them without starting them, so that shutdown calls their callbacks.
                self._tasks.update(submitted)
                return False
        for task, on_done in submitted:
            self._tasks[task] = on_done
            self._run_step(task, task.start)
        return True

    def _advance_task(self, task: FlowDriver[Any], now: float) -> None:
        """Send at most one event to a task, so that it cannot starve the others."""
        self._run_step(task, lambda: task.advance(now))

    def _run_step(self, task: FlowDriver[Any], step: Callable[[], object]) -> None:
        try:
            step()
        except StopIteration as stop:
            self._finish_task(task, stop.value, None)
        except Exception as error:  # noqa: BLE001
            # One task's error must not stop the others, so it goes to ``on_done``.
            self._finish_task(task, None, error)

    def _finish_task(self, task: FlowDriver[Any], result: Any, error: BaseException | None) -> None:
        on_done = self._tasks.pop(task)
        task.close()
        _call_on_done(on_done, result, error)

    def _cancel_tasks(self) -> None:
        for task in list(self._tasks):
            self._finish_task(task, None, ClientClosed("the client was closed during the call"))

    def _wait(self) -> None:
        """Sleep until the earliest task deadline or a wakeup, and report if we overslept."""
        started_at = self._clock()
        deadline = min((task.next_deadline for task in self._tasks), default=NEVER)
        timeout_s = min(max(0.0, deadline - started_at), MAX_WAIT_SLICE_S)
        self._wakeup.wait(timeout_s)
        overrun_s = self._clock() - started_at - timeout_s
        if overrun_s > SUSPEND_THRESHOLD_S and self._on_late is not None:
            self._on_late(overrun_s)


def _run_callbacks(callbacks: deque[Callable[[], None]]) -> None:
    while callbacks:
        try:
            callbacks.popleft()()
        except Exception as error:  # noqa: BLE001 - it must not stop the renewals
            logs.write("error", "A deferred call failed.", error=error)


def _call_on_done(on_done: OnDone, result: Any, error: BaseException | None) -> None:
    try:
        on_done(result, error)
    except Exception as callback_error:  # noqa: BLE001
        # One task's failing callback must not stop the other tasks.
        logs.write("error", "completion callback raised", error=callback_error)

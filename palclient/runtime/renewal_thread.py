"""The thread that renews one client's leases.

It runs the flows in ``core/renewal.py`` for all leases. It is a daemon thread that starts with the
first lease, and is never joined without a timeout.
"""

from __future__ import annotations

import _thread
import sys
import threading
from collections import deque
from collections.abc import Callable
from functools import partial

from palclient.core import renewal
from palclient.core.checkout import sleep
from palclient.core.failover.routing import RequestRoutingContext
from palclient.core.flow import Flow, Result
from palclient.core.leases.lease_table import LeaseTable
from palclient.core.ttl_check import check_ttl_flow, min_safe_ttl_s
from palclient.errors import ClientClosed, PalError
from palclient.events import Event, Resumed
from palclient.messages import logs
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import find_gevent, new_lock, start_thread
from palclient.runtime.event_dispatch import ThreadEventDispatcher
from palclient.runtime.flow_driver import FlowDriver
from palclient.runtime.flow_scheduler import FlowScheduler
from palclient.transport import Transport

THREAD_LIMIT_ADVICE = (
    "Raise this user's thread and process limit (ulimit -u), or stop some processes."
)
SUBINTERPRETER_ADVICE = "Check out seats in the main interpreter or in a separate process."

# This delay is harmless, because the first renewal is due much later.
STARTUP_DELAY_S = 0.05


class RenewalThread:
    """Renews one client's leases on a separate thread, even while the application is blocked."""

    def __init__(
        self,
        transport: Transport,
        leases: LeaseTable,
        context: RequestRoutingContext,
        notify: Callable[[Event], None],
        is_parent_alive: Callable[[], bool],
    ) -> None:
        """Prepare a thread that renews ``leases``, without starting it.

        ``notify`` receives the events that do not belong to a lease. If ``is_parent_alive`` reports
        that a worker process has lost its parent, the leases are released.
        """
        check_interpreter()
        self._transport = transport
        self._leases = leases
        self._context = context
        self._notify = notify
        self._is_parent_alive = is_parent_alive
        self._lock = new_lock()
        self._scheduler: FlowScheduler | None = None  # None while no thread is running
        self._tasks: tuple[FlowDriver[None], ...] = ()
        self._calls: deque[Callable[[], None]] = deque()  # Callbacks to run on the thread.
        # The exit event and ID of the most recent thread.
        self._exit_event: threading.Event | None = None
        self._thread_id = 0
        self._is_stopped = False

    def start(self) -> None:
        """Start the renewal thread unless it is already running or has been stopped.

        The thread exits after a period without leases. Raises PalError if it cannot be started.
        """
        with self._lock:
            if self._scheduler is not None or self._is_stopped:
                return
            try:
                self._start_scheduler()
            except RuntimeError as error:
                self._stop_scheduler()
                raise PalError(
                    f"No thread is available to renew seats: {error}.", advice=THREAD_LIMIT_ADVICE
                ) from error
            except BaseException:
                # After KeyboardInterrupt the thread may or may not be running, so reset the state
                # and let the next call start a new one.
                self._stop_scheduler()
                raise

    def _start_scheduler(self) -> None:
        self._scheduler = scheduler = FlowScheduler(
            self._transport, on_late=self._on_resume, calls=self._calls
        )
        scheduler.submit(self._start_lease_tasks(scheduler), _log_task_failure)
        exit_event = threading.Event()
        start_thread(partial(self._run, scheduler, exit_event), "palclient-renewal")
        self._exit_event = exit_event

    def _start_lease_tasks(self, scheduler: FlowScheduler) -> Flow[None]:
        """After a short delay, start the background tasks that maintain the leases."""
        started_at = monotonic()
        yield from sleep(started_at, started_at + STARTUP_DELAY_S)
        leases = self._leases
        context = self._context
        # Each factory takes the current time, and is called again if its task crashes.
        factories: tuple[Callable[[float], Flow[None]], ...] = (
            lambda now: renewal.renewal_loop(
                leases, context, now=now, is_parent_alive=self._is_parent_alive
            ),
            lambda _: renewal.expiry_loop(leases, context),
            lambda now: renewal.claim_loop(leases, context, now=now),
            lambda now: renewal.checkin_loop(leases, context, now=now),
            lambda now: check_ttl_flow(leases, context, _warn_short_ttl, now=now),
        )
        self._tasks = tuple(
            scheduler.submit(self._supervise(factory), _log_task_failure) for factory in factories
        )
        # Stop the thread once there are no leases left.
        scheduler.submit(renewal.wait_until_empty(leases, now=monotonic()), self._stop_if_empty)

    def _run(self, scheduler: FlowScheduler, exit_event: threading.Event) -> None:
        """Run the scheduler on the renewal thread, and clean up when it stops."""
        # Keep a local copy of the ID: a successor thread may start before this one exits.
        thread_id = threading.get_ident()
        self._thread_id = thread_id
        log_dispatcher = ThreadEventDispatcher()
        if find_gevent() is None:
            # Emit log records on another thread, so that a blocked handler (a full pipe, or a lock
            # held by the application) cannot delay renewals.
            logs.forwarders[thread_id] = lambda handle, record: log_dispatcher.deliver(
                [handle], record
            )
        try:
            scheduler.run()
        finally:
            with self._lock:
                if self._scheduler is scheduler:
                    # The scheduler crashed. The next ``start`` creates a new one.
                    self._stop_scheduler()
            logs.forwarders.pop(thread_id, None)
            log_dispatcher.stop()
            log_dispatcher.join()
            exit_event.set()

    def _supervise(self, create_flow: Callable[[float], Flow[None]]) -> Flow[None]:
        """Run a task, and restart it after a delay if it raises, as a custom transport might."""
        while True:
            try:
                return (yield from create_flow(monotonic()))
            except Exception as error:  # noqa: BLE001 - it is logged
                _log_restart(error)
            policy = renewal.make_renewal_context(self._context, self._leases).policy
            now = monotonic()
            retry_at = now + policy.probe_s
            # Yield instead of blocking, because other tasks share this thread.
            yield from sleep(now, retry_at)

    def submit(self, flow: Flow[Result]) -> FlowDriver[Result]:
        """Run an additional flow while there are leases. Return its driver, which can wake it."""
        self.start()
        with self._lock:
            if self._scheduler is None:
                raise ClientClosed("This client is closed.")
            return self._scheduler.submit(flow, _log_task_failure)

    def call_soon(self, call: Callable[[], None]) -> None:
        """Run ``call`` on the thread. Safe in finalizers and signal handlers."""
        self._calls.append(call)
        if (scheduler := self._scheduler) is not None:
            scheduler.wake()

    def wake(self) -> None:
        """Wake all lease tasks. Thread-safe, and takes no lock."""
        for task in self._tasks:
            task.wake()

    def stop(self) -> None:
        """Stop the thread permanently. Use ``join`` to wait for it to exit."""
        with self._lock:
            self._is_stopped = True
            self._stop_scheduler()

    def stop_if_idle(self) -> None:
        """Stop the thread if it has no leases or pending check-ins. ``start`` can restart it."""
        with self._lock:
            if self._leases.is_empty:
                self._stop_scheduler()

    def join(self, within_s: float) -> None:
        """Wait for the thread to exit. The wait is limited because a log handler may block it."""
        if self._exit_event is not None and self._thread_id != threading.get_ident():
            self._exit_event.wait(min(max(0.0, within_s), threading.TIMEOUT_MAX))

    def after_fork(self) -> None:
        """Close the descriptors in a forked child, where the thread does not exist."""
        logs.forwarders.clear()
        if self._scheduler is not None:
            self._scheduler.after_fork()

    def _stop_scheduler(self) -> None:
        scheduler = self._scheduler
        self._scheduler = None
        self._tasks = ()
        if scheduler is not None:
            scheduler.stop()

    def _stop_if_empty(self, _: object, error: BaseException | None) -> None:
        """Stop the idle thread if there are still no leases; otherwise keep watching."""
        with self._lock:
            scheduler = self._scheduler
            if error is None and scheduler is not None:
                # Check under the lock: every new lease calls ``start``, which must not find a
                # thread that is about to exit.
                if self._leases.is_empty:
                    self._stop_scheduler()
                else:
                    # A lease was added just now.
                    scheduler.submit(
                        renewal.wait_until_empty(self._leases, now=monotonic()), self._stop_if_empty
                    )

    def _on_resume(self, gap_s: float) -> None:
        """After a system suspend, drop the connections and renew every lease immediately."""
        # Drop them first: a renewal on a dead connection would waste the rest of the TTL.
        (self._context.with_current_route().route or self._transport).drop_connections()
        self._leases.make_all_due(monotonic())
        self._notify(Resumed(gap_s=gap_s))


def _warn_short_ttl(ttl_s: float, failover_s: float) -> None:
    """Warn that leases may expire before a failover completes."""
    logs.write(
        "warning",
        "leases of %g s are too short for a triad whose failover takes up to %g s, so seats may be"
        " lost if the master fails. Configure the servers to grant leases of at least %.4g s, or"
        " lower HEARTBEAT_INTERVAL.",
        ttl_s,
        failover_s,
        min_safe_ttl_s(failover_s),
    )


def _log_restart(error: Exception) -> None:
    logs.write("error", "lease renewal failed; retrying shortly", error=error)


def _log_task_failure(_: object, error: BaseException | None) -> None:
    """Log the error that terminated a task, unless it was caused by ``stop``."""
    if error is not None and not isinstance(error, ClientClosed):
        logs.write("critical", "lease renewal thread died; leases will expire", error=error)


def check_interpreter() -> None:
    """Raise PalError in a subinterpreter that forbids the daemon thread needed for renewals."""
    try:
        threading.Thread(daemon=True)
        if sys.version_info < (3, 12):
            # Before 3.12, the error is only raised when a thread is started.
            _thread.start_new_thread(int, ())  # ``int()`` serves as a no-op.
    except RuntimeError as error:
        # Other errors mean a temporary shortage of threads, which ``RenewalThread.start`` reports.
        if "interpreter" in str(error):
            raise PalError(
                f"Cannot renew seats in this interpreter: {error}.", advice=SUBINTERPRETER_ADVICE
            ) from error

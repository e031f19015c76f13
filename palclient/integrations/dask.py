"""Dask integration: one seat per worker, or a seat budget shared by a job's workers.

See ``docs/howto/clusters.md`` for examples, and for what happens to the seats of killed workers.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any

from distributed import Worker, WorkerPlugin
from distributed.core import Status

from palclient.client.shared_lease import SharedLease, share_lease
from palclient.errors import LeaseLost, PalError
from palclient.events import NO_RESPONSE, Event, Waiting
from palclient.formats.access_key import parse_access_key
from palclient.integrations.dask_budget import (
    Loans,
    SeatBudget,
)
from palclient.integrations.held_seats import (
    SHORT_TTL_S,
    retry_until_done,
)
from palclient.models import ServerName

__all__ = ["Loans", "SeatBudget", "SeatPlugin"]

# The states of a task that is waiting for a worker thread or for resources.
PENDING_TASK_STATES = ("ready", "constrained")


class SeatPlugin(WorkerPlugin):
    """Check out a seat for each worker process, and pause workers that have none.

    Register it with ``client.register_plugin(SeatPlugin("RISK_IND80"))``. That call raises the same
    errors as ``checkout``. If all seats are in use, even by a killed predecessor, the worker queues
    for one. Other workers run its tasks in the meantime, and Dask clients get a warning. Tasks that
    call ``palclient.seat`` with the same feature, version, count and servers use the same seat.

    Args:
        feature: The name in the FEATURE line of the license file.
        version: The minimum version of the feature.
        count: The number of seats for each worker.
        servers: SERVERNAME. If neither this nor ``ini`` is given, the default locations on the
            worker's machine are searched.
        ini: The path of an INI file on the worker's machine.
        app: The application whose configuration directories are searched there.
        ini_names: The file names to search for.
        timeout: As for ``checkout``. After a timeout, the worker warns Dask clients and retries.
        publisher_keys: As for ``checkout``.
        ttl: Seconds until a killed worker's seat is released, within the servers' limits. Dask
            kills workers without notice.
        access_key: As for ``checkout``; defaults to the key configured on the worker's machine.
        license_file: As for ``checkout``; a path on the worker's machine.
        trial_file: As for ``checkout``; a path on the worker's machine.
    """

    def __init__(
        self,
        feature: str,
        *,
        version: str = "0",
        count: int = 1,
        servers: str | ServerName | None = None,
        ini: str | os.PathLike[str] | None = None,
        app: str | None = None,
        ini_names: tuple[str, ...] | None = None,
        timeout: float | None = None,
        publisher_keys: Collection[str] = (),
        ttl: float = SHORT_TTL_S,
        access_key: str | None = None,
        license_file: str | os.PathLike[str] | None = None,
        trial_file: str | os.PathLike[str] | None = None,
    ) -> None:
        self.name = f"palclient-{feature}"
        self._arguments = {
            "feature": feature,
            "version": version,
            "count": count,
            "servers": None if servers is None else str(servers),
            "ini": ini,
            "app": app,
            "ini_names": ini_names,
            "timeout": timeout,
            "publisher_keys": publisher_keys,
            "access_key": parse_access_key(access_key),
            "license_file": license_file,
            "trial_file": trial_file,
            "ttl": ttl,
            "offline": "auto",
        }
        self._seat: WorkerSeatHolder | None = None

    async def setup(self, worker: Worker) -> None:
        """Pause the worker, and wait until it has a seat or is queued for one."""
        self._seat = WorkerSeatHolder(worker, self._arguments)
        await self._seat.start()

    def teardown(self, worker: Worker) -> None:  # noqa: ARG002 - as in WorkerPlugin
        """Release the seat."""
        if self._seat is not None:
            self._seat.stop()

    def transition(self, key: Any, start: str, finish: str, **_: Any) -> None:  # noqa: ARG002
        """Reschedule a task that arrived before the scheduler knew that the worker had no seat."""
        if finish in PENDING_TASK_STATES and self._seat is not None:
            self._seat.reschedule_if_paused(key)


class WorkerSeatHolder:
    """Holds a worker's seat on a background thread, and reclaims it if it is lost."""

    def __init__(self, worker: Worker, checkout_kwargs: dict[str, Any]) -> None:
        self._worker = worker
        self._checkout_kwargs = checkout_kwargs
        # Shared by all seat plugins on this worker.
        self._pause_controller: WorkerPauseController = worker.extensions.setdefault(
            "palclient", WorkerPauseController(worker)
        )
        self._setup_result: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._stopped = threading.Event()
        self._lease: SharedLease | None = None

    async def start(self) -> None:
        """Start the thread. If the first checkout fails, raise its error but keep retrying."""
        self._pause_controller.pause(self)
        threading.Thread(target=self._run, name="palclient-dask", daemon=True).start()
        await self._setup_result

    def stop(self) -> None:
        """Release the seat. A checkout that is still queued is released once it is granted."""
        self._stopped.set()
        self._pause_controller.resume(self)
        if self._lease is not None:
            self._lease.checkin()
            if self._worker.status not in (Status.running, Status.paused):
                # A shared lease is normally released after 2 idle seconds, but Dask may kill a
                # closing worker before then.
                self._lease._shared.lease.checkin(wait=False)  # noqa: SLF001 - the same package

    def reschedule_if_paused(self, key: Any) -> None:
        """Hand a task back to the scheduler if the worker is not licensed to run it."""
        if self._pause_controller.is_paused:
            self._worker.loop.add_callback(self._pause_controller.reschedule_task, key)

    def _run(self) -> None:
        retry_until_done(
            self._hold_seat_until_stopped,
            PalError,
            on_error=self._report_result,
            sleep=self._stopped.wait,
        )

    def _hold_seat_until_stopped(self) -> None:
        """Keep a license seat checked out, and pause the worker whenever the seat is lost."""
        while not self._stopped.is_set():
            with share_lease(
                **self._checkout_kwargs, wait=None, reacquire="auto", on_event=self._on_event
            ) as self._lease:
                self._call_on_loop(self._pause_controller.resume, self)
                self._report_result(error=None)
                # Block until the seat is lost or stop() is called.
                while not (self._lease.wait_lost(SHORT_TTL_S) or self._stopped.is_set()):
                    pass
                if not self._stopped.is_set():
                    self._call_on_loop(self._pause_controller.pause, self)
                    self._warn_clients("has lost its seat")
                    # Wait for this lease to reclaim its seat. Running tasks still use the lease,
                    # so checking out a new one would occupy a second seat.
                    with suppress(LeaseLost):  # stop() released the lease in the meantime.
                        self._lease.refresh(wait=None)

    def _on_event(self, event: Event) -> None:
        if isinstance(event, Waiting) and event.reason == NO_RESPONSE:
            self._warn_clients("is in the queue of a license server that is not responding")
        elif isinstance(event, Waiting) and event.position:
            self._warn_clients(f"is number {event.position} of {event.of} in the queue for a seat")
            self._report_result(error=None)

    def _report_result(self, error: PalError | None) -> None:
        self._call_on_loop(self._handle_result, error)

    def _handle_result(self, error: PalError | None) -> None:
        """Complete the setup with the first checkout's result, and warn about later errors."""
        if not self._setup_result.done():
            if error is None:
                self._setup_result.set_result(None)
            else:
                self._setup_result.set_exception(error)
        elif error is not None:
            self._warn_clients(f"has no seat: {error}".removesuffix("."))

    def _warn_clients(self, problem: str) -> None:
        """Show a warning in all Dask clients of the cluster."""
        feature = self._checkout_kwargs["feature"]
        self._worker.log_event(
            "warn",
            f"{feature}: the Dask worker {self._worker.address} {problem}."
            " It will not run tasks until it has a seat.",
        )

    def _call_on_loop(self, function: Callable[..., None], *arguments: Any) -> None:
        # The worker's event loop may already be closed.
        with suppress(RuntimeError):
            self._worker.loop.add_callback(function, *arguments)


class WorkerPauseController:
    """Pauses a worker while any of its plugins has no seat. Use only on the worker's event loop."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._waiting_holders: set[WorkerSeatHolder] = set()
        self._saved_pause_fraction: float | bool = False

    @property
    def is_paused(self) -> bool:
        """Whether any plugin is waiting for a seat."""
        return bool(self._waiting_holders)

    def pause(self, holder: WorkerSeatHolder) -> None:
        """Pause the worker until ``holder`` has a seat, and reschedule its pending tasks."""
        memory_manager = self._worker.memory_manager
        if not self._waiting_holders:
            # Disable Dask's memory monitor, which would resume the worker if memory is available.
            self._saved_pause_fraction = memory_manager.memory_pause_fraction
            memory_manager.memory_pause_fraction = False
        self._waiting_holders.add(holder)
        if self._worker.status == Status.running:
            self._worker.status = Status.paused
        for key, task in list(self._worker.state.tasks.items()):
            if task.state in PENDING_TASK_STATES:
                self.reschedule_task(key)

    def resume(self, holder: WorkerSeatHolder) -> None:
        """Resume the worker, unless another plugin is still waiting for a seat."""
        if holder not in self._waiting_holders:
            return
        self._waiting_holders.remove(holder)
        if not self._waiting_holders:
            self._worker.memory_manager.memory_pause_fraction = self._saved_pause_fraction
            if self._worker.status == Status.paused:
                self._worker.status = Status.running

    def reschedule_task(self, key: Any) -> None:
        """Ask the scheduler to move a pending task to another worker."""
        task = self._worker.state.tasks.get(key)
        if self.is_paused and task is not None and task.state in PENDING_TASK_STATES:
            self._worker.batched_send(
                {"op": "reschedule", "key": key, "stimulus_id": f"palclient-no-seat-{key}"}
            )

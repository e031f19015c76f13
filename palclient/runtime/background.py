"""Run a blocking palclient call on a thread, for callers that must not block."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

from palclient.errors import ClientClosed
from palclient.platforms.locks import get_thread_id, new_lock, start_thread
from palclient.runtime.blocking_runner import ON_FLOW_START
from palclient.runtime.flow_driver import StoppableFlow

Result = TypeVar("Result")


class BackgroundCall(Generic[Result]):
    """Runs ``call`` on a daemon thread. Poll ``is_done`` for completion; no method blocks.

    ``discard`` receives the result if the call was cancelled. It must not block.
    """

    def __init__(
        self, call: Callable[[], Result], discard: Callable[[Result], None] = lambda _: None
    ) -> None:
        """Start ``call`` on a new thread. If it is cancelled, ``discard`` receives its result."""
        self.is_done = False
        self._discard = discard
        self._lock = new_lock()
        self._is_cancelled = False
        self._thread_id: int | None = None
        self._current_flow: StoppableFlow | None = None
        self._results: list[Result] = []
        self._error: Exception | None = None
        start_thread(lambda: self._run_call(call), "palclient-background")

    def pop_result(self) -> Result:
        """Remove and return the result, or raise the call's exception."""
        if self._error is not None:
            raise self._error
        return self._results.pop()

    def peek(self) -> Result | None:
        """Return the result without removing it, or None if there is none."""
        return next(iter(self._results), None)

    def cancel(self) -> None:
        """Abort the call with ClientClosed, without affecting the client's other leases."""
        with self._lock:
            if self._current_flow is not None and not self._is_cancelled:
                self._current_flow.stop(ClientClosed("The call was cancelled."))
            self._is_cancelled = True
            abandoned, self._results = self._results, []
        for result in abandoned:
            self._discard(result)

    def _on_flow_start(self, flow: StoppableFlow) -> None:
        # On free-threaded Python, threads that the call starts inherit this hook, and outlive the
        # call. One of them may even reuse its thread's ID.
        if self.is_done or get_thread_id() != self._thread_id:
            return
        with self._lock:
            self._current_flow = flow
            if self._is_cancelled:
                flow.stop(ClientClosed("The call was cancelled."))

    def _run_call(self, call: Callable[[], Result]) -> None:
        """Run the call on the background thread, and store its result or exception."""
        self._thread_id = get_thread_id()
        # Track the operation in progress, so that `cancel` can interrupt it.
        ON_FLOW_START.set(self._on_flow_start)
        try:
            result = call()
        except Exception as error:  # noqa: BLE001 - `pop_result` raises it
            self._error = error
        else:
            with self._lock:
                self._results.append(result)
            if self._is_cancelled:
                self.cancel()  # Cancel again to discard the result that just arrived.
        self.is_done = True

"""Run a node inside this process (``FakeTriad(in_process=True)``).

Each node has its own event loop, and all three loops share one thread.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any

from fakeserver.backends.loop_scheduler import LoopScheduler, OneShotEvent, ScheduledEventLoop
from fakeserver.backends.subprocess_node import (
    COMMAND_TIMEOUT_S,
    SIGNAL_TIMEOUT_S,
    START_TIMEOUT_S,
    STOP_TIMEOUT_S,
    node_error,
    startup_error,
)
from fakeserver.faults.behavior import Fault
from fakeserver.http.ports import ReservedPort, bind_socket
from fakeserver.model.config import NodeSettings
from fakeserver.model.errors import FakeTriadError
from fakeserver.runtime.commands import NodeCommandHandler

SHUTDOWN_ITERATIONS = 10  # Event loop iterations allowed for closing connections on exit.

log = logging.getLogger("fakeserver")


class InProcessNode:
    """Controls a node in this process, with the same interface as ``SubprocessNode``."""

    pid = None
    is_in_process = True

    def __init__(
        self, settings: NodeSettings, port: ReservedPort, *, scheduler: LoopScheduler
    ) -> None:
        self.settings = settings
        self._port = port
        self._scheduler = scheduler
        self._runner: InProcessNodeRunner | None = None
        self._command_ids = count(1)
        self._responses: dict[int, OneShotEvent] = {}

    @property
    def is_running(self) -> bool:
        """Whether the node is alive, even if it is frozen."""
        return (
            self._runner is not None
            and not self._runner.exited.is_set
            and not self._runner.is_killed
        )

    @property
    def is_paused(self) -> bool:
        """Whether the node is frozen by ``pause``."""
        return (
            self._runner is not None
            and self.is_running
            and self._runner.scheduled_loop.is_suspended
        )

    @property
    def exit_message(self) -> str:
        """The node's error message if it exited on its own, otherwise an empty string."""
        return "" if self._runner is None else self._runner.exit_message

    def launch(self, faults: Sequence[Fault] = ()) -> None:
        """Start the node without waiting for it. Call ``wait_ready`` next."""
        if self._scheduler.is_closed:
            raise FakeTriadError("Cannot start the node because the triad is closed.")
        self._responses.clear()
        self._wait_for_exit(SIGNAL_TIMEOUT_S)
        listener = self._port.hand_over() or bind_socket(*self._port.address)
        self._runner = InProcessNodeRunner(
            self.settings, listener, faults, scheduler=self._scheduler
        )

    def wait_ready(self) -> None:
        """Wait until the node accepts requests. Raises FakeTriadError if it fails to start."""
        runner = self._require_runner()
        self._scheduler.wake()
        if not self._scheduler.wait(runner.ready, START_TIMEOUT_S):
            raise node_error(self.settings, f"did not start within {START_TIMEOUT_S:g} s.")
        if runner.commands is None:
            raise startup_error(self.settings, runner.exit_message)

    def execute(self, name: str, /, **arguments: object) -> dict[str, Any]:
        """See ``SubprocessNode.execute``."""
        return self.receive(self.send(name, **arguments))

    def send(self, name: str, /, **arguments: object) -> int:
        """Queue a command for the node without waiting. Return the ID to pass to ``receive``."""
        runner = self._require_runner()
        command_id = next(self._command_ids)
        if runner.commands is None:  # Startup has not completed.
            raise node_error(self.settings, "is down.")
        if runner.exited.is_set:
            raise node_error(self.settings, f"has exited. {self.exit_message}")
        response = self._responses[command_id] = OneShotEvent()
        command = {"command": name, **arguments}
        # The command runs after ``LoopScheduler.wake``, or when a frozen node resumes.
        self._scheduler.enqueue(partial(runner.execute, runner.commands, command, response))
        return command_id

    def receive(self, command_id: int, *, timeout_s: float = COMMAND_TIMEOUT_S) -> dict[str, Any]:
        """Wait for the result of a command queued by ``send``, and re-raise its error, if any."""
        self._scheduler.wake()
        response = self._responses.pop(command_id, None)
        if response is None:
            raise node_error(self.settings, "was restarted before it responded.")
        if not self._scheduler.wait(response, timeout_s):
            raise node_error(self.settings, "timed out on a command.")
        if response.value is None:
            raise node_error(self.settings, f"has exited. {self.exit_message}")
        if isinstance(response.value, BaseException):
            raise response.value
        result: dict[str, Any] = response.value
        return result

    def kill_nowait(self) -> None:
        """Kill the node, even if it is frozen, without waiting for it to exit."""
        if self._runner is not None:
            self._runner.is_killed = True
            self._scheduler.call_soon(self._runner.kill)

    def kill(self) -> None:
        """Kill the node, and wait until its port refuses connections."""
        self.kill_nowait()
        self._wait_for_exit(SIGNAL_TIMEOUT_S)
        self._runner = None

    def stop(self) -> None:
        """Stop the node gracefully. On a timeout, kill it and raise FakeTriadError."""
        if self._runner is not None and self.is_running:
            timeout_s = STOP_TIMEOUT_S + self.settings.failover_s
            if self._runner.commands is not None:
                with suppress(RuntimeError):  # The node has already exited and closed its loop.
                    self._runner.scheduled_loop.loop.call_soon_threadsafe(
                        self._runner.commands.driver.stop
                    )
            if not self._wait_for_exit(timeout_s):
                self.kill()
                raise node_error(
                    self.settings, f"did not stop within {timeout_s:g} s and was killed."
                )
        self._runner = None

    def pause(self) -> None:
        """Freeze the node. On return, nothing runs on its event loop."""
        if not self.is_running:
            raise node_error(self.settings, "is down and cannot be frozen.")
        suspended = OneShotEvent()
        self._scheduler.call_soon(partial(self._require_runner().scheduled_loop.suspend, suspended))
        if not self._scheduler.wait(suspended, SIGNAL_TIMEOUT_S):
            raise node_error(self.settings, f"did not freeze within {SIGNAL_TIMEOUT_S:g} s.")

    def resume(self) -> None:
        """Continue after ``pause``."""
        if self._runner is not None:
            self._scheduler.call_soon(self._runner.scheduled_loop.resume)

    def _require_runner(self) -> InProcessNodeRunner:
        if self._runner is None:
            raise node_error(self.settings, "is down.")
        return self._runner

    def _wait_for_exit(self, timeout_s: float) -> bool:
        return self._runner is None or self._scheduler.wait(self._runner.exited, timeout_s)


class InProcessNodeRunner:
    """Runs a node once, from launch to exit. Its methods run on the scheduler's thread."""

    def __init__(
        self,
        settings: NodeSettings,
        listener: socket.socket,
        faults: Sequence[Fault],
        *,
        scheduler: LoopScheduler,
    ) -> None:
        """Create an event loop for one node, and register it with the thread that will run it."""
        self.ready = OneShotEvent()  # Set when startup succeeds or fails.
        self.exited = OneShotEvent()
        self.is_killed = False
        self.commands: NodeCommandHandler | None = None  # None until the node has started.
        self.exit_message = ""
        self.scheduled_loop = ScheduledEventLoop(self._run, self._on_exit)
        self._settings = settings
        self._listener = listener
        self._faults = faults
        self._tasks: set[asyncio.Task[dict[str, object]]] = set()  # Commands in progress.
        self._killed: asyncio.Future[None] = self.scheduled_loop.loop.create_future()
        scheduler.add(self.scheduled_loop)

    def execute(
        self, commands: NodeCommandHandler, command: dict[str, object], response: OneShotEvent
    ) -> None:
        """Schedule a command on the node's event loop.

        ``response`` is set to the result, to an exception, or to None if the node exits first.
        """
        if self.exited.is_set:
            response.set()
            return
        task = self.scheduled_loop.loop.create_task(
            commands.execute(command), name=f"command {command['command']}"
        )
        self._tasks.add(task)
        task.add_done_callback(partial(self._on_command_done, response))
        self.scheduled_loop.next_step_s = 0.0  # Run the loop as soon as possible.

    def kill(self) -> None:
        """Simulate SIGKILL, which also works on a frozen node."""
        self.scheduled_loop.resume()
        if not self._killed.done():
            self._killed.set_result(None)
            self._abort_node()

    async def _run(self) -> None:
        """Run the node until it stops or is killed, then close its sockets as the OS would."""
        from fakeserver.runtime.serve import run

        coroutine = run(
            self._settings,
            self._listener,
            faults=self._faults,
            on_ready=self.ready.set,
            on_open=partial(setattr, self, "commands"),  # Stores the node's command handler.
            crash=self.kill,
        )
        node_task = asyncio.create_task(coroutine, name="node")
        await asyncio.wait((node_task, self._killed), return_when=asyncio.FIRST_COMPLETED)
        # Abort repeatedly, to catch connections that asyncio was still accepting.
        for _ in range(SHUTDOWN_ITERATIONS):
            self._abort_node()
            await asyncio.sleep(0)
        if self.commands is not None:
            self.commands.injector.port.close()
        if self._killed.done():
            node_task.cancel()
            await asyncio.gather(node_task, return_exceptions=True)
            self._listener.close()
        else:
            self.exit_message = node_task.result().reason

    def _on_exit(self, error: Exception | None) -> None:
        """Wake the threads that are waiting for the node. An ``error`` indicates a bug."""
        if error is not None:
            log.error("the node crashed", exc_info=error)
            self.exit_message = f"The node failed ({error}). This is a bug in fakeserver."
        self.exited.set()
        self.ready.set()

    def _on_command_done(
        self, response: OneShotEvent, task: asyncio.Task[dict[str, object]]
    ) -> None:
        """Pass a command's result or exception to the waiting thread."""
        self._tasks.discard(task)
        if task.cancelled():
            response.set(None)
            return
        error = task.exception()
        if isinstance(error, OSError):
            error = ValueError(str(error))  # For consistency with SubprocessNode.
        response.set(error or task.result())

    def _abort_node(self) -> None:
        if self.commands is not None:
            self.commands.driver.abort()
            self.commands.injector.abort_connections()

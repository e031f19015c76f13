"""Run a node inside this process (``FakeTriad(in_process=True)``).

Each node has an event loop of its own. All three run on one thread. ``InProcessNode`` has the
methods of ``SubprocessNode``.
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

from fakeserver.backends.loop_scheduler import LoopScheduler, OneShotEvent, ScheduledLoop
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

SHUTDOWN_ITERATIONS = 10  # event loop turns after the end, in which connections are closed

log = logging.getLogger("fakeserver")


class InProcessNode:
    """A node inside this process. It exists from ``launch`` to ``kill`` or ``stop``."""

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
        """Whether the node runs or is frozen."""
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
        """Why the node ended by itself; empty otherwise."""
        return "" if self._runner is None else self._runner.exit_message

    def launch(self, faults: Sequence[Fault] = ()) -> None:
        """Start the node without waiting for it. Call ``wait_ready`` next."""
        if self._scheduler.is_closed:
            raise FakeTriadError("This triad is closed; its nodes cannot be started.")
        self._responses.clear()
        self._wait_for_exit(SIGNAL_TIMEOUT_S)
        listener = self._port.hand_over() or bind_socket(*self._port.address)
        self._runner = InProcessNodeRunner(
            self.settings, listener, faults, scheduler=self._scheduler
        )

    def wait_ready(self) -> None:
        """Wait until the node answers. Raises FakeTriadError if it refused to start."""
        run = self._require_runner()
        self._scheduler.wake()
        if not self._scheduler.wait(run.ready, START_TIMEOUT_S):
            raise node_error(self.settings, f"did not start within {START_TIMEOUT_S:g} s.")
        if run.commands is None:
            raise startup_error(self.settings, run.exit_message)

    def execute(self, name: str, /, **arguments: object) -> dict[str, Any]:
        """See ``SubprocessNode.execute``."""
        return self.receive(self.send(name, **arguments))

    def send(self, name: str, /, **arguments: object) -> int:
        """See ``SubprocessNode.send``."""
        run, number = self._require_runner(), next(self._command_ids)
        if run.commands is None:
            raise node_error(self.settings, "is down.")
        if run.exited.is_set:
            raise node_error(self.settings, f"has ended. {self.exit_message}")
        reply = self._responses[number] = OneShotEvent()
        command = {"command": name, **arguments}
        # It is executed after ``LoopScheduler.wake``, or when the node resumes.
        self._scheduler.enqueue(partial(run.execute, run.commands, command, reply))
        return number

    def receive(self, number: int, *, timeout_s: float = COMMAND_TIMEOUT_S) -> dict[str, Any]:
        """See ``SubprocessNode.receive``."""
        self._scheduler.wake()
        reply = self._responses.pop(number, None)
        if reply is None:
            raise node_error(self.settings, "has ended. It was started again.")
        if not self._scheduler.wait(reply, timeout_s):
            raise node_error(self.settings, "did not reply to a command in time.")
        if reply.value is None:
            raise node_error(self.settings, f"has ended. {self.exit_message}")
        if isinstance(reply.value, BaseException):
            raise reply.value
        members: dict[str, Any] = reply.value
        return members

    def kill_nowait(self) -> None:
        """End the node at once, even if it is frozen, without waiting."""
        if self._runner is not None:
            self._runner.is_killed = True
            self._scheduler.call_soon(self._runner.kill)

    def kill(self) -> None:
        """End the node at once. On return, its port refuses connections."""
        self.kill_nowait()
        self._wait_for_exit(SIGNAL_TIMEOUT_S)
        self._runner = None

    def stop(self) -> None:
        """Stop the node gracefully. On a timeout, kill it and raise FakeTriadError."""
        if self._runner is not None and self.is_running:
            limit_s = STOP_TIMEOUT_S + self.settings.failover_s
            if self._runner.commands is not None:
                with suppress(RuntimeError):  # the loop is closed, so the node has ended
                    self._runner.scheduled_loop.loop.call_soon_threadsafe(
                        self._runner.commands.driver.stop
                    )
            if not self._wait_for_exit(limit_s):
                self.kill()
                raise node_error(
                    self.settings, f"was killed: it did not stop within {limit_s:g} s."
                )
        self._runner = None

    def pause(self) -> None:
        """Freeze the node. On return, nothing runs on its event loop."""
        if not self.is_running:
            raise node_error(self.settings, "is down; only a running node can be frozen.")
        held = OneShotEvent()
        self._scheduler.call_soon(partial(self._require_runner().scheduled_loop.suspend, held))
        if not self._scheduler.wait(held, SIGNAL_TIMEOUT_S):
            raise node_error(self.settings, f"did not freeze within {SIGNAL_TIMEOUT_S:g} s.")

    def resume(self) -> None:
        """Continue after ``pause``."""
        if self._runner is not None:
            self._scheduler.call_soon(self._runner.scheduled_loop.resume)

    def _require_runner(self) -> InProcessNodeRunner:
        if self._runner is None:
            raise node_error(self.settings, "is down.")
        return self._runner

    def _wait_for_exit(self, limit_s: float) -> bool:
        return self._runner is None or self._scheduler.wait(self._runner.exited, limit_s)


class InProcessNodeRunner:
    """One run of a node, from ``launch`` to its end. Its methods run on the scheduler's thread.

    ``ready`` is set when the node answers or has ended. ``commands`` is None until it answers.
    """

    def __init__(
        self,
        settings: NodeSettings,
        listener: socket.socket,
        faults: Sequence[Fault],
        *,
        scheduler: LoopScheduler,
    ) -> None:
        self.ready = OneShotEvent()
        self.exited = OneShotEvent()
        self.is_killed = False
        self.commands: NodeCommandHandler | None = None
        self.exit_message = ""
        self.scheduled_loop = ScheduledLoop(self._run, self._on_exit)
        self._settings = settings
        self._listener = listener
        self._faults = faults
        self._tasks: set[asyncio.Task[dict[str, object]]] = set()
        self._killed: asyncio.Future[None] = self.scheduled_loop.loop.create_future()
        scheduler.add(self.scheduled_loop)

    def execute(
        self, commands: NodeCommandHandler, command: dict[str, object], reply: OneShotEvent
    ) -> None:
        """Execute a command in the next turn of the event loop.

        The value of ``reply`` is then the reply, an exception, or None if the node ends before.
        """
        if self.exited.is_set:
            reply.set()
            return
        task = self.scheduled_loop.loop.create_task(
            commands.execute(command), name=f"command {command['command']}"
        )
        self._tasks.add(task)
        task.add_done_callback(partial(self._on_command_done, reply))
        self.scheduled_loop.next_step_s = 0.0

    def kill(self) -> None:
        """End the node at once, even if it is frozen."""
        self.scheduled_loop.resume()
        if not self._killed.done():
            self._killed.set_result(None)
            self._abort_node()

    async def _run(self) -> None:
        """Run until the node halts or is killed."""
        from fakeserver.runtime.serve import run

        running = run(
            self._settings,
            self._listener,
            faults=self._faults,
            on_ready=self.ready.set,
            on_open=partial(setattr, self, "commands"),
            crash=self.kill,
        )
        node = asyncio.create_task(running, name="node")
        await asyncio.wait((node, self._killed), return_when=asyncio.FIRST_COMPLETED)
        for _ in range(SHUTDOWN_ITERATIONS):
            self._abort_node()  # includes connections that were being accepted
            await asyncio.sleep(0)
        if self.commands is not None:
            self.commands.injector.port.close()
        if self._killed.done():
            node.cancel()
            await asyncio.gather(node, return_exceptions=True)
            self._listener.close()
        else:
            self.exit_message = node.result().reason

    def _on_exit(self, error: Exception | None) -> None:
        """Report the end of this run. An error is a defect of this package."""
        if error is not None:
            log.error("the node ended", exc_info=error)
            self.exit_message = f"The node failed ({error}); this is a defect of the fake server."
        self.exited.set()
        self.ready.set()

    def _on_command_done(self, reply: OneShotEvent, task: asyncio.Task[dict[str, object]]) -> None:
        self._tasks.discard(task)
        error = None if task.cancelled() else task.exception()
        if isinstance(error, OSError):
            error = ValueError(str(error))
        reply.set(None if task.cancelled() else error or task.result())

    def _abort_node(self) -> None:
        if self.commands is not None:
            self.commands.driver.abort()
            self.commands.injector.abort_connections()

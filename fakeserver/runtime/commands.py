"""Commands from the owner of a triad to one node: play a fault, heal, reset, report status.

A command is a line of JSON on the pipe from the parent process, and so is its reply. Only the
parent can write to the pipe. A command has taken effect when its reply is sent.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from fakeserver.faults.behavior import Signing, Tls
from fakeserver.faults.catalog import from_json
from fakeserver.faults.injector import FaultInjector
from fakeserver.http.server import HttpServer
from fakeserver.runtime.authentication import build_guard, create_server_tls_context
from fakeserver.runtime.node_runtime import NodeRuntime
from palserver.model.requests import Usage
from palserver.wire import codec

STOP_COMMAND = "stop"


class NodeCommandHandler:
    """Executes commands for one node, one at a time, on the node's event loop."""

    def __init__(self, server: HttpServer, runtime: NodeRuntime) -> None:
        self._runtime = runtime
        self._server = server
        self._faulty_credentials: tuple[Signing | None, Tls | None] = (None, None)
        self.driver = runtime.driver
        self.injector = FaultInjector(
            server,
            runtime.driver,
            ttl_s=runtime.settings.ttl_s,
            set_disk_full=runtime.set_disk_full,
            set_credentials=self._set_credentials,
        )
        self._lock = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()

    def _set_credentials(self, signing: Signing | None, tls: Tls | None) -> None:
        """Change signatures and TLS as the active faults require (F)."""
        if (signing, tls) == self._faulty_credentials:
            return
        self._faulty_credentials = (signing, tls)
        settings = self._runtime.settings
        self._server.guard = build_guard(settings, signing)
        self._server.tls = create_server_tls_context(settings, tls)
        self._server.close_idle()

    def submit(self, line: str, send: Callable[[str], object]) -> None:
        """Execute a command, and pass the reply to ``send``. ``stop`` has no reply."""
        if line == STOP_COMMAND:
            self.driver.stop()
            return
        task = asyncio.create_task(self._answer(line, send), name="command")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _answer(self, line: str, send: Callable[[str], object]) -> None:
        command = json.loads(line)
        try:
            result = await self.execute(command)
        except (ValueError, NotImplementedError, OSError) as error:
            result = {"error": str(error), "is_unsupported": isinstance(error, NotImplementedError)}
        send(json.dumps({"number": command["number"], **result}))

    async def execute(self, command: Mapping[str, Any]) -> dict[str, object]:
        """Execute one command, and return the members of its reply.

        Raises:
            ValueError: an argument is invalid.
            NotImplementedError: the fault is not supported here.
            OSError: the system refused.
        """
        async with self._lock:
            match command["command"]:
                case "play":
                    await self.injector.inject(from_json(command["fault"]))
                case "heal":
                    await self.injector.heal(command.get("name"), command.get("detail", ""))
                case "reload_options":
                    self._runtime.reload_options()
                case "look":
                    return {"body": await self._look(command["path"])}
                case "suspend":  # first half of a reset
                    await self.injector.reset()
                    self._runtime.suspend("The triad is being reset.")
                    return {"term": self._runtime.disk.term}
                case "reset":  # second half: restart in a term above all earlier ones
                    self._runtime.restart(command["term"], vote_delay_s=command["vote_delay_s"])
                case "settle":
                    return {"settled": await self._settle(float(command["limit_s"]))}
                case unknown:
                    raise ValueError(f"There is no command {unknown!r:.60}.")
            return {}

    async def _look(self, path: str) -> dict[str, object] | None:
        """Return the node's own answer to a GET, without the effect of faults."""
        try:
            call = codec.decode_request(method="GET", path=path, headers=(), body=b"")
        except codec.Refused as refused:  # as for a client
            return self.driver.node_info() | refused.body()
        # Only the owner of the triad sees the ids of checkouts.
        request = call.request
        if isinstance(request, Usage):
            request = replace(request, shows_ids=True)
        answer = await self.driver.execute_request(request)
        return None if answer is None else dict(answer.body)

    async def _settle(self, limit_s: float) -> bool:
        """Return whether the node serves or follows within ``limit_s`` seconds."""
        changed = asyncio.Event()

        def is_settled() -> bool:
            return self._runtime.node.is_settled(self.driver.clock.now_s())

        def check() -> None:  # called after each event, so it must be cheap
            if self.driver.has_halted or is_settled():
                changed.set()

        self.driver.on_event_handled = check
        try:
            async with asyncio.timeout(limit_s):
                # Its status is what counts. The cheap local check comes first.
                while not (is_settled() and self.driver.status()["state"] in {"master", "standby"}):
                    changed.clear()  # set by the last check
                    await changed.wait()
        except (TimeoutError, codec.Refused):  # or the node ended
            return False
        finally:
            self.driver.on_event_handled = None
        return True

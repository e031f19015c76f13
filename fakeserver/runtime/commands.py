"""Control commands from `FakeTriad` to a node: inject or heal a fault, reset, query status.

Commands and responses are JSON lines on a pipe that only the parent process can write to. A command
has taken effect by the time its response is sent.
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
from fakeserver.runtime.node_runtime import NodeLifecycleManager
from palserver.model.requests import Usage
from palserver.wire import codec

STOP_COMMAND = "stop"


class NodeCommandHandler:
    """Executes commands for one node, one at a time, on the node's event loop."""

    def __init__(self, server: HttpServer, runtime: NodeLifecycleManager) -> None:
        """Set up command handling and fault injection for a running node."""
        self._runtime = runtime
        self._server = server
        self._credential_overrides: tuple[Signing | None, Tls | None] = (None, None)
        self.driver = runtime.driver
        self.injector = FaultInjector(
            server,
            runtime.driver,
            ttl_s=runtime.settings.ttl_s,
            set_disk_full=runtime.set_disk_full,
            set_credentials=self._set_credentials,
        )
        self._lock = asyncio.Lock()  # Commands run one at a time.
        self._tasks: set[asyncio.Task[None]] = set()  # Keeps running tasks from being collected.

    def _set_credentials(self, signing: Signing | None, tls: Tls | None) -> None:
        """Apply the signing and TLS overrides of the active faults."""
        if (signing, tls) == self._credential_overrides:
            return
        self._credential_overrides = (signing, tls)
        settings = self._runtime.settings
        self._server.guard = build_guard(settings, signing)
        self._server.tls = create_server_tls_context(settings, tls)
        self._server.close_idle()

    def submit(self, line: str, send: Callable[[str], object]) -> None:
        """Schedule a command, and pass its response to ``send``. ``stop`` has no response."""
        if line == STOP_COMMAND:
            self.driver.stop()
            return
        task = asyncio.create_task(self._execute_and_respond(line, send), name="command")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _execute_and_respond(self, line: str, send: Callable[[str], object]) -> None:
        command = json.loads(line)
        try:
            result = await self.execute(command)
        except (ValueError, NotImplementedError, OSError) as error:
            result = {"error": str(error), "is_unsupported": isinstance(error, NotImplementedError)}
        send(json.dumps({"number": command["number"], **result}))

    async def execute(self, command: Mapping[str, Any]) -> dict[str, object]:
        """Execute a control command from the test harness, and return its JSON response.

        Raises:
            ValueError: An argument is invalid.
            NotImplementedError: The fault is not supported here.
            OSError: A system call failed.
        """
        async with self._lock:
            match command["command"]:
                case "play":  # Inject a fault.
                    await self.injector.inject(from_json(command["fault"]))
                case "heal":
                    await self.injector.heal(command.get("name"), command.get("detail", ""))
                case "reload_options":
                    self._runtime.reload_options()
                case "look":  # Query the HTTP API, bypassing faults.
                    return {"body": await self._query_node(command["path"])}
                case "suspend":  # Phase 1 of a cluster reset.
                    await self.injector.reset()
                    self._runtime.suspend("The triad is being reset.")
                    return {"term": self._runtime.disk.term}
                case "reset":  # Phase 2: restart in a term higher than any node's.
                    self._runtime.restart(command["term"], vote_delay_s=command["vote_delay_s"])
                case "settle":  # Wait until the node is master or standby.
                    return {"settled": await self._settle(float(command["limit_s"]))}
                case unknown:
                    raise ValueError(f"Unknown command {unknown!r:.60}.")
            return {}

    async def _query_node(self, path: str) -> dict[str, object] | None:
        """Return the response body for ``GET path``, bypassing any injected faults."""
        try:
            call = codec.decode_request(method="GET", path=path, headers=(), body=b"")
        except codec.Refused as error:  # Return the error that a client would get.
            return self.driver.node_info() | error.body()
        # Unlike clients, the test harness may see checkout IDs.
        request = call.request
        if isinstance(request, Usage):
            request = replace(request, shows_ids=True)
        response = await self.driver.execute_request(request)
        return None if response is None else dict(response.body)

    async def _settle(self, timeout_s: float) -> bool:
        """Wait until the node has settled as master or standby. Return False on timeout or halt."""
        changed = asyncio.Event()

        def is_settled() -> bool:
            return self._runtime.node.is_settled(self.driver.clock.now_s())

        def on_event() -> None:  # Runs after every event, so it must be cheap.
            if self.driver.has_halted or is_settled():
                changed.set()

        self.driver.on_event_handled = on_event
        try:
            async with asyncio.timeout(timeout_s):
                # The status is authoritative, but run the cheaper check first.
                while not (is_settled() and self.driver.status()["state"] in {"master", "standby"}):
                    changed.clear()  # The status query may have set it.
                    await changed.wait()
        except (TimeoutError, codec.Refused):  # `Refused` means that the node has halted.
            return False
        finally:
            self.driver.on_event_handled = None
        return True

"""Serve one node on an event loop: open its disk and its port, and close them when it halts."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from fakeserver.faults.behavior import Fault
from fakeserver.http.server import HttpServer
from fakeserver.model.config import NodeSettings
from fakeserver.model.errors import EXIT_REJECTED
from fakeserver.model.events import Tick
from fakeserver.runtime.authentication import build_guard, create_server_tls_context
from fakeserver.runtime.commands import NodeCommandHandler
from fakeserver.runtime.driver import NodeDriver, NodeExitStatus
from fakeserver.runtime.node_runtime import NodeRuntime
from fakeserver.runtime.signals import on_termination
from fakeserver.runtime.state_lines import InvalidStateError
from fakeserver.runtime.storage import open_storage
from palclient.errors import LicenseFileError


def _die() -> None:
    # On Windows, SIGTERM kills at once.
    os.kill(os.getpid(), getattr(signal, "SIGKILL", signal.SIGTERM))


async def run(
    settings: NodeSettings,
    listener: socket.socket,
    *,
    faults: Sequence[Fault] = (),
    on_open: Callable[[NodeCommandHandler], object],
    on_ready: Callable[[], None],
    crash: Callable[[], object] = _die,
) -> NodeExitStatus:
    """Run a node until it halts. Return at once if its stored state or its license is refused.

    ``faults`` are played from the start. ``when_open`` gets the object that executes commands.
    ``die`` ends the node without cleanup.
    """
    disk = open_storage(settings)
    try:
        runtime = NodeRuntime(settings, disk)
    except (InvalidStateError, LicenseFileError) as refused:
        disk.close()
        listener.close()
        return NodeExitStatus(reason=str(refused), exit_code=EXIT_REJECTED)
    driver = runtime.driver
    driver.crash = crash
    server = HttpServer(driver, build_guard(settings), create_server_tls_context(settings))
    commands = NodeCommandHandler(server, runtime)

    async def opened() -> None:
        for fault in faults:
            await commands.injector.inject(fault)
        on_open(commands)

    runtime.record_start()
    end = await serve(driver, listener, server=server, on_ready=on_ready, on_open=opened)
    runtime.close()
    await commands.injector.close()
    return end


async def serve(
    driver: NodeDriver,
    listener: socket.socket,
    *,
    on_ready: Callable[[], None],
    on_open: Callable[[], Awaitable[None]] | None = None,
    server: HttpServer | None = None,
) -> NodeExitStatus:
    """Serve ``driver`` on ``listener`` until it halts. Call ``when_open`` before it starts."""
    server = server or HttpServer(driver)
    await server.open(listener)
    # A node that is stopped hands over first (E6).
    with on_termination(partial(asyncio.get_running_loop().call_soon_threadsafe, driver.stop)):
        if on_open is not None:
            await on_open()
        driver.handle(Tick())
        on_ready()
        end = await driver.wait_halted()
        # The server first: its last replies still use the driver.
        await server.close()
        await driver.close()
    return end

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
from fakeserver.model.config import Settings
from fakeserver.model.errors import EXIT_REFUSED
from fakeserver.model.events import Tick
from fakeserver.runtime.authentication import guard_of, server_context
from fakeserver.runtime.commands import NodeCommands
from fakeserver.runtime.driver import End, NodeDriver
from fakeserver.runtime.node_runtime import NodeRuntime
from fakeserver.runtime.signals import on_termination
from fakeserver.runtime.state_lines import StateRefused
from fakeserver.runtime.storage import open_storage
from palclient.errors import LicenseFileError


def _die() -> None:
    # On Windows, SIGTERM kills at once.
    os.kill(os.getpid(), getattr(signal, "SIGKILL", signal.SIGTERM))


async def run(
    settings: Settings,
    listener: socket.socket,
    *,
    faults: Sequence[Fault] = (),
    when_open: Callable[[NodeCommands], object],
    when_ready: Callable[[], None],
    die: Callable[[], object] = _die,
) -> End:
    """Run a node until it halts. Return at once if its stored state or its license is refused.

    ``faults`` are played from the start. ``when_open`` gets the object that executes commands.
    ``die`` ends the node without cleanup.
    """
    disk = open_storage(settings)
    try:
        runtime = NodeRuntime(settings, disk)
    except (StateRefused, LicenseFileError) as refused:
        disk.close()
        listener.close()
        return End(reason=str(refused), exit_code=EXIT_REFUSED)
    driver = runtime.driver
    driver.die = die
    server = HttpServer(driver, guard_of(settings), server_context(settings))
    commands = NodeCommands(server, runtime)

    async def opened() -> None:
        for fault in faults:
            await commands.injector.play(fault)
        when_open(commands)

    runtime.record_start()
    end = await serve(driver, listener, server=server, when_ready=when_ready, when_open=opened)
    runtime.close()
    await commands.injector.close()
    return end


async def serve(
    driver: NodeDriver,
    listener: socket.socket,
    *,
    when_ready: Callable[[], None],
    when_open: Callable[[], Awaitable[None]] | None = None,
    server: HttpServer | None = None,
) -> End:
    """Serve ``driver`` on ``listener`` until it halts. Call ``when_open`` before it starts."""
    server = server or HttpServer(driver)
    await server.open(listener)
    # A node that is stopped hands over first (E6).
    with on_termination(partial(asyncio.get_running_loop().call_soon_threadsafe, driver.stop)):
        if when_open is not None:
            await when_open()
        driver.handle(Tick())
        when_ready()
        end = await driver.wait_halted()
        # The server first: its last replies still use the driver.
        await server.close()
        await driver.close()
    return end

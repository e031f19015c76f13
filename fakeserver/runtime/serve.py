"""Runs one node on an event loop, from opening its storage and port to closing them."""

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
from fakeserver.runtime.driver import NodeExitStatus, StateMachineDriver
from fakeserver.runtime.node_runtime import NodeLifecycleManager
from fakeserver.runtime.signals import on_termination
from fakeserver.runtime.state_lines import InvalidStateError
from fakeserver.runtime.storage import open_storage
from palclient.errors import ConfigError


def _kill_process() -> None:
    # Windows has no SIGKILL, but SIGTERM kills immediately there.
    os.kill(os.getpid(), getattr(signal, "SIGKILL", signal.SIGTERM))


async def run(
    settings: NodeSettings,
    listener: socket.socket,
    *,
    faults: Sequence[Fault] = (),
    on_open: Callable[[NodeCommandHandler], object],
    on_ready: Callable[[], None],
    crash: Callable[[], object] = _kill_process,
) -> NodeExitStatus:
    """Run a node until it halts, or return immediately if its state or license is invalid.

    ``faults`` are injected at startup. ``on_open`` receives the command handler. ``crash``
    terminates the node without cleanup, for failpoints.
    """
    disk = open_storage(settings)
    try:
        runtime = NodeLifecycleManager(settings, disk)
    except (InvalidStateError, ConfigError) as error:
        disk.close()
        listener.close()
        return NodeExitStatus(reason=str(error), exit_code=EXIT_REJECTED)
    driver = runtime.driver
    driver.crash = crash
    server = HttpServer(driver, build_guard(settings), create_server_tls_context(settings))
    commands = NodeCommandHandler(server, runtime)

    async def prepare() -> None:
        for fault in faults:
            await commands.injector.inject(fault)
        on_open(commands)

    runtime.record_start()
    exit_status = await serve(driver, listener, server=server, on_ready=on_ready, on_open=prepare)
    runtime.close()
    await commands.injector.close()
    return exit_status


async def serve(
    driver: StateMachineDriver,
    listener: socket.socket,
    *,
    on_ready: Callable[[], None],
    on_open: Callable[[], Awaitable[None]] | None = None,
    server: HttpServer | None = None,
) -> NodeExitStatus:
    """Serve a node over HTTP until it halts.

    ``on_open`` runs once the port is open, and ``on_ready`` once the node has started.
    """
    server = server or HttpServer(driver)
    await server.open(listener)
    # Stop gracefully on SIGTERM or SIGINT, so that a master can hand over first.
    with on_termination(partial(asyncio.get_running_loop().call_soon_threadsafe, driver.stop)):
        if on_open is not None:
            await on_open()
        driver.handle(Tick())
        on_ready()
        exit_status = await driver.wait_halted()
        # Close the server first, because its last responses still use the driver.
        await server.close()
        await driver.close()
    return exit_status

"""The entry point of a node process."""

from __future__ import annotations

import gc
import json
import os
import socket
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from fakeserver.faults.behavior import Fault
from fakeserver.model.config import NodeSettings
from fakeserver.model.errors import EXIT_REJECTED, FakeTriadError
from fakeserver.runtime.commands import NodeCommandHandler
from fakeserver.runtime.parent_link import ParentExitedError, die_with_parent, watch_commands

STDIN = 0


def run_child(descriptor: int | None) -> int:
    """Run a node as a subprocess of ``FakeTriad``, and return its exit code.

    ``descriptor`` is the inherited listening socket, or None to bind a new one. The parent sends
    the settings as a line on stdin, waits for ``ready`` on stdout, and then sends commands. The
    node exits when stdin is closed.
    """
    line = _read_startup_line(STDIN)
    if not line:
        return 0  # The parent canceled the startup, or has exited.
    startup = json.loads(line)
    try:
        die_with_parent(startup["parent"])
    except ParentExitedError:
        return 0
    from fakeserver.faults.catalog import from_json

    settings = NodeSettings.from_json(startup["settings"])
    listener = None if descriptor is None else socket.socket(fileno=descriptor)
    faults = [from_json(fault) for fault in startup["faults"]]
    return run_node(settings, listener, is_child=True, faults=faults, ready_line="ready")


def run_node(
    settings: NodeSettings,
    listener: socket.socket | None,
    *,
    is_child: bool,
    faults: Sequence[Fault] = (),
    ready_line: str,
) -> int:
    """Run a node until it halts, and return its exit code.

    With ``is_child``, it accepts commands on stdin and responds on stdout. If ``listener`` is None,
    it binds its configured address. ``ready_line`` is printed once it accepts requests.
    """
    import asyncio

    from fakeserver.http.listener import raise_descriptor_limit
    from fakeserver.http.ports import bind_socket
    from fakeserver.runtime.serve import run
    from palclient.platforms.loops import new_server_loop

    raise_descriptor_limit()

    def watch_parent(commands: NodeCommandHandler) -> None:
        """In a subprocess, forward commands from stdin to the event loop, and exit on EOF."""
        loop = asyncio.get_running_loop()
        send = partial(print, flush=True)
        if is_child:
            watch_commands(
                STDIN,
                on_line=lambda line: loop.call_soon_threadsafe(commands.submit, line, send),
                on_eof=lambda: os._exit(0),
            )

    def announce_ready() -> None:
        gc.freeze()
        gc.enable()
        print(ready_line, flush=True)

    try:
        with _reduce_gc_pauses(), asyncio.Runner(loop_factory=new_server_loop) as runner:
            listener = listener or bind_socket(*settings.address)
            exit_status = runner.run(
                run(
                    settings, listener, faults=faults, on_open=watch_parent, on_ready=announce_ready
                )
            )
    except FakeTriadError as error:
        print(error, file=sys.stderr)
        return EXIT_REJECTED
    if exit_status.reason:
        print(exit_status.reason, file=sys.stderr)
    return exit_status.exit_code


@contextmanager
def _reduce_gc_pauses() -> Iterator[None]:
    """Disable garbage collection while the table loads, and keep later collections short."""
    gc.disable()
    gc.callbacks.append(_freeze_survivors)
    try:
        yield
    finally:
        gc.callbacks.remove(_freeze_survivors)
        gc.enable()


def _freeze_survivors(phase: str, info: dict[str, int]) -> None:
    """Exclude the survivors of a full garbage collection from later collections.

    Scanning 100,000 leases takes 0.1 s, during which no heartbeat is sent. Leases have no reference
    cycles, so reference counting still frees them.
    """
    if phase == "stop" and info["generation"] == 2:
        gc.freeze()


def _read_startup_line(descriptor: int) -> bytes:
    """Read the first line without buffering, leaving later input for ``watch_commands``."""
    line = b""
    while not line.endswith(b"\n") and (chunk := os.read(descriptor, 65536)):
        line += chunk  # The parent sends nothing more until the node is ready.
    return line

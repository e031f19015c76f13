"""Run one node in this process: the entry point of node processes."""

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
    """Run a node that a ``FakeTriad`` started, and return the exit code.

    ``descriptor`` is its listening socket; None to bind the port here.

    The parent writes a line of settings to stdin, and the node writes ``ready`` to stdout. Then
    stdin carries commands. When it is closed, the node ends.
    """
    line = _first_line(STDIN)
    if not line:
        return 0  # the parent cancelled the start, or has ended
    start = json.loads(line)
    try:
        die_with_parent(start["parent"])
    except ParentExitedError:
        return 0
    from fakeserver.faults.catalog import from_json

    settings = NodeSettings.from_json(start["settings"])
    listener = None if descriptor is None else socket.socket(fileno=descriptor)
    faults = [from_json(fault) for fault in start["faults"]]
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

    ``is_child``: a parent sends commands on stdin and reads the replies on stdout. ``listener`` is
    a bound socket; None to bind the node's own address. ``ready_line`` is printed once it answers.
    """
    import asyncio

    from fakeserver.http.listener import raise_descriptor_limit
    from fakeserver.http.ports import bind_socket
    from fakeserver.runtime.serve import run
    from palclient.platforms.loops import new_server_loop

    raise_descriptor_limit()

    def connect(commands: NodeCommandHandler) -> None:
        """Execute the parent's commands in the order of their arrival."""
        loop, send = asyncio.get_running_loop(), partial(print, flush=True)
        if is_child:
            watch_commands(
                STDIN,
                on_line=lambda line: loop.call_soon_threadsafe(commands.submit, line, send),
                on_eof=lambda: os._exit(0),
            )

    def ready() -> None:
        gc.freeze()
        gc.enable()
        print(ready_line, flush=True)

    try:
        with _few_collections(), asyncio.Runner(loop_factory=new_server_loop) as runner:
            listener = listener or bind_socket(*settings.address)
            end = runner.run(
                run(settings, listener, faults=faults, on_open=connect, on_ready=ready)
            )
    except FakeTriadError as refused:
        print(refused, file=sys.stderr)
        return EXIT_REJECTED
    if end.reason:
        print(end.reason, file=sys.stderr)
    return end.exit_code


@contextmanager
def _few_collections() -> Iterator[None]:
    """Collect no garbage while the node reads its table, and little afterwards."""
    gc.disable()
    gc.callbacks.append(_exempt_survivors)
    try:
        yield
    finally:
        gc.callbacks.remove(_exempt_survivors)
        gc.enable()


def _exempt_survivors(phase: str, collected: dict[str, int]) -> None:
    """Look at each object in one full collection only.

    A collection of 100,000 leases takes 0.1 s of CPU time, in which no heartbeat leaves. Leases
    have no reference cycles, so reference counting frees them.
    """
    if phase == "stop" and collected["generation"] == 2:
        gc.freeze()


def _first_line(descriptor: int) -> bytes:
    """Read up to the first line end and no further. The rest is read by ``watch_commands``."""
    line = b""
    while not line.endswith(b"\n") and (chunk := os.read(descriptor, 65536)):
        line += chunk  # the parent sends nothing more until the node is ready
    return line

"""The fork server: a process with one thread and all imports done, which forks the nodes.

Importing the modules of a node takes a quarter of a second, a fork takes a few milliseconds. The
user's own process is never forked, because it may have threads, locks and a GPU.

``fork_server.ForkServer`` is the client. Requests and replies are lines of JSON.
"""

from __future__ import annotations

import gc
import json
import os
import select
import signal
import socket
import sys
import traceback
from typing import Any, NoReturn

from fakeserver.backends.parent_death import poll_state_change

# Import what a node needs before the first fork.
from fakeserver.runtime import serve  # noqa: F401
from fakeserver.runtime.main import STDIN, run_child
from fakeserver.runtime.parent_link import load_prctl

CHUNK_BYTES = 65536
DESCRIPTORS_PER_FORK = 4  # for each fork: stdin, stdout, stderr, listening socket

if sys.platform == "linux":

    def main(owner_pid: int) -> NoReturn:
        """Serve the parent until it ends or disconnects. All nodes end with this process."""
        try:
            _serve(owner_pid)
        finally:
            os._exit(0)  # there is nothing to clean up

    def _serve(owner_pid: int) -> None:
        control = socket.socket(fileno=os.dup(STDIN))
        owner = os.pidfd_open(owner_pid)
        if os.getppid() != owner_pid:
            return  # the parent has ended, and its process id may have been reused
        # If the parent ignores SIGCHLD, exit codes of children would be lost.
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        load_prctl()
        gc.collect()
        gc.freeze()  # avoids a copy of all objects by the first collection in each node
        while (request := _next_request(control, owner)) is not None:
            message, descriptors = request
            try:
                answer = (
                    _fork(descriptors, [control.fileno(), owner])
                    if message["do"] == "fork"
                    else _answer(message)
                )
            except OSError as error:
                # Out of memory, or an unknown child. The client handles the error.
                answer = {"error": str(error)}
            control.sendall(json.dumps(answer).encode() + b"\n")

    def _next_request(
        control: socket.socket, owner: int
    ) -> tuple[dict[str, Any], list[int]] | None:
        """Return the next request and its file descriptors, or None if the client is gone."""
        line, descriptors = b"", list[int]()
        while not line.endswith(b"\n"):
            readable, _, _ = select.select([control.fileno(), owner], [], [])
            if owner in readable:
                return None
            chunk, more, _, _ = socket.recv_fds(control, CHUNK_BYTES, DESCRIPTORS_PER_FORK)
            if not chunk:
                return None
            line += chunk
            descriptors += more
        return json.loads(line), descriptors

    def _fork(descriptors: list[int], own: list[int]) -> dict[str, object]:
        """Fork a node process, and return its process id."""
        pid = -1
        try:
            pid = os.fork()
        finally:
            if pid:
                for descriptor in descriptors:
                    os.close(descriptor)
        if pid:
            return {"pid": pid}
        code = 1
        try:
            code = _run_in_child(descriptors, own)
        except BaseException:  # noqa: BLE001
            # Not swallowed: the client reads the node's stderr.
            traceback.print_exc()
        finally:
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(code)

    def _run_in_child(descriptors: list[int], own: list[int]) -> int:
        """In the child: set up session and standard streams, run the node, return its exit code."""
        os.setsid()
        for standard, descriptor in enumerate(descriptors[:3]):
            os.dup2(descriptor, standard)
        for descriptor in [*own, *descriptors[:3]]:
            os.close(descriptor)
        return run_child(descriptors[3])

    def _answer(message: dict[str, Any]) -> dict[str, object]:
        """Reap a child, or report whether its state has changed.

        Only reaping releases the process id, so until then the client can use it safely.
        """
        if message["do"] == "reap":
            return {"code": os.waitstatus_to_exitcode(os.waitpid(message["pid"], 0)[1])}
        return {"changed": poll_state_change(message["pid"], message["flag"])}

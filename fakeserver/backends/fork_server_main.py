"""The fork server: a single-threaded process that preloads a node's modules and forks nodes.

The imports take 250 ms, whereas a fork takes a few milliseconds. The user's process is never
forked, because it may have threads, locks or a GPU context.

``fork_server.ForkServer`` is the client. Requests and responses are JSON lines.

The fork server is used on Linux 5.3 and later. The one in ``multiprocessing`` is unsuitable because
it imports the user's main module.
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
DESCRIPTORS_PER_FORK = 4  # stdin, stdout, stderr and the listening socket

if sys.platform == "linux":

    def main(owner_pid: int) -> NoReturn:
        """Run the fork server. All nodes are killed when it exits."""
        try:
            _serve(owner_pid)
        finally:
            os._exit(0)  # There is nothing to clean up.

    def _serve(owner_pid: int) -> None:
        """Handle the parent's requests to fork and wait for nodes, until the parent is gone."""
        control = socket.socket(fileno=os.dup(STDIN))
        parent_pidfd = os.pidfd_open(owner_pid)
        if os.getppid() != owner_pid:
            return  # The parent has already exited, and its PID may have been reused.
        # If we inherited SIG_IGN for SIGCHLD, our children's exit codes would be lost.
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        load_prctl()  # Load it once here, rather than in every child.
        gc.collect()
        gc.freeze()  # Keeps the children's garbage collection from copying shared memory pages.
        while (request := _read_request(control, parent_pidfd)) is not None:
            message, descriptors = request
            try:
                if message["do"] == "fork":
                    response = _fork(descriptors, [control.fileno(), parent_pidfd])
                else:
                    response = _wait_for_child(message)
            except OSError as error:
                # Out of memory, or an unknown child. The client handles the error.
                response = {"error": str(error)}
            control.sendall(json.dumps(response).encode() + b"\n")

    def _read_request(
        control: socket.socket, parent_pidfd: int
    ) -> tuple[dict[str, Any], list[int]] | None:
        """Read a JSON line and the file descriptors sent with it; None if the parent is gone."""
        line = b""
        descriptors: list[int] = []
        while not line.endswith(b"\n"):
            readable, _, _ = select.select([control.fileno(), parent_pidfd], [], [])
            if parent_pidfd in readable:
                return None
            chunk, received_fds, _, _ = socket.recv_fds(control, CHUNK_BYTES, DESCRIPTORS_PER_FORK)
            if not chunk:
                return None
            line += chunk
            descriptors += received_fds
        return json.loads(line), descriptors

    def _fork(descriptors: list[int], server_fds: list[int]) -> dict[str, object]:
        """Fork a node that takes over ``descriptors``. Only the parent returns, with the PID."""
        pid = -1
        try:
            pid = os.fork()
        finally:
            if pid:  # In the parent, even if the fork failed.
                for descriptor in descriptors:
                    os.close(descriptor)
        if pid:
            return {"pid": pid}
        exit_code = 1
        try:
            exit_code = _run_in_child(descriptors, server_fds)
        except BaseException:  # noqa: BLE001
            # The client reads the node's stderr and reports the error.
            traceback.print_exc()
        finally:
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(exit_code)

    def _run_in_child(descriptors: list[int], server_fds: list[int]) -> int:
        """Detach the forked child, redirect its standard streams, and run the node."""
        os.setsid()
        for stdio_fd, descriptor in enumerate(descriptors[:3]):
            os.dup2(descriptor, stdio_fd)
        for descriptor in [*server_fds, *descriptors[:3]]:
            os.close(descriptor)
        return run_child(descriptors[3])

    def _wait_for_child(message: dict[str, Any]) -> dict[str, object]:
        """Reap a child, or report whether its state has changed.

        Children are only reaped on request, so a PID cannot be reused while the client needs it.
        """
        if message["do"] == "reap":
            return {"code": os.waitstatus_to_exitcode(os.waitpid(message["pid"], 0)[1])}
        return {"changed": poll_state_change(message["pid"], message["flag"])}

"""Start ``palserver`` quickly by forking a process that has already imported it.

The fork becomes a child of the test process, and runs and exits like a new interpreter. It receives
the arguments, environment, working directory, umask and standard streams. Only ``python -m`` and
``python -c`` commands on Linux are forked; all others start normally.

When run as a script, this file is the fork server.
"""

import atexit
import ctypes
import gc
import json
import os
import runpy
import socket
import subprocess
import sys
import threading
import time
from contextlib import contextmanager, suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from types import ModuleType

PR_SET_CHILD_SUBREAPER = 36
MAX_MESSAGE_BYTES = 200_000
STARTUP_ENV_PREFIXES = ("PYTHON", "LC_", "LANG")
"""Environment variables that Python reads only at startup. Each combination needs a fork server."""

PRELOADED_MODULES = (
    "palserver.cli",
    "palserver.process",
    "encodings.idna",
    "platformdirs",
    "uvloop",
)

_lock = threading.Lock()


class ForkedProcess(subprocess.Popen):
    """A ``Popen`` that uses the fork server where possible. The ``env`` argument is required."""

    def _execute_child(self, command, *popen_args):
        """Override ``Popen``'s private spawn method to request a fork from the fork server."""
        python, flag, *_ = command
        if sys.platform != "linux" or python != sys.executable or flag not in {"-m", "-c"}:
            super()._execute_child(command, *popen_args)
            return

        cwd = popen_args[4]
        environment = popen_args[5]
        pipes = popen_args[9:15]  # the read and write ends for stdin, stdout and stderr
        sys.audit("subprocess.Popen", python, command, cwd, environment)  # for no_processes.py
        os.umask(umask := os.umask(0o077))  # the umask can only be read by setting it
        request = json.dumps([command[1:], str(cwd or Path.cwd()), environment, umask])
        child_fds = pipes[0], pipes[3], pipes[5]
        # -1 means that the stream is inherited.
        stdio_fds = [standard_fd if fd == -1 else fd for standard_fd, fd in enumerate(child_fds)]
        startup_env = frozenset(
            item for item in environment.items() if item[0].startswith(STARTUP_ENV_PREFIXES)
        )

        with _lock, _adopt_orphans():
            channel = _get_fork_server(startup_env)
            try:
                socket.send_fds(channel, [request.encode()], stdio_fds)
                self.pid = int(channel.recv(MAX_MESSAGE_BYTES))
            except BaseException:
                # Otherwise, the next request would read this request's response.
                _get_fork_server.cache_clear()
                raise
        self._child_created = True
        self._close_pipe_fds(*pipes)


def run(command, *, timeout, input=None, **popen_options):  # noqa: A002 - as in subprocess.run
    """Like ``subprocess.run`` with captured output, but using the fork server."""
    stdin = subprocess.DEVNULL if input is None else subprocess.PIPE
    pipe = subprocess.PIPE
    with ForkedProcess(command, stdin=stdin, stdout=pipe, stderr=pipe, **popen_options) as process:
        try:
            output = process.communicate(input, timeout)
        finally:
            process.kill()
    return subprocess.CompletedProcess(command, process.returncode, *output)


@contextmanager
def _adopt_orphans():
    """Become the parent of orphaned descendants for the duration of the block.

    This is temporary because other tests rely on the system to reap orphans.
    """
    prctl = ctypes.CDLL(None).prctl
    assert prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)) == 0
    try:
        yield
    finally:
        prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(0))


@cache
def _get_fork_server(startup_env):
    """Start a fork server and return a socket to it. The server exits when the socket closes."""
    client_socket, server_socket = socket.socketpair(type=socket.SOCK_SEQPACKET)
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(STARTUP_ENV_PREFIXES)
    }
    with server_socket:
        # Python checks at startup whether its streams are seekable. Like a pipe, a socket is not.
        stdio = dict.fromkeys(["stdin", "stdout", "stderr"], server_socket)
        command = [sys.executable, "-P", __file__]
        environment = inherited | dict(startup_env)
        fork_server = subprocess.Popen(command, env=environment, **stdio)
    atexit.register(lambda: (client_socket.close(), fork_server.kill(), fork_server.wait()))
    return client_socket


def _preload():
    """Import the modules and compile the templates that each fork would otherwise load again."""
    from palserver.console.page_request import _TEMPLATES

    for name in PRELOADED_MODULES:
        with suppress(ImportError):  # uvloop is optional
            import_module(name)
    for name in _TEMPLATES.list_templates(["html"]):
        _TEMPLATES.get_template(name)


def _fork_on_request():
    """Run the fork server's loop: double-fork for each request, and respond with the new PID.

    Returns only in the forked process, with the request and its standard stream descriptors.
    """
    _preload()
    gc.freeze()  # avoids copying these objects in each fork's first collection
    with socket.socket(fileno=os.dup(0)) as channel:
        while True:
            request, stdio_fds, _, _ = socket.recv_fds(channel, MAX_MESSAGE_BYTES, 3)
            if not request:
                os._exit(0)
            pid_reader, pid_writer = os.pipe()
            if not (intermediate_pid := os.fork()):
                if pid := os.fork():
                    os.write(pid_writer, b"%d" % pid)
                    os._exit(0)  # orphans the fork, so that the test process adopts it
                os.close(pid_writer)
                os.close(pid_reader)
                return json.loads(request), stdio_fds
            for fd in (pid_writer, *stdio_fds):
                os.close(fd)
            os.waitpid(intermediate_pid, 0)
            channel.send(os.read(pid_reader, MAX_MESSAGE_BYTES))
            os.close(pid_reader)


def _run_requested_program(request, stdio_fds):
    """Take over the request's streams and environment, and run it like ``python -m`` or ``-c``."""
    (flag, program, *arguments), cwd, environment, umask = request
    for standard_fd, fd in enumerate(stdio_fds):
        os.dup2(fd, standard_fd)
        os.close(fd)
    os.chdir(cwd)
    os.umask(umask)
    os.environ.clear()
    os.environ.update(environment)
    time.tzset()
    sys.argv = [flag, *arguments]
    sys.path.insert(0, cwd)
    if flag == "-m":
        runpy.run_module(program, run_name="__main__", alter_sys=True)
    else:
        sys.modules["__main__"] = main = ModuleType("__main__")
        exec(program, vars(main))  # noqa: S102


if __name__ == "__main__":
    _run_requested_program(*_fork_on_request())

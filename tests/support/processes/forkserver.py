"""Start ``palserver`` as a fork of a process that has imported it, which is most of a start.

The fork becomes a child of the test's process, and runs and ends as a new Python would. It gets the
arguments, environment, working folder, umask and standard streams. Other commands than
``python -m`` and ``python -c``, and all on other systems than Linux, get a new process.

This file is also the program of the *forker*, the process that has done the imports.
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
MESSAGE_BYTES = 200_000
READ_AT_START = ("PYTHON", "LC_", "LANG")
"""Variables that only a new Python obeys. Each choice of their values has a forker."""

PRELOADED = ("palserver.cli", "palserver.process", "encodings.idna", "platformdirs", "uvloop")

_lock = threading.Lock()


class Process(subprocess.Popen):
    """A ``Popen`` for programs that import palserver. It needs ``env``."""

    def _execute_child(self, command, *settings):
        python, flag, *_ = command
        if sys.platform != "linux" or python != sys.executable or flag not in {"-m", "-c"}:
            super()._execute_child(command, *settings)
            return
        folder, environment, pipes = settings[4], settings[5], settings[9:15]
        sys.audit("subprocess.Popen", python, command, folder, environment)  # for no_processes.py
        os.umask(umask := os.umask(0o077))
        request = json.dumps([command[1:], str(folder or Path.cwd()), environment, umask])
        theirs = pipes[0], pipes[3], pipes[5]
        streams = [standard if each == -1 else each for standard, each in enumerate(theirs)]
        fixed = frozenset(each for each in environment.items() if each[0].startswith(READ_AT_START))
        with _lock, _adopting():
            channel = _start_forker(fixed)
            try:
                socket.send_fds(channel, [request.encode()], streams)
                self.pid = int(channel.recv(MESSAGE_BYTES))
            except BaseException:
                _start_forker.cache_clear()  # or the next start would get this answer
                raise
        self._child_created = True
        self._close_pipe_fds(*pipes)


def run(command, *, timeout, input=None, **settings):  # noqa: A002 - as in subprocess.run
    """Run a `Process` to its end, and capture its output."""
    stdin = subprocess.DEVNULL if input is None else subprocess.PIPE
    pipe = subprocess.PIPE
    with Process(command, stdin=stdin, stdout=pipe, stderr=pipe, **settings) as process:
        try:
            output = process.communicate(input, timeout)
        finally:
            process.kill()
    return subprocess.CompletedProcess(command, process.returncode, *output)


@contextmanager
def _adopting():
    """Become the parent of the orphans among our descendants.

    Only for the block: other tests need the system to remove the orphans that have ended.
    """
    prctl = ctypes.CDLL(None).prctl
    assert prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1)) == 0
    try:
        yield
    finally:
        prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(0))


@cache
def _start_forker(variables):
    """Start a forker, and return the channel to it. It ends when the channel is closed."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    others = {name: text for name, text in os.environ.items() if not name.startswith(READ_AT_START)}
    with theirs:
        # Python notes at its start whether a stream can seek. A socket cannot, as a pipe cannot.
        streams = dict.fromkeys(["stdin", "stdout", "stderr"], theirs)
        command, environment = [sys.executable, "-P", __file__], others | dict(variables)
        forker = subprocess.Popen(command, env=environment, **streams)
    atexit.register(lambda: (ours.close(), forker.kill(), forker.wait()))
    return ours


def _preload():
    """Import the modules and compile the templates that each fork would otherwise load again."""
    from palserver.console.page_request import _TEMPLATES

    for name in PRELOADED:
        with suppress(ImportError):  # uvloop is optional
            import_module(name)
    for name in _TEMPLATES.list_templates(["html"]):
        _TEMPLATES.get_template(name)


def _fork_on_request():
    """Serve the channel. Only a fork returns: with its request and its standard streams."""
    _preload()
    gc.freeze()  # or each fork would copy these objects in its first collection
    with socket.socket(fileno=os.dup(0)) as channel:
        while True:
            request, streams, _, _ = socket.recv_fds(channel, MESSAGE_BYTES, 3)
            if not request:
                os._exit(0)
            reader, writer = os.pipe()
            if not (between := os.fork()):
                if pid := os.fork():
                    os.write(writer, b"%d" % pid)
                    os._exit(0)  # the fork is an orphan now, and the test's process adopts it
                os.close(writer)
                os.close(reader)
                return json.loads(request), streams
            for each in (writer, *streams):
                os.close(each)
            os.waitpid(between, 0)
            channel.send(os.read(reader, MESSAGE_BYTES))
            os.close(reader)


def _become(request, streams):
    """Run the requested program in this process."""
    (flag, program, *arguments), folder, environment, umask = request
    for standard, each in enumerate(streams):
        os.dup2(each, standard)
        os.close(each)
    os.chdir(folder)
    os.umask(umask)
    os.environ.clear()
    os.environ.update(environment)
    time.tzset()
    sys.argv = [flag, *arguments]
    sys.path.insert(0, folder)
    if flag == "-m":
        runpy.run_module(program, run_name="__main__", alter_sys=True)
    else:
        sys.modules["__main__"] = main = ModuleType("__main__")
        exec(program, vars(main))  # noqa: S102


if __name__ == "__main__":
    _become(*_fork_on_request())

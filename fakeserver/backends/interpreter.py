"""Find the Python interpreter for node subprocesses.

In an application that is frozen or embeds Python, ``sys.executable`` is the application itself.
Running it would start another copy of the application, which would start more copies in turn.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Mapping
from importlib.util import find_spec

from fakeserver.model.errors import FakeTriadError

NODE_PROCESS_VARIABLE = "FAKESERVER_NODE_PROCESS"
"""Set in node subprocesses, which must not start nodes themselves. This prevents infinite
recursion in an application whose executable is named ``python``."""

# Matches pythonw.exe and python3.14t, but not an application called Pythonista.
_is_python_name = re.compile(r"(python|pypy|graalpy)[a-z]?(?![a-z])", re.IGNORECASE).match

IN_PROCESS_ADVICE = "Use FakeTriad(in_process=True), which does not need subprocesses."


def find_interpreter() -> str:
    """Return the Python executable with which to start node subprocesses.

    Raises:
        FakeTriadError: ``sys.executable`` would start another copy of the application instead.
    """
    name = os.path.basename(sys.executable or "")  # noqa: PTH119 - empty, or None when embedded
    # PyInstaller and cx_Freeze set sys.frozen. Nuitka sets only __compiled__.
    if getattr(sys, "frozen", False) or hasattr(sys.modules.get("__main__"), "__compiled__"):
        reason = "this application is frozen and has no Python interpreter"
    elif NODE_PROCESS_VARIABLE in os.environ:
        reason = "this application was itself started as a node process"
    elif not _is_python_name(name):
        reason = f"this application embeds Python, and {name!r} is not a Python interpreter"
    else:
        return sys.executable
    raise FakeTriadError(f"Cannot start node processes: {reason}.", advice=IN_PROCESS_ADVICE)


def require_packages() -> None:
    """Raise FakeTriadError if a package that every node needs is not installed."""
    if find_spec("h11") is None:
        message = f"The fake triad requires h11, which is not installed for {sys.executable}."
        raise FakeTriadError(message, advice="pip install h11")


def build_node_environment() -> Mapping[str, str]:
    """Return the environment for a node subprocess, the fork server or the reaper."""
    return {**os.environ, NODE_PROCESS_VARIABLE: str(os.getpid())}

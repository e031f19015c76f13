"""Find the Python that node processes run on, and refuse programs that have none.

In a frozen program, and in one that embeds Python, ``sys.executable`` is the program itself: a node
started with it would be another copy of the program, which starts nodes in turn.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Mapping
from importlib.util import find_spec

from fakeserver.model.errors import FakeTriadError

NODE_PROCESS_VARIABLE = "FAKESERVER_NODE_PROCESS"
"""Set in the environment of every process that is started for a node. Such a process starts no
nodes. This prevents endless recursion in a program whose executable is named ``python``."""

# Also pythonw.exe and python3.14t, but not another word: an application may be called Pythonista.
_is_python_name = re.compile(r"(python|pypy|graalpy)[a-z]?(?![a-z])", re.IGNORECASE).match

IN_PROCESS_ADVICE = "FakeTriad(in_process=True) needs no other process and works here."


def find_interpreter() -> str:
    """Return the path of the Python that runs this program.

    Raises:
        FakeTriadError: the program is frozen or embeds Python, or was itself started as a node.
    """
    name = os.path.basename(sys.executable or "")  # noqa: PTH119 - empty, or None when embedded
    # PyInstaller and cx_Freeze set sys.frozen. Nuitka sets only __compiled__.
    if getattr(sys, "frozen", False) or hasattr(sys.modules.get("__main__"), "__compiled__"):
        why = "this program is frozen, and has no Python interpreter"
    elif NODE_PROCESS_VARIABLE in os.environ:
        why = "this program was itself started as a node process"
    elif not _is_python_name(name):
        why = f"this program embeds Python: its executable {name!r} is not a Python interpreter"
    else:
        return sys.executable
    raise FakeTriadError(f"Cannot start node processes: {why}.", advice=IN_PROCESS_ADVICE)


def require_packages() -> None:
    """Raise FakeTriadError if a package that every node needs is not installed."""
    if find_spec("h11") is None:
        message = f"The fake triad needs h11, not installed for {sys.executable}."
        raise FakeTriadError(message, advice="pip install h11")


def build_node_environment() -> Mapping[str, str]:
    """Return the environment for a process that is started for a node."""
    return {**os.environ, NODE_PROCESS_VARIABLE: str(os.getpid())}

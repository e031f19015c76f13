"""Write shell commands and executable scripts that work with any characters in their paths."""

import shlex
import sys

from palserver.install import systemd


def quote_path(path):
    """Return ``path`` as one word of a POSIX shell."""
    return shlex.quote(str(path))


def quote_for_unit(path):
    """Return ``path`` as it appears among the arguments in a systemd unit."""
    return systemd._quote(str(path).replace("$", "$$"))


def write_python_executable(path, source):
    """Create a program that runs ``source`` with this Python. Its ``sys.argv[0]`` is ``path``.py.

    A ``#!`` line cannot name an interpreter whose path is long or contains a space.
    """
    source_path = path.with_suffix(".py")
    source_path.write_text(source, "utf-8")
    command = shlex.join([sys.executable, str(source_path)])
    path.write_text(f'#!/bin/sh\nexec {command} "$@"\n', "utf-8")
    path.chmod(0o700)

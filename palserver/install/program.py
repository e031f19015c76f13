"""Locate the palserver and etcd executables, and parse service command lines."""

from __future__ import annotations

import re
import shutil
import sys
from pathlib import Path
from typing import NamedTuple

from palclient.directories import is_frozen
from palclient.errors import ConfigError


class InstalledService(NamedTuple):
    """The ``palserver run`` flags and the account of an existing service."""

    flags: list[str]
    user: str


def get_palserver_command() -> list[str]:
    """Return the command that starts palserver, from a Python environment or a frozen bundle."""
    return [sys.executable] if is_frozen() else [sys.executable, "-m", "palserver"]


def split_windows_command(command: str) -> list[str]:
    r"""Split a Windows command line into arguments, reversing ``subprocess.list2cmdline``.

    >>> split_windows_command(r'--license "C:\a b\\" C:\c')
    ['--license', 'C:\\a b\\', 'C:\\c']
    """

    def unquote(match: re.Match[str]) -> str:
        # Before a quote, each pair of backslashes means one, and an odd one escapes the quote.
        pairs, is_escaped = divmod(len(match[1]), 2)
        return "\\" * pairs + '"' * is_escaped

    # An argument is a run of escape sequences, quoted strings and non-space characters.
    args = re.findall(r'(?:\\[\\"]|"(?:\\[\\"]|[^"])*"|\S)+', command)
    return [re.sub(r'(\\*)"', unquote, arg) for arg in args]


def find_etcd(named: Path | None, search: str | None = None) -> Path:
    """Return the program etcd: that of the flag, beside this one, or on the PATH or ``search``.

    Raises:
        ConfigError: There is none.
    """
    folder = Path(sys.executable).parent
    names = [named] if named else [folder / "etcd", folder / "etcd.exe", "etcd"]
    for match in filter(None, (shutil.which(str(name), path=search) for name in names)):
        return Path(match).absolute()
    if named:
        raise ConfigError(f"--etcd-program: {named} is not a program.", advice="Correct the path.")
    raise ConfigError(
        f"Three servers need the program etcd, which is neither in {folder} nor on the PATH.",
        advice="Copy it there from a release of etcd 3.5 or later, and make it executable. Or name"
        " it with --etcd-program FILE, or an etcd of your own with --etcd URL,URL,URL.",
    )

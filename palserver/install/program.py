"""Locate the palserver and etcd executables, and parse service command lines."""

from __future__ import annotations

import re
import shutil
import sys
from pathlib import Path
from typing import NamedTuple

from palclient.errors import ConfigError
from palclient.platforms.directories import is_frozen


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


def find_etcd(explicit_path: Path | None, search_path: str | None = None) -> Path:
    """Locate the etcd executable, or raise ConfigError.

    Without ``explicit_path``, look next to this executable and then in ``search_path`` or PATH.
    """
    bin_dir = Path(sys.executable).parent
    defaults: list[Path | str] = [bin_dir / "etcd", bin_dir / "etcd.exe", "etcd"]
    for candidate in [explicit_path] if explicit_path else defaults:
        if executable := shutil.which(str(candidate), path=search_path):
            return Path(executable).absolute()
    if explicit_path:
        message = f"--etcd-program: {explicit_path} is not an executable."
        raise ConfigError(message, advice="Correct the path.")
    raise ConfigError(
        f"A triad requires etcd, which was not found in {bin_dir} or on the PATH.",
        advice="Install etcd 3.6 in either location and make it executable. Alternatively,"
        " set its path with --etcd-program FILE, or use an external cluster with"
        " --etcd URL,URL,URL.",
    )

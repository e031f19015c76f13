"""Command lines of Windows. This module can be imported on any system."""

from __future__ import annotations

import errno
import os
import re
import subprocess

_BATCH = (".bat", ".cmd")
_RUNNABLE = (".com", ".exe", *_BATCH)


def build_command_line(words: list[str]) -> str:
    """Return the line that runs a program or a batch file with these arguments.

    Raises:
        OSError: there is no such batch file, or an argument cannot be passed to it.
    """
    program = _find_program(words[0])
    if os.path.isdir(program):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), program)
    # Windows ignores dots and spaces at the end of a name.
    if not program.lower().rstrip(". ").endswith(_BATCH):
        return subprocess.list2cmdline([program, *words[1:]])
    if not os.path.isfile(program):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), program)
    shell = os.environ.get("SYSTEMROOT", r"C:\Windows") + r"\System32\cmd.exe"
    line = " ".join(map(quote_for_batch, [os.path.abspath(program), *words[1:]]))
    return f'"{shell}" /d /e:on /v:off /s /c "{line}"'


def quote_for_batch(word: str) -> str:
    """Return an argument in which cmd.exe finds no operator, separator or variable."""
    if re.search(r"[\r\n]", word):
        raise OSError(errno.EINVAL, f"a batch file cannot take a line break, as in {word!r}")
    if re.fullmatch(r"[\w#$*+./:?@\\~-]+", word) and not word.endswith("\\"):
        return word
    # Backslashes before a quote are doubled for the program to which the batch file passes it.
    word = re.sub(r'(\\+)(?="|\Z)', r"\1\1", word).replace('"', '""')
    # No escape exists for %. An empty part of %cd% after it keeps it from starting a variable.
    return '"' + word.replace("%", "%%cd:~,%") + '"'


def _find_program(name: str) -> str:
    """Return the path of ``name`` by PATH and PATHEXT, or else ``name``.

    ``shutil.which`` of Python 3.11 ignores PATHEXT for a name with a folder.
    """
    listed = (os.environ.get("PATHEXT") or ";".join(_RUNNABLE)).lower().split(";")
    endings = (
        [""] if name.lower().endswith(_RUNNABLE) else [each for each in listed if each in _RUNNABLE]
    )
    folders = [""]
    if not os.path.dirname(name):
        folders = [] if "NODEFAULTCURRENTDIRECTORYINEXEPATH" in os.environ else [os.curdir]
        folders += [each.strip('"') for each in os.get_exec_path() if each]
    paths = (os.path.join(folder, name + ending) for folder in folders for ending in endings)
    return next(filter(os.path.isfile, paths), name)

"""Find out which version of the C library the programs of the bundle need on Linux."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

OLDEST = "2.28"
"""That of RHEL 8, the oldest system on which the zip should start."""


def find_too_new(folder: Path, oldest: str) -> list[str]:
    """Return a line for each binary that does not load with this version of glibc."""
    found = []
    for path in sorted(filter(_is_binary, folder.rglob("*"))):
        needed = max([oldest, *_list_needed(path)], key=_order)
        if needed != oldest:
            found.append(f"{path.relative_to(folder)} needs glibc {needed}")
    return found


def _is_binary(path: Path) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(4) == b"\x7fELF"


def _list_needed(path: Path) -> list[str]:
    # PyInstaller needs objdump too.
    command, env = ["objdump", "--private-headers", str(path)], os.environ | {"LC_ALL": "C"}
    headers = subprocess.run(command, env=env, capture_output=True, text=True, check=True).stdout
    references = headers.partition("Version References:")[2]
    # glibc 2.36 has introduced packed relocations, and their version has no number.
    return re.findall(r"\bGLIBC_(\d+\.\d+)", references.replace("GLIBC_ABI_DT_RELR", "GLIBC_2.36"))


def _order(version: str) -> list[int]:
    return [int(part) for part in version.split(".")]

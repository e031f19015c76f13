"""Determine which glibc version the bundle's Linux binaries require."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

MIN_GLIBC = "2.28"
"""The glibc of RHEL 8, the oldest system that the bundle supports."""


def find_incompatible_binaries(directory: Path, oldest: str) -> list[str]:
    """Return a message for each binary that requires a newer glibc than ``oldest``."""
    messages = []
    for path in sorted(filter(_is_elf_file, directory.rglob("*"))):
        needed = max([oldest, *_list_required_versions(path)], key=_parse_version)
        if needed != oldest:
            messages.append(f"{path.relative_to(directory)} needs glibc {needed}")
    return messages


def _is_elf_file(path: Path) -> bool:
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(4) == b"\x7fELF"


def _list_required_versions(path: Path) -> list[str]:
    """Return the glibc versions that a binary's symbols refer to."""
    # objdump is available, since PyInstaller requires it too.
    command = ["objdump", "--private-headers", str(path)]
    env = os.environ | {"LC_ALL": "C"}
    headers = subprocess.run(command, env=env, capture_output=True, text=True, check=True).stdout
    references = headers.partition("Version References:")[2]
    # GLIBC_ABI_DT_RELR (packed relocations) has no version number. It was added in glibc 2.36.
    return re.findall(r"\bGLIBC_(\d+\.\d+)", references.replace("GLIBC_ABI_DT_RELR", "GLIBC_2.36"))


def _parse_version(version: str) -> list[int]:
    return [int(part) for part in version.split(".")]

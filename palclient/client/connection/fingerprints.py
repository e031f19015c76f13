"""Detect changes to the files that the configuration was read from."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any

from palclient.client import wall_clock
from palclient.config.model import Config
from palclient.config.search import saved_files


def fingerprint_search() -> object:
    """Return a value that changes when this process changes its directory or saves an INI file."""
    try:
        return os.getcwd(), len(saved_files)  # noqa: PTH109
    except OSError:  # The working directory was deleted.
        return "", len(saved_files)


def fingerprint_config(config: Config) -> object:
    """Return a fingerprint of the INI files from which ``config`` was read.

    The fingerprint changes when one of these files changes, or when this process saves any INI
    file.
    """
    return config.servername, config.mtime_ns, config.size_bytes, config.site_file, len(saved_files)


def find_missing_file(previous: Config | None, current: Config) -> str | None:
    """Return the path of an INI file that disappeared between two reads, or None.

    This checks the file that set SERVERNAME, and the site-wide file that supplied other settings.
    """
    if previous is None:
        return None
    # The search tries locations in order, and stops at the first one that sets SERVERNAME. If it
    # has now gone past the location that it used before, the file there must be gone.
    searched_locations = [step.place for step in current.trail]
    previous_location = previous.source
    if previous_location in searched_locations[:-1]:
        return previous.path
    if current.source == previous_location and current.site_file is None and previous.site_file:
        site_path, _mtime_ns, _size_bytes = previous.site_file
        return site_path
    return None


def measure_age_s(path: str) -> float:
    """Return the seconds since a file, or its nearest existing parent directory, was modified."""
    for candidate in (Path(path), *Path(path).parents):
        with suppress(OSError):
            return wall_clock.read_clock() - candidate.stat().st_mtime
    return 0.0


def make_absolute(path: Any) -> Any:
    """Make a path absolute. Any other value, such as None, is returned unchanged."""
    if not (isinstance(path, (str, os.PathLike)) and (text := os.fspath(path))):
        return path
    try:
        return _normalize_if_absolute(text) or str(Path(text).absolute())
    except (OSError, TypeError):  # The working directory was deleted, or the path is bytes.
        return path


@lru_cache(maxsize=64)  # Without the cache, pathlib takes a third of a ``seat()`` call.
def _normalize_if_absolute(text: str) -> str | None:
    path = Path(text)
    return str(path) if path.is_absolute() else None

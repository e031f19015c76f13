"""``licenses.json``: the paths of the license files that were last in force. All calls block.

If somebody puts a broken file into the license folder, a reread is refused, and the server goes on
with its old files. With this list, a restart can go on with the same files too.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from palclient.licenses.site_files import list_licenses
from palserver.config.settings import Settings
from palserver.state_dir.json_file import read_json, write_json

LICENSE_PATHS_FILE = "licenses.json"
FORMAT_VERSION = 1


def save_license_paths(folder: Path, paths: Collection[str]) -> None:
    """Store the paths of the served license files in a state folder. A failed write is ignored."""
    if {*paths} != read_license_paths(folder):
        with suppress(OSError):
            write_json(
                folder / LICENSE_PATHS_FILE, {"version": FORMAT_VERSION, "licenses": sorted(paths)}
            )


def find_last_good_licenses(settings: Settings) -> list[Path]:
    """Return the paths of the license files that the server last served, from ``licenses.json``.

    Files that were put into a license folder since then are thus left out. The list is empty if a
    remembered file is gone from its folder, or if ``--license`` now names other files. Raises
    ConfigError.
    """
    served = read_license_paths(settings.state_dir)
    found = []
    for path in map(str, settings.licenses):
        is_folder = os.path.isdir(path)  # noqa: PTH112 - that of Path may raise
        found += [each for each in list_licenses(path) if each in served] if is_folder else [path]
    return list(map(Path, found)) if served == {*found} else []


def read_license_paths(folder: Path) -> set[str]:
    """Return the paths of the license files that were last in force, from the state folder.

    The set is empty if ``licenses.json`` is missing or damaged.
    """
    with suppress(OSError, ValueError, LookupError, TypeError):
        return set(read_json(folder / LICENSE_PATHS_FILE)["licenses"])
    return set()

"""``licenses.json``: the paths of the last known good license files. All calls block.

If an invalid file is added to the license directory, a reread fails and the server keeps its
current files. This list lets it fall back to the same files after a restart.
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


def save_license_paths(state_dir: Path, paths: Collection[str]) -> None:
    """Store the paths of the active license files. Write errors are ignored."""
    if {*paths} != read_license_paths(state_dir):
        with suppress(OSError):
            write_json(
                state_dir / LICENSE_PATHS_FILE,
                {"version": FORMAT_VERSION, "licenses": sorted(paths)},
            )


def find_last_good_licenses(settings: Settings) -> list[Path]:
    """Return the last active license files, as a fallback if a newly added file is invalid.

    The list is empty if one of them has been removed from its directory, or if ``--license`` now
    names different files. Raises ConfigError.
    """
    last_good = read_license_paths(settings.state_dir)
    available = []
    for path in map(str, settings.licenses):
        if os.path.isdir(path):  # noqa: PTH112 - Path.is_dir may raise
            available += [file for file in list_licenses(path) if file in last_good]
        else:
            available.append(path)
    return list(map(Path, available)) if last_good == set(available) else []


def read_license_paths(state_dir: Path) -> set[str]:
    """Return the stored paths, or an empty set if ``licenses.json`` is missing or corrupt."""
    with suppress(OSError, ValueError, LookupError, TypeError):
        return set(read_json(state_dir / LICENSE_PATHS_FILE)["licenses"])
    return set()

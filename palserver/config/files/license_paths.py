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


def read_license_paths(state_dir: Path) -> set[str]:
    """Return the stored paths, or an empty set if ``licenses.json`` is missing or corrupt."""
    with suppress(OSError, ValueError, LookupError, TypeError):
        return set(read_json(state_dir / LICENSE_PATHS_FILE)["licenses"])
    return set()

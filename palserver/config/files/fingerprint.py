"""Detect changes to the server's files on disk without reading them."""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress
from itertools import filterfalse
from pathlib import Path

from palclient.errors import ConfigError
from palclient.licenses.site_files import list_licenses
from palserver.config.files.loader import LoadedConfigFiles


def fingerprint_files(*configs: LoadedConfigFiles) -> object:
    """Return a value that changes when a file of these configurations is edited, added or removed.

    Only metadata is read, so this is cheap enough for polling. Blocks.
    """
    return [_file_metadata(path) for path in list_config_paths(*configs)]


def list_config_paths(*configs: LoadedConfigFiles) -> list[str]:
    """Return the paths that these configurations depend on, even if they do not exist. Blocks."""
    paths = {
        str(path) for files in configs for path in (*files.implicit_paths, *files.settings.paths())
    }
    licenses = {path for files in configs for path in files.settings.licenses}
    return sorted(paths | _list_license_files(licenses))


def fingerprint_licenses(licenses: Collection[Path]) -> object:
    """Like `fingerprint_files`, but only for these license files and directories. Blocks."""
    return [_file_metadata(path) for path in sorted(_list_license_files(licenses))]


def _list_license_files(licenses: Collection[Path]) -> set[str]:
    paths = set(map(str, filterfalse(os.path.isdir, licenses)))
    for directory in filter(os.path.isdir, licenses):
        with suppress(ConfigError):
            paths.update(list_licenses(str(directory)))
    return paths


def _file_metadata(path: str) -> object:
    try:
        stat = Path(path).stat()
    except (OSError, ValueError):
        return path
    return path, stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns

"""Detect changes to the server's files on disk without reading them."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from palclient.errors import ConfigError
from palclient.licenses.site_files import list_licenses
from palserver.config.files.loader import LoadedConfigFiles


def fingerprint_files(*configs: LoadedConfigFiles) -> object:
    """Return a value that changes when a file of these configurations is edited, added or removed.

    Only metadata is read, so this is cheap enough for polling. Blocks.
    """
    paths = {
        str(path) for files in configs for path in (*files.implicit_paths, *files.settings.paths())
    }
    licenses = {path for files in configs for path in files.settings.licenses}
    for directory in filter(os.path.isdir, licenses):
        with suppress(ConfigError):
            paths.update(list_licenses(str(directory)))
    return [_file_metadata(path) for path in sorted(paths)]


def _file_metadata(path: str) -> object:
    try:
        stat = Path(path).stat()
    except (OSError, ValueError):
        return path
    return path, stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns

"""Notice that the files of a server have changed on its disk, without reading them."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from palclient.errors import ConfigError
from palclient.licenses.site_files import list_licenses
from palserver.config.files.loader import LoadedFiles


def fingerprint_files(*known: LoadedFiles) -> object:
    """Return a value that changes when one of a server's files is edited, added or removed.

    Each argument is a result of `read_files`, and names the files and license folders to watch. The
    value is made of their paths, sizes and times. Blocks, but reads no file's content.
    """
    paths = {
        str(path) for files in known for path in (*files.implicit_paths, *files.settings.paths())
    }
    licenses = {path for files in known for path in files.settings.licenses}
    for folder in filter(os.path.isdir, licenses):
        with suppress(ConfigError):
            paths.update(list_licenses(str(folder)))
    return [_stamp(path) for path in sorted(paths)]


def _stamp(path: str) -> object:
    try:
        found = Path(path).stat()
    except (OSError, ValueError):
        return path
    return path, found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns

"""Notice that the files of a server change on its disk, and that its options file is gone."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from palclient.errors import ConfigError
from palclient.licenses.site_files import list_licenses
from palserver.model.alerts import Alert
from palserver.site.files import Files
from palserver.state.json_file import write_json

MEMORY = "options.json"
MEMORY_VERSION = 1


def fingerprint(*known: Files) -> object:
    """Return a value that changes with these files. Blocks, but reads none of them."""
    paths = {str(path) for files in known for path in (*files.paths, *files.settings.paths())}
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


class OptionsMemory:
    """The name of the options file that was in force, kept in the state folder. Calls block.

    Without it, a server that starts after the file has vanished could not know that it had rules.
    """

    def __init__(self, folder: Path) -> None:
        self._path, self._name = folder / MEMORY, ""
        with suppress(OSError, ValueError, LookupError, TypeError):
            self._name = str(json.loads(self._path.read_bytes())["options"])

    def note(self, files: Files, *, forgets: bool = False) -> None:
        """Note the files that are in force. A loss is remembered unless it ``forgets``."""
        options = files.options
        has_rules = options is not None and bool(options.rules or options.others)
        name = Path(options.path or "").name if options and has_rules else ""
        if name != self._name and (forgets or files.has_options):
            self._name = name
            with suppress(OSError):
                write_json(self._path, {"version": MEMORY_VERSION, "options": name})

    def alerts(self, files: Files) -> Iterator[Alert]:
        """Warn if these files lack the options file."""
        if self._name and not files.has_options:
            text = (
                f"The options file {self._name} has vanished or is empty, which ends its rules."
                " Restore it, and run `palserver reread`. If no rules are wanted, add --force."
            )
            yield Alert(kind="options", text=text)

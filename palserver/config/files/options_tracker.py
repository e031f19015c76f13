"""``options.json``: remember the name of the options file, to warn if that file vanishes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from palclient.licenses.site_files import list_options_files
from palserver.config.files.loader import LoadedFiles
from palserver.model.alerts import Alert
from palserver.state_dir.json_file import read_json, write_json

OPTIONS_TRACKER_FILE = "options.json"
FORMAT_VERSION = 1


class OptionsFileTracker:
    """Remembers in the state folder which options file the server last used. Its methods block.

    With that name, the server can warn after a restart that its options file has vanished.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / OPTIONS_TRACKER_FILE
        self._name = ""
        with suppress(OSError, ValueError, LookupError, TypeError):
            self._name = str(read_json(self._path)["options"])

    def record(self, files: LoadedFiles, *, force: bool = False) -> None:
        """Store the name of the options file in force.

        When the options file has vanished or is empty, the stored name is kept, so that the server
        goes on warning of the loss. With ``forgets``, as after ``reread --force``, the name is
        dropped.
        """
        options = files.options
        has_rules = options is not None and bool(options.rules or options.others)
        name = Path(options.path or "").name if options and has_rules else ""
        if name != self._name and (force or files.has_options):
            self._name = name
            with suppress(OSError):
                write_json(self._path, {"version": FORMAT_VERSION, "options": name})

    def alerts(self, files: LoadedFiles) -> Iterator[Alert]:
        """Yield a warning if the server had an options file with rules, and ``files`` have none."""
        if not self._name or files.has_options:
            return
        cause, remedy = "has vanished or is empty", "Restore it"
        # After a license with another vendor name, the file is still there under its old name.
        usual = (
            [] if files.options else list(map(Path, list_options_files(files.sources.licenses)[1]))
        )
        for path in usual:
            with suppress(OSError):
                if path.name != self._name and (path.parent / self._name).is_file():
                    cause, remedy = "is no longer read", f"Rename it to {path.name}"
        text = (
            f"The options file {self._name} {cause}, which ends its rules. {remedy}, and run"
            " `palserver reread`. If no rules are wanted, add --force."
        )
        yield Alert(kind="options", text=text)

"""``options.json``: the name of the last options file, used to warn if that file disappears."""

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
    """Detects that the options file has disappeared, even across a restart. Methods block."""

    def __init__(self, state_dir: Path) -> None:
        self._path = state_dir / OPTIONS_TRACKER_FILE
        self._last_file_name = ""
        with suppress(OSError, ValueError, LookupError, TypeError):
            self._last_file_name = str(read_json(self._path)["options"])

    def record(self, files: LoadedFiles, *, force: bool = False) -> None:
        """Persist the name of the active options file, to detect later that it has disappeared.

        If the file is missing or empty, the previous name is kept so that the warning continues.
        ``force`` clears it, which dismisses the warning.
        """
        options = files.options
        has_rules = options is not None and bool(options.rules or options.others)
        name = Path(options.path or "").name if options and has_rules else ""
        if name != self._last_file_name and (force or files.has_options):
            self._last_file_name = name
            with suppress(OSError):
                write_json(self._path, {"version": FORMAT_VERSION, "options": name})

    def alerts(self, files: LoadedFiles) -> Iterator[Alert]:
        """Yield a warning if the server had an options file with rules, and ``files`` have none."""
        if not self._last_file_name or files.has_options:
            return
        cause, remedy = "has vanished or is empty", "Restore it"
        # After a license with another vendor name, the file is still there under its old name.
        usual = (
            [] if files.options else list(map(Path, list_options_files(files.sources.licenses)[1]))
        )
        for path in usual:
            with suppress(OSError):
                if (
                    path.name != self._last_file_name
                    and (path.parent / self._last_file_name).is_file()
                ):
                    cause, remedy = "is no longer read", f"Rename it to {path.name}"
        text = (
            f"The options file {self._last_file_name} {cause}, which ends its rules. {remedy}, and run"
            " `palserver reread`. If no rules are wanted, add --force."
        )
        yield Alert(kind="options", text=text)

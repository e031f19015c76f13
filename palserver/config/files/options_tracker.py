"""``options.json``: the name of the last options file, used to warn if that file disappears."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from palclient.licenses.site_files import list_options_files
from palserver.config.files.loader import LoadedConfigFiles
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

    def record(self, files: LoadedConfigFiles, *, force: bool = False) -> None:
        """Save the options file's name, so that the server can warn if the file later disappears.

        A missing or blank file may be an accident, so it clears the saved name only with ``force``.
        """
        name = _get_options_file_name(files)
        if name != self._last_file_name and (force or files.has_options):
            self._last_file_name = name
            with suppress(OSError):
                write_json(self._path, {"version": FORMAT_VERSION, "options": name})

    def alerts(self, files: LoadedConfigFiles) -> Iterator[Alert]:
        """Warn if the options file has disappeared, which silently disables its access rules."""
        name = self._last_file_name
        if not name or files.has_options:
            return
        problem = "is missing or empty"
        advice = "Restore it"
        if not files.options:
            # The default file name comes from the license's vendor name. If that has changed, the
            # file may still exist under its old name.
            _, default_paths = list_options_files(files.sources.licenses)
            for path in map(Path, default_paths):
                with suppress(OSError):
                    if path.name != name and (path.parent / name).is_file():
                        problem = "is no longer read"
                        advice = f"Rename it to {path.name}"
        text = (
            f"The options file {name} {problem}, so its rules do not apply. {advice} and run"
            " `palserver reread`. To run without rules, add --force."
        )
        yield Alert(kind="options", text=text)


def _get_options_file_name(files: LoadedConfigFiles) -> str:
    """Return the options file's name, or "" if it has no rules or settings that could be lost."""
    options = files.options
    if options and (options.rules or options.others):
        return Path(options.path or "").name
    return ""

"""Take lines out of ``license_file``, and leave the rest of its text as it is."""

from __future__ import annotations

from collections.abc import Callable, Collection
from pathlib import Path

from palclient.atomic_write import replace_file
from palclient.client.install import _read_present, _taking_turns
from palclient.errors import ConfigError, explain
from palclient.licenses.file.feature_lines import FeatureLine
from palclient.licenses.file.lexer import read_records, split_lines
from palclient.licenses.file.model import LicenseFile
from palclient.licenses.file.reader import KEYWORDS
from palclient.text.diagnostics import DiagnosticLog

# An empty file would be reported as one that cannot be read.
_NO_LICENSE = "# This file has no license.\n"


def remove_lines(target: str, choose: Callable[[LicenseFile], Collection[FeatureLine]]) -> set[str]:
    """Remove the lines that ``choose`` picks from the file; return the signatures that stay.

    Blocks for the disk. Raises ConfigError, and then the file is unchanged.
    """
    path = Path(target)
    try:
        with _taking_turns():
            present = _read_present(path)
            if unwanted := choose(present):
                _write_rest(path, _omit(present.text, {line.line for line in unwanted}))
    except OSError as error:
        message = f"The license is not removed from {target}: {explain(error)}."
        raise ConfigError(message, path=target, reason="not-copied") from error
    return {line.sign or "" for line in present.features if line not in unwanted}


def _omit(text: str, unwanted: Collection[int]) -> str:
    """Return the text without the records that begin in the lines with these numbers."""
    starts = {each.tokens[0].line for each in read_records(text, KEYWORDS, DiagnosticLog())}
    lines, is_omitted = [], False
    for number, line in enumerate(split_lines(text), start=1):
        if number in starts:
            is_omitted = number in unwanted
        if not is_omitted or line.lstrip().startswith("#"):
            lines.append(line)
    return "\n".join(lines).strip("\n")


def _write_rest(path: Path, text: str) -> None:
    if text.strip():
        replace_file(str(path), f"{text}\n".encode())
    elif path.is_symlink():
        replace_file(str(path), _NO_LICENSE.encode())
    else:
        path.unlink()

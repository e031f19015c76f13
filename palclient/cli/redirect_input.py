"""The lists of paths that ``palclient redirect`` reads, and earlier reports used as lists (R6)."""

from __future__ import annotations

import csv
import json
import os
import re
import sys
from typing import TYPE_CHECKING

from palclient.cli.redirect_output import unescaped_cell
from palclient.errors import ConfigError
from palclient.redirect.results import Status, Why

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

_LIST_LIMIT_BYTES = 64 << 20  # a list of a hundred thousand long paths has 10 MB
# The head of a report. Spreadsheets in some languages save it with semicolons or tabs.
_REPORT_HEAD = re.compile(r'"?path"?([,;\t])"?status"?[,;\t]')


def read_path_list(name: str, *, only_failed: bool = False) -> list[str]:
    r"""Read the paths in the file ``name``, or in stdin for ``-``.

    There is one path a line, in UTF-8 or, as PowerShell writes it, UTF-16. Blanks around a path and
    a pair of double quotes are removed. Empty lines, and lines that start with ``#`` or ``;``, are
    skipped. Paths between NUL bytes, as from ``find -print0``, are exact. A report of an earlier
    run, as CSV or JSON, stands for the files in it.

    Args:
        name: the list.
        only_failed: ``name`` must be a report; return the files that failed, or that somebody else
            changed meanwhile.

    Raises:
        ConfigError: the list cannot be read, is too long, or is no report.
    """
    text = _decode(name, _read(name))
    if "\0" in text and not only_failed:
        return [path for path in text.split("\0") if path]
    rows = _report_rows(text)
    if rows is not None:
        return [str(row["path"]) for row in rows if not only_failed or _has_failed(row)]
    if only_failed:
        message = f"{name}: this is no report of palclient redirect."
        raise ConfigError(message, path=name, advice="Name a file of --report, or saved --json.")
    lines = (line.strip() for line in re.split("[\r\n]+", text))
    return [_unquoted(line) for line in lines if line and line[0] not in "#;"]


def _decode(name: str, raw: bytes) -> str:
    if raw.startswith((b"\xff\xfe", b"\xfe\xff")):
        return raw.decode("utf-16", "replace")
    try:
        return os.fsdecode(raw.removeprefix(b"\xef\xbb\xbf"))
    # Only on Windows: elsewhere any bytes may be the name of a file.
    except UnicodeDecodeError as error:
        message = f"{name}: the list is neither UTF-8 nor UTF-16."
        raise ConfigError(message, path=name, advice="Save it as UTF-8.") from error


def _read(name: str) -> bytes:
    try:
        if name == "-":
            raw = sys.stdin.buffer.read(_LIST_LIMIT_BYTES + 1)
        else:
            with open(name, "rb") as file:
                raw = file.read(_LIST_LIMIT_BYTES + 1)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        raise ConfigError(f"{name}: cannot read the list: {reason}.", path=name) from error
    if len(raw) > _LIST_LIMIT_BYTES:
        raise ConfigError(
            f"{name}: the list must have at most {_LIST_LIMIT_BYTES} bytes.", path=name
        )
    return raw


def _report_rows(text: str) -> Iterable[Mapping[str, object]] | None:
    """Return the files of a report, or None if ``text`` is another list."""
    if head := _REPORT_HEAD.match(text):
        rows = csv.DictReader(text.splitlines(keepends=True), delimiter=head[1])
        return [{name: unescaped_cell(row.get(name) or "") for name in _COLUMNS} for row in rows]
    if text.lstrip().startswith("{"):
        try:
            rows = json.loads(text)["files"]
            return [{name: row[name] for name in _COLUMNS} for row in rows]
        except (KeyError, TypeError, ValueError, RecursionError):
            return None
    return None


_COLUMNS = ("path", "status", "why")


def _has_failed(row: Mapping[str, object]) -> bool:
    return row["status"] == Status.FAILED.value or row["why"] == Why.CHANGED_SINCE.value


def _unquoted(path: str) -> str:
    return path[1:-1] if len(path) > 1 and path[0] == path[-1] == '"' else path

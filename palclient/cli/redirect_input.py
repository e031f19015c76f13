"""The lists of paths that ``palclient redirect`` reads, and earlier reports used as lists (R6)."""

from __future__ import annotations

import codecs
import csv
import re
import sys
from contextlib import nullcontext, suppress
from itertools import chain
from typing import TYPE_CHECKING

from palclient.cli.json_stream import JsonReader
from palclient.cli.redirect_output import unescape_cell
from palclient.errors import ConfigError, explain
from palclient.redirect.results import Status, Why
from palclient.redirect.spool import Spool

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

_LIST_LIMIT_BYTES = 256 << 20  # the JSON of a dry run of 100,000 files has 150 MB in UTF-16
_CHUNK_BYTES = 1024
# The head of a report. Spreadsheets in some languages save it with semicolons or tabs.
_REPORT_HEAD = re.compile(r'"?path"?([,;\t])"?status"?[,;\t]')


def read_path_list(name: str, *, only_failed: bool = False) -> Spool[str]:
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
        ConfigError: the list cannot be read, is too long, or is not a report.
    """
    text = Spool(_decode(name, _read(name)))
    if not only_failed and any("\0" in chunk for chunk in text):
        return Spool(path for path in _split(text, "\0") if path)
    with suppress(KeyError, TypeError, ValueError, RecursionError):
        rows = _read_rows(text)
        return Spool(str(row["path"]) for row in rows if not only_failed or _has_failed(row))
    if only_failed:
        message = f"{name}: this is not a report of palclient redirect."
        raise ConfigError(message, path=name, advice="Name a file of --report, or saved --json.")
    lines = (line.strip() for line in _split(text, "[\r\n]+"))
    return Spool(_unquote(line) for line in lines if line and line[0] not in "#;")


def _split(text: Iterable[str], separator: str) -> Iterator[str]:
    """Split a text that comes in chunks at the pattern ``separator``."""
    begun: list[str] = []
    for chunk in text:
        *ends, rest = re.split(separator, chunk)
        for end in ends:
            yield "".join((*begun, end))
            begun.clear()
        begun.append(rest)
    yield "".join(begun)


def _decode(name: str, chunks: Iterator[bytes]) -> Iterator[str]:
    first = next(chunks, b"")
    encoding, errors = sys.getfilesystemencoding(), sys.getfilesystemencodeerrors()
    if first.startswith((b"\xff\xfe", b"\xfe\xff")):
        encoding, errors = "utf-16", "replace"
    try:
        raw = chain([first.removeprefix(codecs.BOM_UTF8)], chunks)
        yield from codecs.iterdecode(raw, encoding, errors)
    # Only on Windows: elsewhere any bytes may be the name of a file.
    except UnicodeDecodeError as error:
        message = f"{name}: the list is neither UTF-8 nor UTF-16."
        raise ConfigError(message, path=name, advice="Save it as UTF-8.") from error


def _read(name: str) -> Iterator[bytes]:
    size = 0
    try:
        with nullcontext(sys.stdin.buffer) if name == "-" else open(name, "rb") as file:
            while size <= _LIST_LIMIT_BYTES:
                chunk = file.read(_CHUNK_BYTES)
                size += len(chunk)
                yield chunk
                # A terminal would wait for a second Ctrl-D.
                if len(chunk) < _CHUNK_BYTES:
                    break
    except (OSError, ValueError) as error:
        raise ConfigError(f"{name}: cannot read the list: {explain(error)}.", path=name) from error
    if size > _LIST_LIMIT_BYTES:
        raise ConfigError(
            f"{name}: the list must have at most {_LIST_LIMIT_BYTES} bytes.", path=name
        )


def _read_rows(text: Spool[str]) -> Iterator[Mapping[str, object]]:
    """Yield the files of a report; raise what `read_path_list` expects if ``text`` is none."""
    if head := _REPORT_HEAD.match(next(iter(text), "")):
        for row in csv.DictReader(_split(text, "(?<=[\r\n])"), delimiter=head[1]):
            yield {name: unescape_cell(row.get(name) or "") for name in _COLUMNS}
        return
    reader, has_files = JsonReader(text), False
    for member in reader.members("{}"):
        if member == "files":
            has_files = True
            for _ in reader.members("[]"):
                row = reader.read()
                yield {name: row[name] for name in _COLUMNS}
        else:
            reader.skip()
    if not has_files or reader.peek():
        raise ValueError("no report")


_COLUMNS = ("path", "status", "why")


def _has_failed(row: Mapping[str, object]) -> bool:
    return row["status"] == Status.FAILED.value or row["why"] == Why.CHANGED_SINCE.value


def _unquote(path: str) -> str:
    return path[1:-1] if len(path) > 1 and path[0] == path[-1] == '"' else path

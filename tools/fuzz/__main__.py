"""Fuzz the parsers with coverage guidance: ``python -m tools.fuzz [READER] [SECONDS]``.

Needs atheris (``pip install atheris``), which is not among the requirements.

For any input, a parser raises only documented errors, an edit changes no byte outside the value's
span, and undoing it restores the file; ``mailed.py`` says what holds for a license that came by
mail. ``tests/unit`` checks the same with hypothesis in each test run; this program runs for
SECONDS.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from typing import Any

from palclient.errors import ConfigError, IniError, ServerNameError
from palclient.formats.ini import read_ini
from palclient.formats.servername import parse_servername
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.options.reader import read_options_file
from palclient.models import ServerName
from tests.support.mailed_licenses import installed_license, mailed_license

VALUES = ("27000@new1,27000@new2,27000@new3", "@n")


def servername(raw: bytes) -> None:
    """N6: a value whose canonical text parses to itself, or an error with a valid position."""
    text = raw.decode("utf-8", "surrogateescape")
    found = _result(text)
    if isinstance(found, ServerName):
        assert parse_servername(str(found)) == found
    else:
        assert 0 <= found.position <= len(text)
        assert all(char.isprintable() or char in "\n\t" for char in str(found))


def _result(text: str) -> ServerName | ServerNameError:
    try:
        return parse_servername(text)
    except ServerNameError as error:
        return error


def ini(raw: bytes) -> None:
    """R1: edit and undo, also with a key in the middle, which random bytes rarely contain."""
    half = len(raw) // 2
    for content in (
        raw,
        b"[A]\n" + raw[:half] + b"\nServerName" + raw[half:],
        raw[:half] + b"\n[B]\nSERVERNAME=" + raw[half:],
    ):
        _there_and_back(content)


def _there_and_back(raw: bytes) -> None:
    try:
        document = read_ini(raw)
        entry = document.servername_entry()
    except ConfigError:
        return
    for value in VALUES:
        changed = document.spliced(entry, value)
        again = read_ini(changed)
        back = again.find(section=entry.section)
        assert back is not None
        assert back.value == value
        assert (
            changed[: entry.span[0]] + changed[back.span[1] :]
            == raw[: entry.span[0]] + raw[entry.span[1] :]
        )
        try:
            restored = again.spliced(back, entry.value)
        except IniError:
            continue  # the journal stores a value that is not plain text as bytes
        assert restored == raw


def license_file(raw: bytes) -> None:
    """A license file and its problems, each at a valid position."""
    try:
        found = read_license_file(raw)
    except ConfigError:
        return
    for problem in found.problems:
        assert problem.line >= 1
        assert problem.column >= 1
        found.explain(problem)


def options_file(raw: bytes) -> None:
    try:
        found = read_options_file(raw)
    except ConfigError:
        return
    assert all(problem.line >= 1 and problem.column >= 1 for problem in found.problems)


READERS: dict[str, Callable[[bytes], None]] = {
    function.__name__: function
    for function in (servername, ini, license_file, options_file, mailed_license, installed_license)
}


def main(name: str = "ini", seconds: str = "60") -> None:
    """Fuzz one parser for this many seconds.

    Ends the process: with 0 if no error was found, else after writing the input to ``crash-...``.
    """
    try:
        atheris: Any = importlib.import_module("atheris")
    except ImportError:
        sys.exit("atheris is not installed here: pip install atheris")
    atheris.instrument_all()
    atheris.Setup([sys.argv[0], f"-max_total_time={seconds}", "-max_len=4096"], READERS[name])
    atheris.Fuzz()


if __name__ == "__main__":
    main(*sys.argv[1:])

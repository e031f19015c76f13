"""Coverage-guided fuzzing of the parsers: ``python -m tools.fuzz [PARSER] [SECONDS]``.

Requires atheris (``pip install atheris``), which is not in the requirements files.

For any input, a parser must raise only documented errors, an edit must change no byte outside the
value, and undoing it must restore the file. ``tests/support/mailed_licenses.py`` has the properties
of emailed licenses. The unit tests check the same properties briefly, with Hypothesis.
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

NEW_VALUES = ("27000@new1,27000@new2,27000@new3", "@n")


def fuzz_servername(raw: bytes) -> None:
    """Check that a SERVERNAME round-trips, or fails with a printable error at a valid position."""
    text = raw.decode("utf-8", "surrogateescape")
    result = _parse_or_return_error(text)
    if isinstance(result, ServerName):
        assert parse_servername(str(result)) == result
    else:
        assert 0 <= result.position <= len(text)
        assert all(char.isprintable() or char in "\n\t" for char in str(result))


def _parse_or_return_error(text: str) -> ServerName | ServerNameError:
    try:
        return parse_servername(text)
    except ServerNameError as error:
        return error


def fuzz_ini(raw: bytes) -> None:
    """Check INI edits on the input, also with a SERVERNAME key inserted in the middle."""
    half = len(raw) // 2
    for content in (
        raw,
        b"[A]\n" + raw[:half] + b"\nServerName" + raw[half:],
        raw[:half] + b"\n[B]\nSERVERNAME=" + raw[half:],
    ):
        _check_edit_and_undo(content)


def _check_edit_and_undo(raw: bytes) -> None:
    """Check that replacing SERVERNAME changes no other byte, and that undoing restores the file."""
    try:
        document = read_ini(raw)
        entry = document.servername_entry()
    except ConfigError:
        return
    for value in NEW_VALUES:
        changed = document.spliced(entry, value)
        new_document = read_ini(changed)
        new_entry = new_document.find(section=entry.section)
        assert new_entry is not None
        assert new_entry.value == value
        assert (
            changed[: entry.span[0]] + changed[new_entry.span[1] :]
            == raw[: entry.span[0]] + raw[entry.span[1] :]
        )
        try:
            restored = new_document.spliced(new_entry, entry.value)
        except IniError:
            continue  # the journal stores a value that is not plain text as bytes
        assert restored == raw


def fuzz_license_file(raw: bytes) -> None:
    """Check that every problem in a license file has a valid position and can be explained."""
    try:
        result = read_license_file(raw)
    except ConfigError:
        return
    for problem in result.problems:
        assert problem.line >= 1
        assert problem.column >= 1
        result.explain(problem)


def fuzz_options_file(raw: bytes) -> None:
    """Check that every problem in an options file has a valid position."""
    try:
        result = read_options_file(raw)
    except ConfigError:
        return
    assert all(problem.line >= 1 and problem.column >= 1 for problem in result.problems)


FUZZ_TARGETS: dict[str, Callable[[bytes], None]] = {
    "servername": fuzz_servername,
    "ini": fuzz_ini,
    "license_file": fuzz_license_file,
    "options_file": fuzz_options_file,
    "mailed_license": mailed_license,
    "installed_license": installed_license,
}


def main(name: str = "ini", seconds: str = "60") -> None:
    """Fuzz one parser, then exit the process.

    The exit code is 0 if nothing failed. Otherwise, the failing input is saved as ``crash-...``.
    """
    try:
        atheris: Any = importlib.import_module("atheris")
    except ImportError:
        sys.exit("atheris is not installed here: pip install atheris")
    atheris.instrument_all()
    atheris.Setup([sys.argv[0], f"-max_total_time={seconds}", "-max_len=4096"], FUZZ_TARGETS[name])
    atheris.Fuzz()


if __name__ == "__main__":
    main(*sys.argv[1:])

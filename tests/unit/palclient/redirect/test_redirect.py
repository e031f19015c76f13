"""plan_redirect, apply and undo_redirect: which files change, which do not, and how to undo it."""

from __future__ import annotations

import json
import os
import re
import sys
import tracemalloc
from collections.abc import Iterator, Sequence
from contextlib import closing
from difflib import unified_diff
from itertools import product
from pathlib import Path
from unittest.mock import Mock

import pytest

from palclient import cli
from palclient.cli.exit_codes import ExitCode
from palclient.errors import ConfigError, ServerNameError
from palclient.formats.servername import parse_servername
from palclient.platforms.files import try_lock
from palclient.redirect import run_history
from palclient.redirect.apply import apply_change, get_temp_file_name
from palclient.redirect.discovery import get_host_or_directory
from palclient.redirect.journal_reader import read_journal
from palclient.redirect.plan import plan_redirect, plan_undo, undo_redirect
from palclient.redirect.results import (
    FileChange,
    FileOutcome,
    RedirectInterrupted,
    RedirectReport,
    Status,
    Why,
)
from palclient.redirect.run_history import clean_up_killed_runs, list_runs, register_run
from palclient.redirect.undo_journal import UndoJournal, get_journal_directory, new_journal_path
from tests.support.privileges import (
    NOBODY,
    as_nobody,
    change_owner,
    file_size_limit,
    make_named_pipe,
    unprivileged_directory,
)
from tests.support.systems import needs_posix

OLD_TRIAD = "27000@old1,27000@old2,27000@old3"
NEW_TRIAD = "27000@new1,27000@new2,27000@new3"
OLD_INI = f"; by hand\r\n[License]\r\nSERVERNAME = {OLD_TRIAD} \r\nother=1"
posix_only = needs_posix("symbolic links and modes")


@pytest.fixture(autouse=True)
def state_directory(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Path:
    """Give each test an empty state directory, where journals are stored by default."""
    directory = tmp_path_factory.mktemp("state")
    for name in ("XDG_STATE_HOME", "LOCALAPPDATA", "HOME"):
        monkeypatch.setenv(name, str(directory))
    return directory


def write_ini(directory: Path, name: str = "x.ini", text: str | bytes = OLD_INI) -> Path:
    """Write an INI file, creating its directories. By default, it lists the old servers."""
    path = directory / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(text if isinstance(text, bytes) else text.encode("latin-1"))
    return path


def apply_redirect(*changed_paths: Path | str, **options: object) -> RedirectReport:
    """Plan and apply a redirect, by default to `NEW_TRIAD`, and return the report."""
    return plan_redirect(changed_paths, **({"to": NEW_TRIAD} | options)).apply()  # type: ignore[arg-type]


def single_outcome(report: RedirectReport) -> FileOutcome:
    """Return the outcome of a report that must have exactly one."""
    (outcome,) = report.outcomes
    return outcome


# ----------------------------------------------------------------------------------------- one file


@pytest.mark.parametrize("quote", ["", '"', "'"])
@pytest.mark.parametrize("eol", ["\r\n", "\n", "\r"])
@pytest.mark.parametrize(
    "bom, codec",
    [
        (b"", "cp1252"),
        (b"\xef\xbb\xbf", "utf-8"),
        (b"\xff\xfe", "utf-16-le"),
        (b"\xfe\xff", "utf-16-be"),
    ],
)
def test_edit_preserves_every_byte_outside_value(
    tmp_path: Path, bom: bytes, codec: str, eol: str, quote: str
) -> None:
    """Encoding, BOM, newlines, comments, spaces, quotes and unterminated last line stay."""
    template = (
        f"; é SERVERNAME={OLD_TRIAD}{eol}[A] ;x{eol}\tServerName =\t{quote}VALUE{quote} \x1a{eol}"
        f"b = 1;2{eol}[B]"
    )
    path = write_ini(tmp_path, text=bom + template.replace("VALUE", OLD_TRIAD).encode(codec))
    assert single_outcome(apply_redirect(path)).status is Status.CHANGED
    assert path.read_bytes() == bom + template.replace("VALUE", NEW_TRIAD).encode(codec)


def test_file_with_new_value_is_not_rewritten(tmp_path: Path) -> None:
    """The comparison ignores spaces and case, and the file counts as a success."""
    path = write_ini(tmp_path, text=f"[A]\nSERVERNAME={NEW_TRIAD.upper().replace(',', ' , ')}\n")
    os.utime(path, ns=(10**18, 10**18))
    report = apply_redirect(path)
    assert single_outcome(report).status == Status.RIGHT
    assert report.journal is None
    assert report.is_complete is True
    assert report.found_any is True
    assert path.stat().st_mtime_ns == 10**18


def test_first_key_is_edited_and_ignored_keys_get_warnings(tmp_path: Path) -> None:
    """Windows ignores a key above the first section, a repeated key and a repeated section."""
    text = (
        "SERVERNAME=27000@none\n[A]\nservername=VALUE\nSERVERNAME=27000@twice\n"
        "[a]\nSERVERNAME=27000@again\n"
    )
    path = write_ini(tmp_path, text=text.replace("VALUE", OLD_TRIAD))
    outcome = single_outcome(apply_redirect(path))
    assert path.read_text() == text.replace("VALUE", NEW_TRIAD)
    assert [warning.line for warning in outcome.warnings] == [1, 4, 6]


def test_sections_with_same_value_are_changed_together(tmp_path: Path) -> None:
    """Changing only one would make the sections conflict."""
    text = '[A]\nSERVERNAME=VALUE\n[B]\nx=1\n[C]\nSERVERNAME="VALUE"\n'
    path = write_ini(tmp_path, text=text.replace("VALUE", OLD_TRIAD))
    report = apply_redirect(path)
    assert path.read_text() == text.replace("VALUE", NEW_TRIAD)
    undo_redirect(report.journal or "")
    assert path.read_text() == text.replace("VALUE", OLD_TRIAD)


def test_section_hidden_by_bom_is_changed_with_its_duplicate(tmp_path: Path) -> None:
    """Windows misses a section header directly after a UTF-8 BOM, and reads the second [A].

    Both sections get the new value, even if the second has it already.
    """
    template = (
        f"\ufeff[A]\r\nSERVERNAME={OLD_TRIAD}\r\nSERVERNAME=x\r\n\r\n[A]\r\nSERVERNAME=%s\r\n"
    )
    for second_value in ("27000@other", NEW_TRIAD):
        path = write_ini(tmp_path, text=(template % second_value).encode())
        report = apply_redirect(path)
        assert single_outcome(report).status == Status.CHANGED
        assert single_outcome(report).old == second_value
        assert path.read_bytes() == (template % NEW_TRIAD).replace(OLD_TRIAD, NEW_TRIAD).encode()
        undo_redirect(report.journal or "")
        assert path.read_bytes() == (template % second_value).encode()


def test_conflicting_sections_fail_with_both_values_in_reason(tmp_path: Path) -> None:
    path = write_ini(tmp_path, text="[A]\nSERVERNAME=27000@a\n[B]\nSERVERNAME=27000@b\n")
    outcome = single_outcome(apply_redirect(path))
    assert outcome.status == Status.FAILED
    assert outcome.why == Why.UNUSABLE
    assert "27000@a" in outcome.reason
    assert "27000@b" in outcome.reason


def test_trailing_comment_is_replaced_with_warning(tmp_path: Path) -> None:
    """INI files have no inline comments, so the text after the semicolon is part of the value."""
    path = write_ini(tmp_path, text="[A]\nSERVERNAME=27000@old ; the old one\n")
    outcome = single_outcome(apply_redirect(path))
    assert path.read_text() == f"[A]\nSERVERNAME={NEW_TRIAD}\n"
    assert ["semicolon" in warning.message for warning in outcome.warnings] == [True]


@pytest.mark.parametrize(
    "value, is_comment",
    [
        ("27000@a;27000@b;27000@c", False),
        ("27000@a; 27000@b ;", False),
        ("a;b", False),
        (r"C:\lic\x.lic;27000@a", False),
        ("27000@a ; old", True),
        ("27000@a;27000@b ; the old ones", True),
    ],
)
def test_semicolon_warning_is_given_for_comments_but_not_lists(
    tmp_path: Path, value: str, *, is_comment: bool
) -> None:
    """Old clients separate their servers with semicolons."""
    outcome = single_outcome(apply_redirect(write_ini(tmp_path, text=f"[A]\nSERVERNAME={value}\n")))
    assert outcome.status == Status.CHANGED
    assert bool(outcome.warnings) == is_comment


@pytest.mark.parametrize(
    "text, reason",
    [
        ("", "the file is empty"),
        ("[A]\nb=1\n", "no section has a SERVERNAME."),
        (
            f"[A]\n;SERVERNAME={OLD_TRIAD}\n",
            "no section has a SERVERNAME. Line 2 is a comment: it starts with ';'.",
        ),
        (
            f"SERVERNAME={OLD_TRIAD}\n",
            "no section has a SERVERNAME. Line 1 is ignored: it is above the first section.",
        ),
    ],
)
def test_file_without_servername_is_skipped(tmp_path: Path, text: str, reason: str) -> None:
    path = write_ini(tmp_path, text=text)
    report = apply_redirect(path)
    assert single_outcome(report).status == Status.SKIPPED
    assert single_outcome(report).why == Why.NO_SERVERNAME
    assert single_outcome(report).reason == reason
    assert path.read_text() == text
    assert report.found_any is False


@pytest.mark.parametrize(
    "content, reason",
    [
        (b"[A]\nSERVERNAME=a\n\0", "NUL byte"),
        ("[A]\nSERVERNAME=27000@a\n".encode("utf-16-le"), "UTF-16 without"),
        (b"[A]\nSERVERNAME=27000@a\n" + b";" * (1 << 20), "larger than 1 MiB"),
        (b"\x7fELF\0\0\1", "NUL byte"),
    ],
)
def test_binary_or_oversized_file_fails_unchanged(
    tmp_path: Path, content: bytes, reason: str
) -> None:
    path = write_ini(tmp_path, text=content)
    outcome = single_outcome(apply_redirect(path))
    assert outcome.status == Status.FAILED
    assert outcome.why == Why.UNUSABLE
    assert reason in outcome.reason
    assert path.read_bytes() == content


# ---------------------------------------------------------------------------------------- arguments


def test_only_from_skips_files_with_other_servers(tmp_path: Path) -> None:
    """The comparison ignores spaces and case, but a subset or another separator does not match."""
    matching_file = write_ini(
        tmp_path, "mine.ini", f"[A]\nSERVERNAME={OLD_TRIAD.replace(',', ', ').upper()}\n"
    )
    other_files = [
        write_ini(tmp_path, f"other{number}.ini", f"[A]\nSERVERNAME={value}\n")
        for number, value in enumerate(["27000@old1", OLD_TRIAD.replace(",", ";"), "27001@x"])
    ]

    report = apply_redirect(matching_file, *other_files, only_from=parse_servername(OLD_TRIAD))

    statuses = [outcome.status for outcome in report.outcomes]
    assert statuses == [Status.CHANGED] + [Status.SKIPPED] * 3
    assert {outcome.why for outcome in report.of(Status.SKIPPED)} == {Why.OTHER_SERVERNAME}
    assert report.is_complete is True
    assert report.found_any is True


@pytest.mark.parametrize(
    "value, old_value, should_match",
    [
        ("27000@a;27000@b", "27000@A ; 27000@b", True),
        ("27000@a;27000@b", "27000@a,27000@b", False),
        ("a,b", "@a,@b", True),
        ('"27000@a"', "027000@a", True),
        ("27000@a ; the old one", "27000@a ; the old one", True),
        ("", "", True),
        ("27000@a", "", False),
        (NEW_TRIAD, "27000@a", True),
        ("27000@new1", "27000@a", False),
    ],
)
def test_only_from_compares_values_as_normalized_text(
    tmp_path: Path, value: str, old_value: str, *, should_match: bool
) -> None:
    """Old clients have server lists that the parser rejects, so values need not be valid.

    A file that already has the new value also counts as a match.
    """
    report = apply_redirect(
        write_ini(tmp_path, text=f"[A]\nSERVERNAME={value}\n"), only_from=[old_value]
    )
    assert report.matched_any is should_match


@pytest.mark.parametrize(
    "servername, pattern, should_match",
    [
        ("27000@lic1;27000@lic2", "LIC2", True),
        ("27000@lic1;27000@lic2", "lic", False),
        ("27000@lic1 27000@lic2", "lic*", True),
        ("lic1:27000", "lic1", True),
        ("27000@[::1],b", "::1", True),
        ("27000@[::1],b", "[::1]", True),
        ("27000@lic1", "27000@Lic1", True),
        ("27000@lic1", "lic[12]", True),
        ("27000@lic1", "27000", False),
        # A client adds its own domain to a short name.
        ("27000@lic1.corp.example", "lic1", True),
        ("27000@lic1", "LIC1.corp.example.", True),
        ("27000@lic1.corp.example.", "lic1.corp.example", True),
        ("27000@lic1.corp.example", "lic?", True),
        ("27000@lic1.corp.example", "*.corp.example", True),
        ("27000@lic1.corp.example", "lic1.other.example", False),
        ("27000@lic1", "*.corp.example", False),
        ("27000@lic1.corp.example.org", "*.corp.example", False),
        ("27000@lic1.corp.example.org", "lic1.corp.example", False),
        ("27000@lic1.corp.example", "lic1.corp.example.org", False),
        ("27000@lic2.site1.example", "lic*1", False),
        ("27000@lic10.corp.example", "lic1", False),
        ("27000@10.0.0.7", "10.0.0.7", True),
        ("27000@10.0.0.7", "10.0.0.*", True),
        ("27000@10.0.0.7", "10", False),
        ("27000@10", "10.0.0.7", False),
        ("27000@[2001:DB8:0:0::7]", "2001:db8::7", True),
        ("27000@2001:db8::7", "[2001:0db8:0000:0000:0000:0000:0000:0007]", True),
        ("[2001:db8::7]:27000", "2001:db8::7", True),
        ("27000@[2001:db8::7]", "2001:db8:*", True),
        ("27000@[2001:db8::7]", "2001:db8::8", False),
        ("27000@[fe80::1%eth0]", "fe80::1%eth0", True),
    ],
)
def test_from_host_selects_files_that_list_matching_host(
    tmp_path: Path, servername: str, pattern: str, *, should_match: bool
) -> None:
    report = apply_redirect(
        write_ini(tmp_path, text=f"[A]\nSERVERNAME={servername}\n"), from_host=pattern
    )
    assert report.matched_any is should_match


@pytest.mark.parametrize("host", ["", " ", ".", "27000@", "lic1,lic2"])
def test_from_host_rejects_empty_host_or_list(tmp_path: Path, host: str) -> None:
    """Such a pattern, perhaps from an unset shell variable, would silently match no file."""
    with pytest.raises(ConfigError, match="from_host must be one host or a pattern"):
        apply_redirect(write_ini(tmp_path), from_host=host)


@pytest.mark.parametrize(
    "arguments",
    [
        {"port": 2.5},
        {"port": True},
        {"port": 10**400},
        {"to": NEW_TRIAD, "jobs": 2.5},
        {"to": NEW_TRIAD, "jobs": True},
        {"to": NEW_TRIAD, "path_timeout": 10**400},
        {"to": NEW_TRIAD, "path_timeout": float("nan")},
        {"to": NEW_TRIAD, "path_timeout": "1"},
    ],
)
def test_invalid_numeric_argument_is_rejected(tmp_path: Path, arguments: dict[str, object]) -> None:
    with pytest.raises(ConfigError, match="must be"):
        plan_redirect(write_ini(tmp_path), **arguments)  # type: ignore[arg-type]  # on purpose


def test_port_change_keeps_hosts(tmp_path: Path) -> None:
    path = write_ini(tmp_path, text="[A]\nSERVERNAME=27000@a,@B,[::1]\n")
    apply_redirect(path, to=None, port=28000)
    assert path.read_text() == "[A]\nSERVERNAME=28000@a,28000@B,28000@[::1]\n"


@pytest.mark.parametrize(
    "value, reason", [("27000@a;27000@b", "semicolon"), ("1@a,2@a,3@a", "listed twice")]
)
def test_port_change_fails_if_result_would_be_invalid(
    tmp_path: Path, value: str, reason: str
) -> None:
    """For example, three servers on one host cannot share a port."""
    path = write_ini(tmp_path, text=f"[A]\nSERVERNAME={value}\n")
    outcome = single_outcome(apply_redirect(path, to=None, port=28000))
    assert outcome.status is Status.FAILED
    assert reason in outcome.reason
    assert path.read_text() == f"[A]\nSERVERNAME={value}\n"


@pytest.mark.parametrize(
    "options",
    [
        {"to": "27000@a;27000@b"},
        {"port": 1},
        {"to": None},
        {"to": None, "port": 0},
        {"jobs": 0},
        {"jobs": 65},
        {"path_timeout": 0},
        {"add": "a]b"},
        {"add": "é"},
        {"add": "A", "only_from": OLD_TRIAD},
    ],
)
def test_invalid_options_raise_and_leave_file_unchanged(
    tmp_path: Path, options: dict[str, object]
) -> None:
    path = write_ini(tmp_path)
    with pytest.raises(ConfigError):
        apply_redirect(path, **options)
    assert path.read_bytes() == OLD_INI.encode()


def test_invalid_new_servername_error_names_option_and_column() -> None:
    with pytest.raises(ServerNameError, match="--to, column 8: "):
        plan_redirect("x", to="27000@a;27000@b")


# ------------------------------------------------------------------------------------------- adding


@pytest.mark.parametrize(
    "before, after",
    [
        (b"", "[License]EOLSERVERNAME=NEWEOL"),
        (b"[x]\na=1", "[x]\na=1\n[License]\nSERVERNAME=NEW\n"),
        (b"[x]\r\na=1\r\n", "[x]\r\na=1\r\n[License]\r\nSERVERNAME=NEW\r\n"),
        (b"[LICENSE ] z\r\na=1\r\n", "[LICENSE ] z\r\nSERVERNAME=NEW\r\na=1\r\n"),
        (b"[x]\n[license]", "[x]\n[license]\nSERVERNAME=NEW"),
        (b";c", ";cEOL[License]EOLSERVERNAME=NEWEOL"),
        (b"[license\n[license] ; [2]\n", "[license\n[license] ; [2]\n[License]\nSERVERNAME=NEW\n"),
        (b"\xef\xbb\xbf[license]\n", "\ufeff[license]\n[License]\nSERVERNAME=NEW\n"),
        (b"[license]\nservername\n", "[license]\nSERVERNAME=NEW\nservername\n"),
        (
            b"[license]\n[x]\n[license]\nservername=27000@a\n",
            "[license]\nSERVERNAME=NEW\n[x]\n[license]\nservername=27000@a\n",
        ),
    ],
)
def test_add_inserts_servername_and_undo_removes_it(
    tmp_path: Path, before: bytes, after: str
) -> None:
    """The key goes into the section that Windows reads, or else into a new section at the end."""
    path = write_ini(tmp_path, text=before)
    report = apply_redirect(path, add="License")
    # "EOL" and "NEW" are placeholders in the expected text.
    assert path.read_bytes().decode() == after.replace("EOL", os.linesep).replace("NEW", NEW_TRIAD)
    undo_redirect(report.journal or "")
    assert path.read_bytes() == before


def test_add_preserves_utf16_encoding(tmp_path: Path) -> None:
    path = write_ini(tmp_path, text="\ufeff[ä]\r\n[b]\r\nc=ü\r\n".encode("utf-16-be"))
    apply_redirect(path, add="b")
    assert path.read_bytes().decode("utf-16") == f"[ä]\r\n[b]\r\nSERVERNAME={NEW_TRIAD}\r\nc=ü\r\n"


def test_add_creates_missing_file_and_undo_deletes_it(tmp_path: Path) -> None:
    path = tmp_path / "new.ini"
    assert single_outcome(apply_redirect(path)).status is Status.FAILED

    # With `add`, a missing file is created, but a missing directory is not.
    report = apply_redirect(path, tmp_path / "no" / "new.ini", add="License")
    assert [outcome.status for outcome in report.outcomes] == [Status.CHANGED, Status.FAILED]
    assert path.read_text() == f"[License]\nSERVERNAME={NEW_TRIAD}\n"

    assert single_outcome(undo_redirect(report.journal or "")).status is Status.CHANGED
    assert not path.exists()
    # A second undo has nothing to do.
    assert single_outcome(undo_redirect(report.journal or "")).status is Status.RIGHT


def test_undo_keeps_created_file_that_was_edited_since(
    tmp_path: Path,
) -> None:
    path = tmp_path / "new.ini"
    journal = apply_redirect(path, add="License").journal or ""
    plan = plan_undo(journal)
    content = path.read_bytes() + b"; mine"
    path.write_bytes(content)

    # The edit is detected whether the undo was planned before or after it.
    assert single_outcome(plan.apply()).why is Why.CHANGED_SINCE
    assert path.read_bytes() == content
    assert [outcome.why for outcome in plan_undo(journal).outcomes] == [Why.CHANGED_SINCE]


# --------------------------------------------------------------------------------------- many files


def write_sample_tree(directory: Path) -> None:
    """Write nested INI files, two other files, and a directory named like an INI file."""
    for name in (
        "a.ini",
        "B.INI",
        ".hidden.ini",
        "sub/c.ini",
        "sub/deep/d.Ini",
        "folder.ini/e.ini",
    ):
        write_ini(directory, name)
    write_ini(directory, "readme.txt", OLD_INI)
    write_ini(directory, "sub/.palclient-0123-4567.tmp", OLD_INI)


def changed_paths(report: RedirectReport, directory: Path) -> list[str]:
    """Return the paths of the changed files, relative to ``directory``."""
    changed = report.of(Status.CHANGED)
    return [Path(outcome.path).relative_to(directory).as_posix() for outcome in changed]


def test_directory_search_finds_ini_files_recursively_ignoring_case(tmp_path: Path) -> None:
    write_sample_tree(tmp_path)
    report = apply_redirect(tmp_path)
    assert changed_paths(report, tmp_path) == [
        ".hidden.ini",
        "B.INI",
        "a.ini",
        "folder.ini/e.ini",
        "sub/c.ini",
        "sub/deep/d.Ini",
    ]
    # A directory named like an INI file is searched, but is itself reported as skipped.
    assert [(outcome.path, outcome.why) for outcome in report.of(Status.SKIPPED)] == [
        (str(tmp_path / "folder.ini"), Why.FOLDER)
    ]


@pytest.mark.parametrize(
    "pattern, expected_paths",
    [
        ("*.txt", ["readme.txt"]),
        ("[ab].ini", ["a.ini"]),
        ("?.ini", ["a.ini"]),
        ("sub/*.ini", ["sub/c.ini"]),
        ("*/c.ini", ["sub/c.ini"]),
        ("**/c.ini", ["sub/c.ini"]),
        ("sub/**", ["sub/c.ini", "sub/deep/d.Ini"]),
        ("s*", ["sub/c.ini", "sub/deep/d.Ini"]),
        ("*/*/*.Ini", ["sub/deep/d.Ini"]),
    ],
)
@posix_only
def test_glob_pattern_is_expanded(tmp_path: Path, pattern: str, expected_paths: list[str]) -> None:
    """Windows shells pass patterns to the command unexpanded."""
    write_sample_tree(tmp_path)
    assert changed_paths(apply_redirect(str(tmp_path / pattern)), tmp_path) == expected_paths


@posix_only
def test_relative_glob_starts_at_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_sample_tree(tmp_path)
    monkeypatch.chdir(tmp_path)
    report = apply_redirect("*.ini")
    changed = [outcome.path for outcome in report.outcomes if outcome.status is Status.CHANGED]
    # The pattern also matches the directory "folder.ini", which is searched.
    assert changed == [".hidden.ini", "a.ini", "folder.ini/e.ini"]
    assert (tmp_path / "a.ini").read_bytes() != OLD_INI.encode()


def test_existing_file_with_brackets_is_not_treated_as_glob(tmp_path: Path) -> None:
    write_ini(tmp_path, "a.ini")
    bracketed_path = write_ini(tmp_path, "[a].ini")
    assert changed_paths(apply_redirect(bracketed_path), tmp_path) == ["[a].ini"]


def test_empty_directory_and_unmatched_glob_are_reported_as_skipped(tmp_path: Path) -> None:
    report = apply_redirect(tmp_path, str(tmp_path / "*.ini"))
    assert [(outcome.status, outcome.why) for outcome in report.outcomes] == [
        (Status.SKIPPED, Why.NOTHING_FOUND)
    ] * 2
    assert report.is_complete is True
    assert report.found_any is False


@posix_only
def test_file_reached_by_several_paths_is_changed_once(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    (tmp_path / "link.ini").symlink_to(path)
    report = apply_redirect(path, tmp_path, str(tmp_path / "*.ini"), path)
    assert len(report.of(Status.CHANGED)) == 1
    assert report.is_complete
    assert (tmp_path / "link.ini").is_symlink()


@posix_only
def test_inaccessible_files_fail_without_stopping_run() -> None:
    with unprivileged_directory() as directory, as_nobody():
        writable_files = [write_ini(directory, f"good{number}.ini") for number in range(3)]
        non_utf8_path = Path(os.fsdecode(os.fsencode(directory) + b"/\xff\xfe\n.ini"))
        try:
            writable_files.append(write_ini(directory, non_utf8_path.name))
        except OSError:
            assert sys.platform == "darwin"  # macOS allows only UTF-8 file names
        write_ini(directory, "unreadable.ini").chmod(0)
        write_ini(directory, "readonly.ini").chmod(0o444)
        (directory / "loop.ini").symlink_to("loop.ini")
        (directory / "nowhere.ini").symlink_to("gone.ini")
        make_named_pipe(directory / "pipe.ini")
        write_ini(directory / "closed", "x.ini")
        (directory / "closed").chmod(0)

        report = plan_redirect([directory, directory / "missing.ini"], to=NEW_TRIAD).apply(
            journal=directory / "journal"
        )

        assert sorted(outcome.path for outcome in report.of(Status.CHANGED)) == sorted(
            map(str, writable_files)
        )
        failure_reasons = {
            Path(outcome.path).name: outcome.reason for outcome in report.of(Status.FAILED)
        }
        assert failure_reasons.keys() == {
            "unreadable.ini",
            "readonly.ini",
            "loop.ini",
            "nowhere.ini",
            "pipe.ini",
            "closed",
            "missing.ini",
        }
        assert "read-only" in failure_reasons["readonly.ini"]
        assert "Permission denied" in failure_reasons["unreadable.ini"]
        assert not report.is_complete

        undo_redirect(report.journal or "")
        assert {path.read_bytes() for path in writable_files} == {OLD_INI.encode()}
        (directory / "closed").chmod(0o755)


@posix_only
def test_directory_symlink_is_followed_only_if_passed_explicitly(tmp_path: Path) -> None:
    """Links found by a search may form a cycle. Skipping them does not fail the run."""
    path = write_ini(tmp_path, "real/a.ini")
    (tmp_path / "x.ini").symlink_to("real")
    (tmp_path / "real" / "back.ini").symlink_to("..")

    plan = plan_redirect(tmp_path, to=NEW_TRIAD)
    reason = "it is a link to a folder, and links to folders are not followed"
    assert [(outcome.path, outcome.why, outcome.reason) for outcome in plan.outcomes] == [
        (str(tmp_path / "real" / "back.ini"), Why.FOLDER, reason),
        (str(tmp_path / "x.ini"), Why.FOLDER, reason),
    ]
    assert [change.target for change in plan.changes] == [str(path)]

    assert [
        change.target for change in plan_redirect(tmp_path / "x.ini", to=NEW_TRIAD).changes
    ] == [str(path)]
    assert plan.apply().is_complete


def test_empty_path_fails() -> None:
    """An unset shell variable must not select the working directory."""
    (outcome,) = plan_redirect("", to=NEW_TRIAD).outcomes
    assert outcome.status == Status.FAILED
    assert outcome.reason == "the name is empty"


def test_file_edited_after_planning_is_not_overwritten(tmp_path: Path) -> None:
    edited_file = write_ini(tmp_path, "changed.ini")
    deleted_file = write_ini(tmp_path, "gone.ini")
    intact_file = write_ini(tmp_path, "fine.ini")
    plan = plan_redirect(tmp_path, to=NEW_TRIAD)
    edited_file.write_text("[License]\nSERVERNAME=27000@somebody\n")
    deleted_file.unlink()

    report = plan.apply()

    # The outcomes are sorted by file name.
    assert [outcome.status for outcome in report.outcomes] == [
        Status.SKIPPED,
        Status.CHANGED,
        Status.FAILED,
    ]
    assert report.outcomes[0].why is Why.CHANGED_SINCE
    assert not report.is_complete
    assert edited_file.read_text() == "[License]\nSERVERNAME=27000@somebody\n"
    assert intact_file.read_bytes() == OLD_INI.replace(OLD_TRIAD, NEW_TRIAD).encode()

    undo_redirect(report.journal or "")
    assert edited_file.read_text() == "[License]\nSERVERNAME=27000@somebody\n"


@pytest.mark.parametrize(
    "edited_content, edited_mtime",
    [(b"mine", 10**9), (OLD_INI.replace("other=1", "other=2").encode(), 10**9 + 2)],
)
def test_file_edited_just_before_rename_is_not_overwritten(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, edited_content: bytes, edited_mtime: int
) -> None:
    """Another application saves the file while its replacement is being flushed.

    The edit must be detected even if it changes only the size, or only the modification time.
    """
    path = write_ini(tmp_path)
    os.utime(path, (10**9, 10**9))
    plan = plan_redirect(path, to=NEW_TRIAD)
    real_fsync = os.fsync

    def fsync_then_edit(descriptor: int) -> None:
        real_fsync(descriptor)
        # the temporary file exists, so this is not the journal
        if list(tmp_path.glob(".palclient-*")):
            path.write_bytes(edited_content)
            os.utime(path, (edited_mtime, edited_mtime))

    monkeypatch.setattr(os, "fsync", fsync_then_edit)
    assert single_outcome(plan.apply(journal=tmp_path / "journal")).why is Why.CHANGED_SINCE
    assert path.read_bytes() == edited_content
    assert sorted(child.name for child in tmp_path.iterdir()) == ["journal", "x.ini"]


def test_file_is_not_replaced_after_timeout(tmp_path: Path) -> None:
    """After a timeout, ``is_wanted`` returns False and the file has been reported as unchanged."""
    path = write_ini(tmp_path)
    (change,) = plan_redirect(path, to=NEW_TRIAD).changes
    outcome = apply_change(change, run_id="run", is_wanted=lambda: False)
    assert outcome.status == Status.FAILED
    assert path.read_bytes() == OLD_INI.encode()


@posix_only
def test_planning_reports_read_only_file() -> None:
    with unprivileged_directory() as directory, as_nobody():
        write_ini(directory).chmod(0o444)
        plan = plan_redirect(directory, to=NEW_TRIAD)
        assert [outcome.reason for outcome in plan.outcomes] == ["it is read-only for this user"]
        assert plan.changes == ()


def test_progress_reaches_total_when_planning_and_applying(tmp_path: Path) -> None:
    for number in range(5):
        write_ini(tmp_path, f"{number}.ini")
    progress: list[tuple[int, int]] = []

    plan = plan_redirect(
        tmp_path,
        to=NEW_TRIAD,
        on_progress=lambda completed, total: progress.append((completed, total)),
    )
    last_completed, last_total = progress[-1]
    assert last_completed == last_total >= 5

    progress.clear()
    plan.apply(on_progress=lambda completed, total: progress.append((completed, total)))
    assert progress == [(number, 5) for number in range(1, 6)]


# ----------------------------------------------------------------------------------------- the diff


def test_plan_shows_unified_diff_without_writing(tmp_path: Path) -> None:
    lines = [f"key{number}=1" for number in range(9)]
    path = write_ini(tmp_path, text="\n".join(["[A]", *lines, f"SERVERNAME={OLD_TRIAD}", "last=1"]))
    assert (
        plan_redirect(path, to=NEW_TRIAD).diff()
        == f"--- {path}\n+++ {path}\n@@ -8,5 +8,5 @@\n key6=1\n key7=1\n"
        f" key8=1\n-SERVERNAME={OLD_TRIAD}\n+SERVERNAME={NEW_TRIAD}\n last=1\n"
    )
    assert NEW_TRIAD not in path.read_text()


def test_diff_merges_only_nearby_changes_into_one_hunk(tmp_path: Path) -> None:
    far_apart = write_ini(
        tmp_path, text="[A]\nSERVERNAME=a\n" + "k=1\n" * 9 + "[B]\nSERVERNAME=a\n"
    )
    close_together = write_ini(tmp_path, "near.ini", text="[A]\nSERVERNAME=a\n[B]\nSERVERNAME=a\n")
    assert plan_redirect(far_apart, to=NEW_TRIAD).diff().count("@@ -") == 2
    assert plan_redirect(close_together, to=NEW_TRIAD).diff().count("@@ -1,4 +1,4 @@") == 1


def test_diff_shows_added_key(tmp_path: Path) -> None:
    path = write_ini(tmp_path, "bare.ini", text="[A]\nk=1\n")
    assert plan_redirect(path, to="@n", add="A").diff().splitlines()[2:] == [
        "@@ -1,2 +1,3 @@",
        " [A]",
        "+SERVERNAME=@n",
        " k=1",
    ]


def test_diff_shows_created_file(tmp_path: Path) -> None:
    assert plan_redirect(tmp_path / "no.ini", to="@n", add="A").diff().splitlines()[2:] == [
        "@@ -0,0 +1,2 @@",
        "+[A]",
        "+SERVERNAME=@n",
    ]


LINE_END = re.compile(r"\r\n|\r|\n")
LONG_LINE = "a key=of a line that is long enough for some of them to lie near, and others not"


@pytest.mark.long
@pytest.mark.parametrize("encoding", ["ascii", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("filler", ["", "k=1", LONG_LINE, LONG_LINE * 3, LONG_LINE * 20])
def test_diff_matches_difflib(tmp_path: Path, encoding: str, filler: str) -> None:
    """The redirect compares only the lines near the change, which must give the same result."""
    path = tmp_path / "x.ini"
    for newline, lines_before, lines_after in product(
        ["\n", "\r\n", "\r", "\n\r", "\r\r\n"], [0, 3, 40], [0, 2, 40]
    ):
        text = newline.join(
            [
                "[A]",
                *[filler] * lines_before,
                f"SERVERNAME={OLD_TRIAD}",
                *[filler] * lines_after,
                "last=1",
            ]
        )
        path.write_bytes(text.encode(encoding))
        old, new = (
            LINE_END.sub("\n", content).split("\n")
            for content in (text, text.replace(OLD_TRIAD, NEW_TRIAD))
        )
        reference = unified_diff(old, new, str(path), str(path), lineterm="")
        # Long lines are truncated to the diff marker and 500 characters.
        expected = [row if len(row) <= 501 else f"{row[:501]}..." for row in reference]
        assert plan_redirect(path, to=NEW_TRIAD).diff().splitlines() == expected


@pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="Linux only: chown, as root"
)
def test_file_whose_ownership_cannot_be_preserved_warns_then_fails() -> None:
    """The user "nobody" can write all these files, but cannot chown to root or to group 4711."""
    with unprivileged_directory() as directory:
        for name, user, group in (
            ("own.ini", NOBODY, 0),
            ("other.ini", 0, 0),
            ("group.ini", NOBODY, 4711),
            ("shared/group.ini", NOBODY, 4711),
        ):
            path = write_ini(directory, name)
            path.chmod(0o666)
            change_owner(path, user, group)
        # New files in this setgid directory inherit group 4711, so they need no chown.
        change_owner(directory / "shared", NOBODY, 4711)
        (directory / "shared").chmod(0o2777)

        with as_nobody():
            plan = plan_redirect(directory, to=NEW_TRIAD)
            warnings = {
                Path(outcome.path).relative_to(directory).as_posix(): outcome.warnings[0].message
                for outcome in plan.foreseen()
                if outcome.warnings
            }
            assert list(warnings) == ["group.ini", "other.ini"]
            assert "probably cannot preserve its owner and group (0:0)" in warnings["other.ini"]
            report = plan.apply(journal=directory / "journal")
            undo_plan = plan_undo(directory / "journal")

        failed = report.of(Status.FAILED)
        assert [(Path(outcome.path).name, outcome.reason) for outcome in failed] == [
            ("group.ini", "its group (4711) cannot be preserved, and changing it is not allowed"),
            ("other.ini", "this user cannot preserve its owner and group (0:0)"),
        ]
        assert not any(outcome.warnings for outcome in report.of(Status.CHANGED))
        assert not any(outcome.warnings for outcome in undo_plan.foreseen())


@pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="Linux only: chown, as root"
)
def test_allow_group_change_permits_new_group_but_not_new_owner() -> None:
    """The user "nobody" can write both files, but cannot chown to root or to group 4711."""
    with unprivileged_directory() as directory:
        for name, user in (("own.ini", NOBODY), ("other.ini", 0)):
            write_ini(directory, name).chmod(0o666)
            change_owner(directory / name, user, 4711)

        with as_nobody():
            plan = plan_redirect(directory, to=NEW_TRIAD, allow_group_change=True)
            assert [bool(outcome.warnings) for outcome in plan.foreseen()] == [True, False]
            root_outcome, nobody_outcome = plan.apply(journal=directory / "journal").outcomes

        assert root_outcome.status == Status.FAILED
        assert nobody_outcome.status == Status.CHANGED
        assert (
            nobody_outcome.warnings[0].message
            == f"Its group is now {journal_group_id(directory)}, not 4711."
        )
        assert (directory / "own.ini").stat().st_uid == NOBODY


def journal_group_id(directory: Path) -> int:
    """Return the journal's group, which is the default group of the user who ran the redirect."""
    return (directory / "journal").stat().st_gid


@posix_only
def test_hard_link_keeps_old_content_and_causes_warning(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    (tmp_path / "other.txt").hardlink_to(path)
    plan = plan_redirect(path, to=NEW_TRIAD)
    message = "The file has another hard link, which will keep the old content."
    assert [warning.message for warning in plan.foreseen()[0].warnings] == [message]
    assert [warning.message for warning in single_outcome(plan.apply()).warnings] == [message]
    assert (tmp_path / "other.txt").read_bytes() == OLD_INI.encode()


def test_preserve_mtime_applies_to_redirect_and_undo(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    os.utime(path, ns=(10**18, 10**18))

    report = apply_redirect(path, preserve_mtime=True)
    assert path.stat().st_mtime_ns == 10**18
    assert NEW_TRIAD in path.read_text()

    plan_undo(report.journal or "", preserve_mtime=True).apply()
    assert path.stat().st_mtime_ns == 10**18
    assert path.read_bytes() == OLD_INI.encode()

    apply_redirect(path)
    assert path.stat().st_mtime_ns != 10**18


def test_diff_escapes_control_characters(tmp_path: Path) -> None:
    """They could move the terminal's cursor."""
    path = write_ini(tmp_path, text="[A]\n;\x1b[2J\nSERVERNAME=27000@a\x07\n")
    assert all(
        char.isprintable() or char == "\n" for char in plan_redirect(path, to=NEW_TRIAD).diff()
    )


# --------------------------------------------------------------------------------- journal and undo


def test_private_journal_lists_all_files_by_first_write(
    tmp_path: Path, state_directory: Path
) -> None:
    for number in range(3):
        write_ini(tmp_path, f"{number}.ini")
    plan = plan_redirect(tmp_path, to=NEW_TRIAD)
    snapshots: list[list[str]] = []

    def snapshot_journal_targets(completed: int, total: int) -> None:
        del total
        if completed == 1:
            (journal,) = state_directory.rglob("*.jsonl")
            snapshots.append(
                [json.loads(line).get("target", "") for line in journal.read_text().splitlines()]
            )

    report = plan.apply(jobs=1, on_progress=snapshot_journal_targets)
    assert [target for target in snapshots[0] if target] == [
        str(tmp_path / f"{number}.ini") for number in range(3)
    ]
    assert report.journal is not None
    assert report.journal.startswith(str(state_directory))
    if os.name == "posix":
        # Only the owner can access the journal.
        assert Path(report.journal).stat().st_mode & 0o077 == 0


def test_journal_is_flushed_before_first_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A power failure after the first rename must not lose the journal."""
    write_ini(tmp_path)
    real_fsync = os.fsync
    flushed_inodes = list[int]()

    def recording_fsync(descriptor: int) -> None:
        flushed_inodes.append(os.fstat(descriptor).st_ino)
        real_fsync(descriptor)

    plan = plan_redirect(tmp_path, to=NEW_TRIAD)
    monkeypatch.setattr(os, "fsync", recording_fsync)
    plan.apply(journal=tmp_path / "journal")
    assert flushed_inodes == [
        (tmp_path / "journal").stat().st_ino,
        (tmp_path / "x.ini").stat().st_ino,
    ]


def test_undo_restores_intact_file_and_reports_edited_or_deleted(tmp_path: Path) -> None:
    intact, edited, deleted = (write_ini(tmp_path, name) for name in ("a.ini", "b.ini", "c.ini"))
    report = apply_redirect(intact, edited, deleted)
    edited.write_bytes(edited.read_bytes() + b"\r\n; mine")
    deleted.unlink()

    undo_report = undo_redirect(report.journal or "")
    assert [(outcome.status, outcome.why) for outcome in undo_report.outcomes] == [
        (Status.CHANGED, None),
        (Status.SKIPPED, Why.CHANGED_SINCE),
        (Status.FAILED, Why.SYSTEM),
    ]
    assert intact.read_bytes() == OLD_INI.encode()
    assert edited.read_bytes().endswith(b"; mine")

    second_undo = undo_redirect(report.journal or "")
    assert [outcome.status for outcome in second_undo.outcomes] == [
        Status.RIGHT,
        Status.SKIPPED,
        Status.FAILED,
    ]


def test_plan_undo_shows_reverse_diff_without_writing(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    journal = apply_redirect(path).journal or ""
    plan = plan_undo(journal)
    assert f"-SERVERNAME = {NEW_TRIAD} \n+SERVERNAME = {OLD_TRIAD} \n" in plan.diff()
    assert NEW_TRIAD.encode() in path.read_bytes()


def test_undo_of_killed_run_restores_files_and_removes_temp_files(tmp_path: Path) -> None:
    for number in range(4):
        write_ini(tmp_path, f"{number}.ini")
    report = apply_redirect(tmp_path)
    journal = Path(report.journal or "")

    # Simulate a kill: the journal has its header, the four changes and half an outcome, 2.ini was
    # not written yet, and temporary files remain.
    lines = journal.read_bytes().splitlines(keepends=True)
    journal.write_bytes(b"".join(lines[:5]) + b'{"n": 0, "beca')
    run_id = json.loads(lines[0])["run"]
    (tmp_path / "2.ini").write_bytes(OLD_INI.encode())
    temp_files = []
    plan = plan_undo(journal)
    for change in plan.changes:
        temp_files.append(tmp_path / get_temp_file_name(change, run_id))
        temp_files[-1].write_bytes(b"half")

    undo_report = plan.apply(on_progress=lambda *_: None)

    assert [outcome.status for outcome in undo_report.outcomes] == [
        Status.CHANGED,
        Status.CHANGED,
        Status.RIGHT,
        Status.CHANGED,
    ]
    assert {path.read_bytes() for path in tmp_path.glob("*.ini")} == {OLD_INI.encode()}
    assert not any(path.exists() for path in temp_files)
    assert {outcome.status for outcome in undo_redirect(journal).outcomes} == {Status.RIGHT}


@pytest.mark.parametrize("partial_line", [b"", b"{", b'{"n": 3, "became": "untouched"}'])
def test_cleanup_keeps_journal_with_partial_last_line_readable(
    tmp_path: Path, partial_line: bytes
) -> None:
    """The records that the cleanup appends must not continue a half-written line."""
    for number in range(4):
        write_ini(tmp_path, f"{number}.ini")
    journal = Path(apply_redirect(tmp_path).journal or "")
    # Simulate a kill: keep the header, the four changes and two outcomes, and revert 0.ini.
    lines = journal.read_bytes().splitlines(keepends=True)
    journal.write_bytes(b"".join(lines[:7]) + partial_line)
    (tmp_path / "0.ini").write_bytes(OLD_INI.encode())

    (run,) = clean_up_killed_runs()

    # 0.ini counts as written only if one of the two recorded outcomes says so.
    is_first_file_recorded = b'"n": 0' in b"".join(lines[5:7])
    assert run.written == (4 if is_first_file_recorded else 3)
    assert run.files == 4
    assert run.state == "interrupted"
    assert clean_up_killed_runs() == ()
    assert undo_redirect(journal).is_complete
    assert {path.read_bytes() for path in tmp_path.glob("*.ini")} == {OLD_INI.encode()}


@pytest.mark.parametrize("interrupt_after", [0, 1, 7])
def test_ctrl_c_leaves_accurate_report_and_undoable_journal(
    tmp_path: Path, interrupt_after: int
) -> None:
    for number in range(20):
        write_ini(tmp_path, f"{number}.ini")
    plan = plan_redirect(tmp_path, to=NEW_TRIAD)

    def interrupt(completed: int, total: int) -> None:
        del total
        if completed > interrupt_after:
            raise KeyboardInterrupt

    with pytest.raises(RedirectInterrupted) as exc_info:
        plan.apply(jobs=2, on_progress=interrupt)

    report = exc_info.value.report
    written = [path for path in tmp_path.glob("*.ini") if path.read_bytes() != OLD_INI.encode()]
    assert len(report.of(Status.CHANGED)) == len(written) > interrupt_after
    assert {outcome.why for outcome in report.of(Status.FAILED)} <= {Why.INTERRUPTED}
    assert len(report.outcomes) == 20
    assert not list(tmp_path.glob(".palclient-*"))
    assert [(run.state, run.written) for run in list_runs()] == [
        ("complete" if len(written) == 20 else "incomplete", len(written))
    ]
    assert clean_up_killed_runs() == ()

    undo_report = undo_redirect(report.journal or "")
    assert [outcome.status for outcome in undo_report.outcomes] == [Status.CHANGED] * len(written)


def test_ctrl_c_while_writing_journal_leaves_no_journal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A partial journal would be mistaken for that of a killed run."""
    path = write_ini(tmp_path)

    def interrupt(_: int) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(os, "fsync", interrupt)
    assert cli.main(["redirect", "--to", NEW_TRIAD, str(path)]) == ExitCode.INTERRUPTED
    assert "No INI file was changed." in capsys.readouterr().err
    assert list_runs() == ()
    assert path.read_bytes() == OLD_INI.encode()


@pytest.mark.parametrize("complete_lines", [0, 1, 3, 5, 6, 8])
def test_rerun_continues_truncated_journal_and_undo_restores_all(
    tmp_path: Path, complete_lines: int
) -> None:
    journal = tmp_path / "journal"
    for number in range(4):
        write_ini(tmp_path, f"{number}.ini", f"{OLD_INI}{number}")
    plan_redirect(tmp_path, to=NEW_TRIAD).apply(journal=journal)

    # Simulate a kill in the middle of a journal line.
    lines = journal.read_bytes().splitlines(keepends=True)
    journal.write_bytes(b"".join(lines[:complete_lines]) + lines[complete_lines][:20])
    for number in range(4):
        # No file is written until the header and all four changes (five lines) are in the journal.
        # After that, assume that every other file was written.
        if complete_lines < 5 or number % 2:
            write_ini(tmp_path, f"{number}.ini", f"{OLD_INI}{number}")

    report = plan_redirect(tmp_path, to=NEW_TRIAD).apply(journal=journal)
    assert report.is_complete
    assert all(NEW_TRIAD.encode() in path.read_bytes() for path in tmp_path.glob("*.ini"))

    # Two run IDs that share a journal are listed as one run.
    register_run(str(journal), "ab")
    register_run(str(journal), "cd")
    clean_up_killed_runs()
    assert [(run.written, run.files, run.state) for run in list_runs()] == [(4, 4, "complete")]

    assert len(undo_redirect(journal).of(Status.CHANGED)) == 4
    # Each file still ends with "other=1" and its own number.
    assert [path.read_text()[-2:] for path in sorted(tmp_path.glob("*.ini"))] == [
        f"1{number}" for number in range(4)
    ]


def simulate_killed_run(directory: Path, journal: Path, written: int) -> None:
    """Leave the journal and temporary file of a run that was killed after ``written`` files."""
    changes = plan_redirect(directory, to=NEW_TRIAD).changes
    run_id = "ab"
    UndoJournal.create(str(journal), run_id, changes).close()
    # Remove the end record.
    journal.write_bytes(b"".join(journal.read_bytes().splitlines(keepends=True)[:-1]))
    register_run(str(journal), run_id)
    for change in changes[:written]:
        apply_change(change, run_id, is_wanted=lambda: True)
    (directory / get_temp_file_name(changes[written], run_id)).touch()


def test_cleanup_detects_repeated_kills_in_same_journal(tmp_path: Path) -> None:
    """The end record that one cleanup appends must not hide the next killed run."""
    for number in range(4):
        write_ini(tmp_path, f"{number}.ini")
    for kills in (1, 2, 3):
        simulate_killed_run(tmp_path, tmp_path / "journal", written=1)
        assert [(run.written, run.files) for run in clean_up_killed_runs()] == [(kills, 4)]
        assert not list(tmp_path.glob(".palclient-*"))


@pytest.mark.parametrize("written", [0, 1])
def test_undo_keeps_settings_saved_between_killed_run_and_rerun(
    tmp_path: Path, written: int
) -> None:
    path = write_ini(tmp_path, "a.ini")
    journal = tmp_path / "journal"
    write_ini(tmp_path, "b.ini")
    simulate_killed_run(tmp_path, journal, written)
    # The application saves a new setting, along with the old SERVERNAME.
    saved_content = write_ini(tmp_path, "a.ini", f"{OLD_INI}\r\nwidth=800").read_bytes()
    clean_up_killed_runs()
    plan_redirect(tmp_path, to=NEW_TRIAD).apply(journal=journal)

    assert len(undo_redirect(journal).of(Status.CHANGED)) == 2
    assert path.read_bytes() == saved_content
    assert len(undo_redirect(journal).of(Status.RIGHT)) == 2


def test_appending_to_journal_does_not_hold_earlier_changes_in_memory(
    tmp_path, monkeypatch
) -> None:
    """A plan for 100,000 files already takes most of the 150 MB memory budget."""
    # pathlib interns names, and a resize of Python's 2 MB intern table would distort the peak.
    monkeypatch.setattr("sys.intern", str)
    changes = plan_redirect(write_ini(tmp_path), to=NEW_TRIAD).changes
    journal = str(tmp_path / "journal")
    UndoJournal.create(journal, run_id="ab", changes=changes * 2000).close()

    tracemalloc.start()
    try:
        UndoJournal.create(journal, run_id="cd", changes=changes).close()
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    # Less than 400 bytes for each earlier change.
    assert peak_bytes / 2000 < 400


def test_plan_without_diff_still_applies_changes(tmp_path: Path) -> None:
    """Diffs are optional because they take a quarter of the memory in a run of 100,000 files."""
    path = write_ini(tmp_path)
    plan = plan_redirect([path, tmp_path / "new.ini"], to=NEW_TRIAD, add="License", with_diff=False)
    assert not plan.diff()
    assert len(plan.apply().of(Status.CHANGED)) == 2
    assert path.read_bytes() == OLD_INI.replace(OLD_TRIAD, NEW_TRIAD).encode()


def test_undo_reverts_all_runs_that_share_journal(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    created_file = tmp_path / "added.ini"
    journal = tmp_path / "journal"
    plan_redirect([path, created_file], to="27000@typo", add="License").apply(journal=journal)
    for servername in (NEW_TRIAD, "27000@single"):
        plan_redirect([path, created_file], to=servername).apply(journal=journal)
    assert path.read_bytes() == OLD_INI.replace(OLD_TRIAD, "27000@single").encode()

    plan = plan_undo(journal)
    assert f"-SERVERNAME = 27000@single \n+SERVERNAME = {OLD_TRIAD} \n" in plan.diff()
    assert [outcome.status for outcome in plan.apply().outcomes] == [Status.CHANGED] * 2
    assert path.read_bytes() == OLD_INI.encode()
    assert created_file.exists() is False
    assert {outcome.status for outcome in undo_redirect(journal).outcomes} == {Status.RIGHT}


def test_cleanup_detects_killed_run_appended_to_finished_journal(tmp_path: Path) -> None:
    """The first run's end record must not hide that the second run was killed."""
    journal = Path(apply_redirect(write_ini(tmp_path, "first.ini")).journal or "")
    (change,) = plan_redirect(write_ini(tmp_path), to=NEW_TRIAD).changes
    reopened_journal = UndoJournal.create(str(journal), run_id="ab", changes=[change])
    # Simulate a kill by discarding the end record that close() writes.
    content_before_close = journal.read_bytes()
    reopened_journal.close()
    journal.write_bytes(content_before_close)
    temp_file = write_ini(tmp_path, get_temp_file_name(change, reopened_journal.run), "half")

    assert [(run.written, run.files) for run in clean_up_killed_runs()] == [(1, 2)]
    assert not temp_file.exists()


def test_failed_windows_lock_restores_file_position(
    tmp_path: Path,
) -> None:
    """Locking seeks a terabyte past the end. If a share has no locks, writes must not go there."""
    msvcrt = Mock(locking=Mock(side_effect=OSError("no locks")))
    with (tmp_path / "journal").open("w+b") as file, pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "msvcrt", msvcrt)
        patch.setattr(sys, "platform", "win32")
        assert try_lock(file) is None
        assert file.tell() == 0


def test_journal_in_use_by_another_run_is_rejected(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    journal_path = str(tmp_path / "journal")
    plan = plan_redirect(path, to=NEW_TRIAD)
    open_journal = UndoJournal.create(journal_path, run_id="ab", changes=plan.changes)
    before = Path(journal_path).read_bytes()

    with pytest.raises(ConfigError, match="still in progress"):
        plan.apply(journal=journal_path)
    assert path.read_bytes() == OLD_INI.encode()
    assert Path(journal_path).read_bytes() == before
    open_journal.close()


def test_undone_journal_cannot_be_reused(tmp_path: Path) -> None:
    """A second undo could not tell which content to restore."""
    path = write_ini(tmp_path)
    journal = tmp_path / "journal"
    plan_redirect(path, to=NEW_TRIAD).apply(journal=journal)
    undo_redirect(journal)
    before = journal.read_bytes()

    with pytest.raises(ConfigError, match=r"was undone\. No INI file was changed"):
        plan_redirect(path, to=NEW_TRIAD).apply(journal=journal)
    assert path.read_bytes() == OLD_INI.encode()
    assert journal.read_bytes() == before


@posix_only
def test_full_disk_leaves_existing_journal_intact(tmp_path: Path) -> None:
    """The earlier run must remain undoable."""
    journal = tmp_path / "journal"
    plan_redirect(write_ini(tmp_path, "first.ini"), to=NEW_TRIAD).apply(journal=journal)
    before = journal.read_bytes()
    for number in range(30):
        write_ini(tmp_path, f"{number}.ini")
    plan = plan_redirect(tmp_path, to=NEW_TRIAD)

    with file_size_limit(4096), pytest.raises(ConfigError, match="No INI file was changed"):
        plan.apply(journal=journal)
    assert journal.read_bytes() == before


def test_undo_restores_file_whose_outcome_was_not_recorded(tmp_path: Path) -> None:
    """An outcome record is lost if the disk is briefly full."""
    write_ini(tmp_path)
    journal = Path(apply_redirect(tmp_path).journal or "")
    lines = journal.read_bytes().splitlines(keepends=True)
    # Only outcome records have a "became" field.
    journal.write_bytes(b"".join(line for line in lines if b"became" not in line))
    assert single_outcome(undo_redirect(journal)).status is Status.CHANGED


def test_cleanup_removes_temp_file_of_interrupted_undo(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(2):
        write_ini(tmp_path, f"{number}.ini")
    journal = apply_redirect(tmp_path).journal or ""
    # The user has restored one file manually, so the undo has only the other to restore.
    write_ini(tmp_path, "0.ini")

    def interrupt_mid_write(change: FileChange, run_id: str, *_: object) -> FileOutcome:
        (tmp_path / get_temp_file_name(change, run_id)).write_bytes(b"half")
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr("palclient.redirect.plan.apply_change", interrupt_mid_write)
        with pytest.raises(RedirectInterrupted):
            undo_redirect(journal)
    assert len(list(tmp_path.glob(".palclient-*"))) == 1

    # The undo was interrupted rather than killed, so it is cleaned up without being reported.
    assert clean_up_killed_runs() == ()
    assert not list(tmp_path.glob(".palclient-*"))
    assert [(run.state, run.written, run.files) for run in list_runs()] == [("partly undone", 0, 1)]


def test_list_runs_tracks_state_through_redirects_and_undos(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    first_journal = apply_redirect(path).journal or ""
    (run,) = list_runs()
    assert run.journal == first_journal
    assert run.state == "complete"
    assert run.written == 1
    assert run.files == 1

    undo_redirect(first_journal)
    assert [run.state for run in list_runs()] == ["undone"]

    # A run with a custom journal path is listed as soon as that journal exists.
    plan = plan_redirect(path, to=NEW_TRIAD)
    register_run(str(tmp_path / "elsewhere"), plan.run)
    assert len(list_runs()) == 1
    plan.apply(journal=tmp_path / "elsewhere")
    assert str(tmp_path / "elsewhere") in [run.journal for run in list_runs()]

    # The file has been edited, so these undos restore nothing and the list stays the same.
    path.write_text("[mine]")
    undo_redirect(tmp_path / "elsewhere")
    assert sorted(run.state for run in list_runs()) == ["complete", "undone"]
    undo_redirect(first_journal)
    assert [(run.written, run.files) for run in list_runs()] == [(1, 1), (1, 1)]


@posix_only
def test_unreadable_journal_directory_fails_listing_but_not_cleanup(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Running under ``sudo`` with the user's HOME leaves such a directory."""
    with unprivileged_directory() as directory:
        for name in ("XDG_STATE_HOME", "HOME"):
            monkeypatch.setenv(name, str(directory))
        journal_directory = get_journal_directory()
        journal_directory.mkdir(parents=True)
        journal_directory.chmod(0)
        with as_nobody():
            assert clean_up_killed_runs() == ()
            assert cli.main(["redirect", "--journals"]) == ExitCode.USAGE
        journal_directory.chmod(0o700)
    assert f"{journal_directory}: cannot list the journals" in capsys.readouterr().err


def test_cleanup_retries_unresponsive_machine_only_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each attempt takes seconds, so a decommissioned machine must not delay every future run."""
    write_ini(tmp_path)
    journal = Path(apply_redirect(tmp_path).journal or "")
    # Simulate a kill: keep only the header and the planned change.
    journal.write_bytes(b"".join(journal.read_bytes().splitlines(keepends=True)[:2]))
    timeout_outcome = FileOutcome(path="x", status=Status.FAILED, why=Why.SILENT)
    files_per_attempt = list[int]()

    def time_out(changes: Sequence[FileChange], *_: object) -> Iterator[tuple[int, FileOutcome]]:
        files_per_attempt.append(len(changes))
        return ((number, timeout_outcome) for number in range(len(changes)))

    monkeypatch.setattr(run_history, "run_changes", time_out)
    # Only the first cleanup reports the killed run.
    assert [len(clean_up_killed_runs()) for _ in range(4)] == [1, 0, 0, 0]
    assert files_per_attempt == [1, 1]


def test_active_run_is_neither_cleaned_up_nor_undone(tmp_path: Path) -> None:
    """Its temporary files are in use, and an undo would race with it."""
    write_ini(tmp_path)
    (change,) = plan_redirect(tmp_path, to=NEW_TRIAD).changes
    run_id = "ab"
    journal_path = new_journal_path(run_id)  # named after the current second
    with closing(UndoJournal.create(journal_path, run_id, [change])):
        temp_file = tmp_path / get_temp_file_name(change, run_id)
        temp_file.write_bytes(b"half")
        assert clean_up_killed_runs() == ()
        with pytest.raises(ConfigError, match="still in progress"):
            undo_redirect(journal_path)
        assert temp_file.exists()


@pytest.mark.parametrize("splice", [[0, "", "AAAA"], [9, "MQ==", "Mg=="], [10_000, "MQ==", "Mg=="]])
def test_undo_with_tampered_journal_leaves_file_unchanged(
    tmp_path: Path, splice: list[object]
) -> None:
    """The restored content must match the original file's digest."""
    path = write_ini(tmp_path)
    journal = Path(apply_redirect(path).journal or "")
    records = [json.loads(line) for line in journal.read_text().splitlines()]
    # Replace the recorded byte edit: [offset, old bytes, new bytes], with the bytes in base64.
    records[1]["splices"] = [splice]
    journal.write_text("".join(f"{json.dumps(line)}\n" for line in records))

    assert single_outcome(undo_redirect(journal)).why is Why.CHANGED_SINCE
    assert path.read_bytes() == OLD_INI.replace(OLD_TRIAD, NEW_TRIAD).encode()


def test_unusable_journal_path_aborts_before_any_change(tmp_path: Path) -> None:
    path = write_ini(tmp_path)
    unrelated_file = write_ini(tmp_path, "taken", "mine")
    for journal in (unrelated_file, path / "no" / "journal"):
        with pytest.raises(ConfigError, match="No INI file was changed"):
            plan_redirect(path, to=NEW_TRIAD).apply(journal=journal)
    assert path.read_bytes() == OLD_INI.encode()
    assert unrelated_file.read_text() == "mine"


@posix_only
def test_full_disk_while_writing_journal_aborts_before_any_change(tmp_path: Path) -> None:
    for number in range(30):
        write_ini(tmp_path, f"{number}.ini")
    plan = plan_redirect(tmp_path, to=NEW_TRIAD)
    with file_size_limit(4096), pytest.raises(ConfigError, match="No INI file was changed"):
        plan.apply(journal=tmp_path / "journal")
    assert not (tmp_path / "journal").exists()
    assert {path.read_bytes() for path in tmp_path.glob("*.ini")} == {OLD_INI.encode()}


JOURNAL_HEADER = b'{"palclient_redirect": 1, "run": "ab"}\n'


def encode_change_record(**overrides: object) -> bytes:
    """Return a valid journal line for one file change, with ``overrides`` applied to its fields."""
    record = {
        "n": 0,
        "path": "p",
        "target": "t",
        "line": 1,
        "old": "",
        "new": "",
        "old_sha256": "a",
        "new_sha256": "b",
        "splices": [],
    }
    return json.dumps(record | overrides).encode() + b"\n"


def test_minimal_journal_is_read(tmp_path: Path) -> None:
    """The malformed journals in this module are variations of this one."""
    content = read_journal(
        str(write_ini(tmp_path, "journal", JOURNAL_HEADER + encode_change_record()))
    )
    assert len(content.changes) == 1


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"[A]\nSERVERNAME=a\n",
        b"{}\n",
        b"[]\n",
        b'{"palclient_redirect": 0, "run": "ab"}\n',
        b'{"palclient_redirect": 1, "run": "../x"}\n',
        JOURNAL_HEADER + b'{"n": 0}\n',
        JOURNAL_HEADER + b'{"n": 0, "became": "what"}\n',
        JOURNAL_HEADER + b'{"n": [], "became": "written"}\n',
        JOURNAL_HEADER + encode_change_record(old_sha256=None, new_sha256=None),
        JOURNAL_HEADER + encode_change_record(splices=[[-1, "", ""]]),
        JOURNAL_HEADER + encode_change_record(splices=[[0, "!", ""]]),
        b"[" * 100_000 + b"\n",
        b"\xff\n",
    ],
)
def test_malformed_journal_is_rejected_with_line_number(tmp_path: Path, content: bytes) -> None:
    with pytest.raises(ConfigError, match="this is not a journal") as exc_info:
        undo_redirect(write_ini(tmp_path, "journal", content))
    assert exc_info.value.line is not None


def test_missing_journal_raises_config_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cannot read the journal"):
        undo_redirect(tmp_path / "missing")


# ---------------------------------------------------------------------------------- silent machines


@pytest.mark.parametrize(
    "path, expected_group",
    [
        (r"\\PC7\c$\x.ini", "pc7"),
        ("//pc7/share/a/x.ini", "pc7"),
        ("/mnt/pc7/x.ini", "/mnt/pc7"),
        ("x.ini", ""),
    ],
)
def test_path_is_grouped_by_unc_host_or_parent_directory(path: str, expected_group: str) -> None:
    assert get_host_or_directory(path) == expected_group

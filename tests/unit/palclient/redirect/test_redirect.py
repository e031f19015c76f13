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

OLD, NEW = "27000@old1,27000@old2,27000@old3", "27000@new1,27000@new2,27000@new3"
TEXT = f"; by hand\r\n[License]\r\nSERVERNAME = {OLD} \r\nother=1"
posix = needs_posix("symbolic links and modes")


@pytest.fixture(autouse=True)
def state(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A state directory for default journals."""
    folder = tmp_path_factory.mktemp("state")
    for name in ("XDG_STATE_HOME", "LOCALAPPDATA", "HOME"):
        monkeypatch.setenv(name, str(folder))
    return folder


def ini(folder: Path, name: str = "x.ini", text: str | bytes = TEXT) -> Path:
    """Write an INI file."""
    path = folder / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(text if isinstance(text, bytes) else text.encode("latin-1"))
    return path


def redirected(*paths: Path | str, **options: object) -> RedirectReport:
    """Plan and apply a redirect; return the report."""
    # The test's own options.
    return plan_redirect(paths, **({"to": NEW} | options)).apply()  # type: ignore[arg-type]


def only(report: RedirectReport) -> FileOutcome:
    """Return the only outcome."""
    (outcome,) = report.outcomes
    return outcome


# ----------------------------------------------------------------------------------------- one file


@pytest.mark.parametrize("quote", ["", '"', "'"])
@pytest.mark.parametrize("end", ["\r\n", "\n", "\r"])
@pytest.mark.parametrize(
    "bom, codec",
    [
        (b"", "cp1252"),
        (b"\xef\xbb\xbf", "utf-8"),
        (b"\xff\xfe", "utf-16-le"),
        (b"\xfe\xff", "utf-16-be"),
    ],
)
def test_the_value_changes_and_no_other_byte(
    tmp_path: Path, bom: bytes, codec: str, end: str, quote: str
) -> None:
    """R1: encoding, BOM, line ends, comments, blanks, quotes, a missing final newline."""
    text = (
        f"; é SERVERNAME={OLD}{end}[A] ;x{end}\tServerName =\t{quote}VALUE{quote} \x1a{end}b ="
        f" 1;2{end}[B]"
    )
    path = ini(tmp_path, text=bom + text.replace("VALUE", OLD).encode(codec))
    assert only(redirected(path)).status is Status.CHANGED
    assert path.read_bytes() == bom + text.replace("VALUE", NEW).encode(codec)


def test_a_file_with_the_new_value_is_not_touched(tmp_path: Path) -> None:
    """R1: not even its time changes, and it counts as success; blanks and case do not matter."""
    path = ini(tmp_path, text=f"[A]\nSERVERNAME={NEW.upper().replace(',', ' , ')}\n")
    os.utime(path, ns=(10**18, 10**18))
    report = redirected(path)
    assert only(report).status == Status.RIGHT
    assert report.journal is None
    assert report.is_complete is True
    assert report.found_any is True
    assert path.stat().st_mtime_ns == 10**18


def test_the_effective_key_is_edited_and_others_cause_warnings(tmp_path: Path) -> None:
    """R1, I1: the first key of the first section of a name."""
    text = (
        "SERVERNAME=27000@none\n[A]\nservername=VALUE\nSERVERNAME=27000@twice\n"
        "[a]\nSERVERNAME=27000@again\n"
    )
    path = ini(tmp_path, text=text.replace("VALUE", OLD))
    outcome = only(redirected(path))
    assert path.read_text() == text.replace("VALUE", NEW)
    assert [warning.line for warning in outcome.warnings] == [1, 4, 6]


def test_sections_that_agree_are_changed_together(tmp_path: Path) -> None:
    """R1, I2: changing only one would make them contradict each other."""
    text = '[A]\nSERVERNAME=VALUE\n[B]\nx=1\n[C]\nSERVERNAME="VALUE"\n'
    path = ini(tmp_path, text=text.replace("VALUE", OLD))
    report = redirected(path)
    assert path.read_text() == text.replace("VALUE", NEW)
    undo_redirect(report.journal or "")
    assert path.read_text() == text.replace("VALUE", OLD)


def test_both_values_are_changed_if_a_bom_hides_the_first_from_windows(tmp_path: Path) -> None:
    """R1, I3: also if the one that Windows reads is right already."""
    text = f"\ufeff[A]\r\nSERVERNAME={OLD}\r\nSERVERNAME=x\r\n\r\n[A]\r\nSERVERNAME=%s\r\n"
    for value in ("27000@other", NEW):
        path = ini(tmp_path, text=(text % value).encode())
        report = redirected(path)
        assert only(report).status == Status.CHANGED
        assert only(report).old == value
        assert path.read_bytes() == (text % NEW).replace(OLD, NEW).encode()
        undo_redirect(report.journal or "")
        assert path.read_bytes() == (text % value).encode()


def test_a_file_with_contradicting_sections_fails(tmp_path: Path) -> None:
    """I2: the reason has both values."""
    path = ini(tmp_path, text="[A]\nSERVERNAME=27000@a\n[B]\nSERVERNAME=27000@b\n")
    outcome = only(redirected(path))
    assert outcome.status == Status.FAILED
    assert outcome.why == Why.UNUSABLE
    assert "27000@a" in outcome.reason
    assert "27000@b" in outcome.reason


def test_text_after_a_semicolon_is_replaced_with_a_warning(tmp_path: Path) -> None:
    """R1: it is part of the value."""
    path = ini(tmp_path, text="[A]\nSERVERNAME=27000@old ; the old one\n")
    outcome = only(redirected(path))
    assert path.read_text() == f"[A]\nSERVERNAME={NEW}\n"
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
def test_only_a_comment_draws_a_remark_on_comments(
    tmp_path: Path, value: str, *, is_comment: bool
) -> None:
    """R1: old clients have lists with semicolons."""
    outcome = only(redirected(ini(tmp_path, text=f"[A]\nSERVERNAME={value}\n")))
    assert outcome.status == Status.CHANGED
    assert bool(outcome.warnings) == is_comment


@pytest.mark.parametrize(
    "text, reason",
    [
        ("", "the file is empty"),
        ("[A]\nb=1\n", "no section has a SERVERNAME."),
        (
            f"[A]\n;SERVERNAME={OLD}\n",
            "no section has a SERVERNAME. Line 2 is a comment: it starts with ';'.",
        ),
        (
            f"SERVERNAME={OLD}\n",
            "no section has a SERVERNAME. Line 1 is ignored: it is above the first section.",
        ),
    ],
)
def test_a_file_without_servername_is_skipped(tmp_path: Path, text: str, reason: str) -> None:
    """R7."""
    path = ini(tmp_path, text=text)
    report = redirected(path)
    assert only(report).status == Status.SKIPPED
    assert only(report).why == Why.NO_SERVERNAME
    assert only(report).reason == reason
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
def test_other_kinds_of_files_fail_and_are_unchanged(
    tmp_path: Path, content: bytes, reason: str
) -> None:
    """I3: binary, huge."""
    path = ini(tmp_path, text=content)
    outcome = only(redirected(path))
    assert outcome.status == Status.FAILED
    assert outcome.why == Why.UNUSABLE
    assert reason in outcome.reason
    assert path.read_bytes() == content


# ---------------------------------------------------------------------------------------- arguments


def test_only_files_that_name_the_old_servers_are_rewritten(tmp_path: Path) -> None:
    """R2, N2: blanks and case do not matter; an invalid value names no servers."""
    mine = ini(tmp_path, "mine.ini", f"[A]\nSERVERNAME={OLD.replace(',', ', ').upper()}\n")
    others = [
        ini(tmp_path, f"other{n}.ini", f"[A]\nSERVERNAME={value}\n")
        for n, value in enumerate(["27000@old1", OLD.replace(",", ";"), "27001@x"])
    ]
    report = redirected(mine, *others, only_from=parse_servername(OLD))
    assert [outcome.status for outcome in report.outcomes] == [Status.CHANGED] + [
        Status.SKIPPED
    ] * 3
    assert {outcome.why for outcome in report.of(Status.SKIPPED)} == {Why.OTHER_SERVERNAME}
    assert report.is_complete is True
    assert report.found_any is True


@pytest.mark.parametrize(
    "value, source, fits",
    [
        ("27000@a;27000@b", "27000@A ; 27000@b", True),
        ("27000@a;27000@b", "27000@a,27000@b", False),
        ("a,b", "@a,@b", True),
        ('"27000@a"', "027000@a", True),
        ("27000@a ; the old one", "27000@a ; the old one", True),
        ("", "", True),
        ("27000@a", "", False),
        (NEW, "27000@a", True),
        ("27000@new1", "27000@a", False),
    ],
)
def test_an_old_value_is_compared_as_text(
    tmp_path: Path, value: str, source: str, *, fits: bool
) -> None:
    """R2: old clients have lists that no parser accepts; the new value is right already."""
    report = redirected(ini(tmp_path, text=f"[A]\nSERVERNAME={value}\n"), only_from=[source])
    assert report.matched_any is fits


@pytest.mark.parametrize(
    "value, host, fits",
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
def test_files_are_chosen_by_a_host_in_their_value(
    tmp_path: Path, value: str, host: str, *, fits: bool
) -> None:
    """R2."""
    report = redirected(ini(tmp_path, text=f"[A]\nSERVERNAME={value}\n"), from_host=host)
    assert report.matched_any is fits


@pytest.mark.parametrize("host", ["", " ", ".", "27000@", "lic1,lic2"])
def test_what_names_no_single_host_is_refused(tmp_path: Path, host: str) -> None:
    """R2: no file would match, as with an unset variable of a script."""
    with pytest.raises(ConfigError, match="from_host must be one host or a pattern"):
        redirected(ini(tmp_path), from_host=host)


@pytest.mark.parametrize(
    "arguments",
    [
        {"port": 2.5},
        {"port": True},
        {"port": 10**400},
        {"to": NEW, "jobs": 2.5},
        {"to": NEW, "jobs": True},
        {"to": NEW, "path_timeout": 10**400},
        {"to": NEW, "path_timeout": float("nan")},
        {"to": NEW, "path_timeout": "1"},
    ],
)
def test_numbers_that_cannot_be_used_are_refused(
    tmp_path: Path, arguments: dict[str, object]
) -> None:
    """Before any file is read."""
    with pytest.raises(ConfigError, match="must be"):
        plan_redirect(ini(tmp_path), **arguments)  # type: ignore[arg-type]  # on purpose


def test_a_new_port_keeps_the_hosts(tmp_path: Path) -> None:
    """R2."""
    path = ini(tmp_path, text="[A]\nSERVERNAME=27000@a,@B,[::1]\n")
    redirected(path, to=None, port=28000)
    assert path.read_text() == "[A]\nSERVERNAME=28000@a,28000@B,28000@[::1]\n"


@pytest.mark.parametrize(
    "value, reason", [("27000@a;27000@b", "semicolon"), ("1@a,2@a,3@a", "listed twice")]
)
def test_a_file_that_cannot_have_the_new_port_fails(
    tmp_path: Path, value: str, reason: str
) -> None:
    """R2, N5: three servers on one host need different ports."""
    path = ini(tmp_path, text=f"[A]\nSERVERNAME={value}\n")
    outcome = only(redirected(path, to=None, port=28000))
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
        {"add": "A", "only_from": OLD},
    ],
)
def test_wrong_arguments_are_refused_before_any_file_is_read(
    tmp_path: Path, options: dict[str, object]
) -> None:
    """R2, R6."""
    path = ini(tmp_path)
    with pytest.raises(ConfigError):
        redirected(path, **options)
    assert path.read_bytes() == TEXT.encode()


def test_an_invalid_to_is_reported_with_its_column() -> None:
    """R2: the parser's error, with the name of the option."""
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
def test_add_inserts_a_servername_and_can_be_undone(
    tmp_path: Path, before: bytes, after: str
) -> None:
    """R7: into its section, else at the end; Windows ignores a shadowed one (I1)."""
    path = ini(tmp_path, text=before)
    report = redirected(path, add="License")
    assert path.read_bytes().decode() == after.replace("EOL", os.linesep).replace("NEW", NEW)
    undo_redirect(report.journal or "")
    assert path.read_bytes() == before


def test_a_servername_is_added_to_utf_16_too(tmp_path: Path) -> None:
    """R7, I3."""
    path = ini(tmp_path, text="\ufeff[ä]\r\n[b]\r\nc=ü\r\n".encode("utf-16-be"))
    redirected(path, add="b")
    assert path.read_bytes().decode("utf-16") == f"[ä]\r\n[b]\r\nSERVERNAME={NEW}\r\nc=ü\r\n"


def test_add_creates_a_missing_file_and_undo_removes_it(tmp_path: Path) -> None:
    """R7: no folder is created."""
    path = tmp_path / "new.ini"
    assert only(redirected(path)).status is Status.FAILED
    report = redirected(path, tmp_path / "no" / "new.ini", add="License")
    assert [outcome.status for outcome in report.outcomes] == [Status.CHANGED, Status.FAILED]
    assert path.read_text() == f"[License]\nSERVERNAME={NEW}\n"
    assert only(undo_redirect(report.journal or "")).status is Status.CHANGED
    assert not path.exists()
    assert only(undo_redirect(report.journal or "")).status is Status.RIGHT


def test_undo_keeps_a_created_file_that_somebody_has_changed(
    tmp_path: Path,
) -> None:
    """R5, R9: also if it is changed between planning and undoing."""
    path = tmp_path / "new.ini"
    journal = redirected(path, add="License").journal or ""
    plan = plan_undo(journal)
    content = path.read_bytes() + b"; mine"
    path.write_bytes(content)
    assert only(plan.apply()).why is Why.CHANGED_SINCE
    assert path.read_bytes() == content
    assert [outcome.why for outcome in plan_undo(journal).outcomes] == [Why.CHANGED_SINCE]


# --------------------------------------------------------------------------------------- many files


def tree(folder: Path) -> None:
    """Write INI files and others into folders, one of which has the name of a file."""
    for name in (
        "a.ini",
        "B.INI",
        ".hidden.ini",
        "sub/c.ini",
        "sub/deep/d.Ini",
        "folder.ini/e.ini",
    ):
        ini(folder, name)
    ini(folder, "readme.txt", TEXT)
    ini(folder, "sub/.palclient-0123-4567.tmp", TEXT)


def paths(report: RedirectReport, folder: Path, status: Status = Status.CHANGED) -> list[str]:
    """Return the paths with this status, relative to ``folder``."""
    return [Path(outcome.path).relative_to(folder).as_posix() for outcome in report.of(status)]


def test_a_folder_stands_for_all_ini_files_below_it(tmp_path: Path) -> None:
    """R1: in upper and lower case. A folder named like a file is reported and searched."""
    tree(tmp_path)
    report = redirected(tmp_path)
    assert paths(report, tmp_path) == [
        ".hidden.ini",
        "B.INI",
        "a.ini",
        "folder.ini/e.ini",
        "sub/c.ini",
        "sub/deep/d.Ini",
    ]
    assert [(outcome.path, outcome.why) for outcome in report.of(Status.SKIPPED)] == [
        (str(tmp_path / "folder.ini"), Why.FOLDER)
    ]


@pytest.mark.parametrize(
    "pattern, found",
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
@posix
def test_patterns_are_expanded_by_the_tool(tmp_path: Path, pattern: str, found: list[str]) -> None:
    """R1: the shell of Windows does not."""
    tree(tmp_path)
    assert paths(redirected(str(tmp_path / pattern)), tmp_path) == found


@posix
def test_a_relative_pattern_starts_at_the_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R1."""
    tree(tmp_path)
    monkeypatch.chdir(tmp_path)
    assert [
        outcome.path for outcome in redirected("*.ini").outcomes if outcome.status is Status.CHANGED
    ] == [
        ".hidden.ini",
        "a.ini",
        "folder.ini/e.ini",
    ]
    assert (tmp_path / "a.ini").read_bytes() != TEXT.encode()


def test_an_existing_file_is_not_taken_for_a_pattern(tmp_path: Path) -> None:
    """R1."""
    ini(tmp_path, "a.ini")
    strange = ini(tmp_path, "[a].ini")
    assert paths(redirected(strange), tmp_path) == ["[a].ini"]


def test_a_pattern_and_a_folder_without_files_are_reported(tmp_path: Path) -> None:
    """R6: each argument gets an outcome."""
    report = redirected(tmp_path, str(tmp_path / "*.ini"))
    assert [(outcome.status, outcome.why) for outcome in report.outcomes] == [
        (Status.SKIPPED, Why.NOTHING_FOUND)
    ] * 2
    assert report.is_complete is True
    assert report.found_any is False


@posix
def test_a_file_with_several_names_is_changed_once(tmp_path: Path) -> None:
    """R4: links lead to one target."""
    path = ini(tmp_path)
    (tmp_path / "link.ini").symlink_to(path)
    report = redirected(path, tmp_path, str(tmp_path / "*.ini"), path)
    assert len(report.of(Status.CHANGED)) == 1
    assert report.is_complete
    assert (tmp_path / "link.ini").is_symlink()


@posix
def test_failures_do_not_keep_other_files_from_being_changed() -> None:
    """R6.

    Unreadable, read-only and missing files, a link loop, a folder, a pipe, a name that is no UTF-8.
    """
    with unprivileged_directory() as folder, as_nobody():
        good = [ini(folder, f"good{number}.ini") for number in range(3)]
        strange = Path(os.fsdecode(os.fsencode(folder) + b"/\xff\xfe\n.ini"))
        try:
            good.append(ini(folder, strange.name))
        except OSError:
            assert sys.platform == "darwin"  # its file system has UTF-8 alone
        ini(folder, "unreadable.ini").chmod(0)
        ini(folder, "readonly.ini").chmod(0o444)
        (folder / "loop.ini").symlink_to("loop.ini")
        (folder / "nowhere.ini").symlink_to("gone.ini")
        make_named_pipe(folder / "pipe.ini")
        ini(folder / "closed", "x.ini")
        (folder / "closed").chmod(0)
        report = plan_redirect([folder, folder / "missing.ini"], to=NEW).apply(
            journal=folder / "journal"
        )
        assert sorted(outcome.path for outcome in report.of(Status.CHANGED)) == sorted(
            map(str, good)
        )
        failed = {Path(outcome.path).name: outcome.reason for outcome in report.of(Status.FAILED)}
        assert failed.keys() == {
            "unreadable.ini",
            "readonly.ini",
            "loop.ini",
            "nowhere.ini",
            "pipe.ini",
            "closed",
            "missing.ini",
        }
        assert "read-only" in failed["readonly.ini"]
        assert "Permission denied" in failed["unreadable.ini"]
        assert not report.is_complete
        undo_redirect(report.journal or "")
        assert {path.read_bytes() for path in good} == {TEXT.encode()}
        (folder / "closed").chmod(0o755)


@posix
def test_a_link_to_a_folder_is_skipped_unless_it_is_named(tmp_path: Path) -> None:
    """R1, R4: links below a folder are not followed, since they may lead back.

    That is no failure.
    """
    path = ini(tmp_path, "real/a.ini")
    (tmp_path / "x.ini").symlink_to("real")
    (tmp_path / "real" / "back.ini").symlink_to("..")
    plan = plan_redirect(tmp_path, to=NEW)
    reason = "it is a link to a folder, and links to folders are not followed"
    assert [(outcome.path, outcome.why, outcome.reason) for outcome in plan.outcomes] == [
        (str(tmp_path / "real" / "back.ini"), Why.FOLDER, reason),
        (str(tmp_path / "x.ini"), Why.FOLDER, reason),
    ]
    assert [change.target for change in plan.changes] == [str(path)]
    assert [change.target for change in plan_redirect(tmp_path / "x.ini", to=NEW).changes] == [
        str(path)
    ]
    assert plan.apply().is_complete


def test_an_empty_name_fails() -> None:
    """R6: a script's unset variable must not stand for the working directory."""
    (outcome,) = plan_redirect("", to=NEW).outcomes
    assert outcome.status == Status.FAILED
    assert outcome.reason == "the name is empty"


def test_a_file_that_was_changed_between_plan_and_write_is_skipped(tmp_path: Path) -> None:
    """R9."""
    changed, gone, fine = (
        ini(tmp_path, "changed.ini"),
        ini(tmp_path, "gone.ini"),
        ini(tmp_path, "fine.ini"),
    )
    plan = plan_redirect(tmp_path, to=NEW)
    changed.write_text("[License]\nSERVERNAME=27000@somebody\n")
    gone.unlink()
    report = plan.apply()
    assert [outcome.status for outcome in report.outcomes] == [
        Status.SKIPPED,
        Status.CHANGED,
        Status.FAILED,
    ]
    assert report.outcomes[0].why is Why.CHANGED_SINCE
    assert not report.is_complete
    assert changed.read_text() == "[License]\nSERVERNAME=27000@somebody\n"
    assert fine.read_bytes() == TEXT.replace(OLD, NEW).encode()
    undo_redirect(report.journal or "")
    assert changed.read_text() == "[License]\nSERVERNAME=27000@somebody\n"


@pytest.mark.parametrize(
    "mine, saved_at", [(b"mine", 10**9), (TEXT.replace("other=1", "other=2").encode(), 10**9 + 2)]
)
def test_a_file_that_is_changed_right_before_the_rename_is_skipped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mine: bytes, saved_at: int
) -> None:
    """R9: somebody writes to the old file while the new content is being flushed.

    Only the size shows a change within one tick of the clock, and only the time shows a new digit.
    """
    path = ini(tmp_path)
    os.utime(path, (10**9, 10**9))
    plan = plan_redirect(path, to=NEW)
    flush = os.fsync

    def slow_flush(descriptor: int) -> None:
        flush(descriptor)
        if list(tmp_path.glob(".palclient-*")):  # and not the journal
            path.write_bytes(mine)
            os.utime(path, (saved_at, saved_at))

    monkeypatch.setattr(os, "fsync", slow_flush)
    assert only(plan.apply(journal=tmp_path / "journal")).why is Why.CHANGED_SINCE
    assert path.read_bytes() == mine
    assert sorted(child.name for child in tmp_path.iterdir()) == ["journal", "x.ini"]


def test_a_file_is_not_replaced_after_its_timeout(tmp_path: Path) -> None:
    """R8: it was reported as unchanged."""
    path = ini(tmp_path)
    (change,) = plan_redirect(path, to=NEW).changes
    outcome = apply_change(change, "run", lambda: False)
    assert outcome.status == Status.FAILED
    assert path.read_bytes() == TEXT.encode()


@posix
def test_planning_finds_read_only_files() -> None:
    """R3: a dry run reports them."""
    with unprivileged_directory() as folder, as_nobody():
        ini(folder).chmod(0o444)
        plan = plan_redirect(folder, to=NEW)
        assert [outcome.reason for outcome in plan.outcomes] == ["it is read-only for this user"]
        assert plan.changes == ()


def test_progress_reaches_the_total(tmp_path: Path) -> None:
    """R6: it is reported on the caller's thread."""
    for number in range(5):
        ini(tmp_path, f"{number}.ini")
    seen: list[tuple[int, int]] = []
    plan = plan_redirect(tmp_path, to=NEW, on_progress=lambda done, of: seen.append((done, of)))
    assert seen[-1][0] == seen[-1][1] >= 5
    seen.clear()
    plan.apply(on_progress=lambda done, of: seen.append((done, of)))
    assert seen == [(number, 5) for number in range(1, 6)]


# ----------------------------------------------------------------------------------------- the diff


def test_the_diff_shows_what_would_change_and_nothing_is_written(tmp_path: Path) -> None:
    """R3: a unified diff, as patch reads it."""
    lines = [f"key{number}=1" for number in range(9)]
    path = ini(tmp_path, text="\n".join(["[A]", *lines, f"SERVERNAME={OLD}", "last=1"]))
    assert (
        plan_redirect(path, to=NEW).diff()
        == f"--- {path}\n+++ {path}\n@@ -8,5 +8,5 @@\n key6=1\n key7=1\n"
        f" key8=1\n-SERVERNAME={OLD}\n+SERVERNAME={NEW}\n last=1\n"
    )
    assert NEW not in path.read_text()


def test_the_diff_of_two_places_and_of_an_addition(tmp_path: Path) -> None:
    """R3."""
    far = ini(tmp_path, text="[A]\nSERVERNAME=a\n" + "k=1\n" * 9 + "[B]\nSERVERNAME=a\n")
    near = ini(tmp_path, "near.ini", text="[A]\nSERVERNAME=a\n[B]\nSERVERNAME=a\n")
    bare = ini(tmp_path, "bare.ini", text="[A]\nk=1\n")
    assert plan_redirect(far, to=NEW).diff().count("@@ -") == 2
    assert plan_redirect(near, to=NEW).diff().count("@@ -1,4 +1,4 @@") == 1
    assert plan_redirect(bare, to="@n", add="A").diff().splitlines()[2:] == [
        "@@ -1,2 +1,3 @@",
        " [A]",
        "+SERVERNAME=@n",
        " k=1",
    ]
    assert plan_redirect(tmp_path / "no.ini", to="@n", add="A").diff().splitlines()[2:] == [
        "@@ -0,0 +1,2 @@",
        "+[A]",
        "+SERVERNAME=@n",
    ]


LINE_END = re.compile(r"\r\n|\r|\n")
LINE = "a key=of a line that is long enough for some of them to lie near, and others not"


@pytest.mark.long
@pytest.mark.parametrize("encoding", ["ascii", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line", ["", "k=1", LINE, LINE * 3, LINE * 20])
def test_the_diff_equals_that_of_the_standard_library(
    tmp_path: Path, encoding: str, line: str
) -> None:
    """R3: although only lines near the change are compared."""
    path = tmp_path / "x.ini"
    for end, before, after in product(
        ["\n", "\r\n", "\r", "\n\r", "\r\r\n"], [0, 3, 40], [0, 2, 40]
    ):
        text = end.join(["[A]", *[line] * before, f"SERVERNAME={OLD}", *[line] * after, "last=1"])
        path.write_bytes(text.encode(encoding))
        old, new = (LINE_END.sub("\n", some).split("\n") for some in (text, text.replace(OLD, NEW)))
        wanted = unified_diff(old, new, str(path), str(path), lineterm="")
        assert [
            shown if len(shown) <= 501 else f"{shown[:501]}..." for shown in wanted
        ] == plan_redirect(path, to=NEW).diff().splitlines()


@pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="Linux only: chown, as root"
)
def test_planning_warns_of_an_owner_that_cannot_be_kept() -> None:
    """R3, R4: any user may write these files, but only some may give them to their owner."""
    with unprivileged_directory() as folder:
        for name, user, group in (
            ("own.ini", NOBODY, 0),
            ("other.ini", 0, 0),
            ("group.ini", NOBODY, 4711),
            ("shared/group.ini", NOBODY, 4711),
        ):
            path = ini(folder, name)
            path.chmod(0o666)
            change_owner(path, user, group)
        change_owner(folder / "shared", NOBODY, 4711)
        (folder / "shared").chmod(0o2777)
        with as_nobody():
            plan = plan_redirect(folder, to=NEW)
            doubted = {
                Path(outcome.path).relative_to(folder).as_posix(): outcome.warnings[0].message
                for outcome in plan.foreseen()
                if outcome.warnings
            }
            assert list(doubted) == ["group.ini", "other.ini"]
            assert "probably cannot preserve its owner and group (0:0)" in doubted["other.ini"]
            report = plan.apply(journal=folder / "journal")
            undoing = plan_undo(folder / "journal")
        failed = report.of(Status.FAILED)
        assert [(Path(outcome.path).name, outcome.reason) for outcome in failed] == [
            ("group.ini", "its group (4711) cannot be preserved, and changing it is not allowed"),
            ("other.ini", "this user cannot preserve its owner and group (0:0)"),
        ]
        assert not any(outcome.warnings for outcome in report.of(Status.CHANGED))
        assert not any(outcome.warnings for outcome in undoing.foreseen())


@pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="Linux only: chown, as root"
)
def test_a_file_whose_group_cannot_be_kept_is_changed_if_that_is_allowed() -> None:
    """R1, R4: with a warning; the owner is always kept."""
    with unprivileged_directory() as folder:
        for name, user in (("own.ini", NOBODY), ("other.ini", 0)):
            ini(folder, name).chmod(0o666)
            change_owner(folder / name, user, 4711)
        with as_nobody():
            plan = plan_redirect(folder, to=NEW, allow_group_change=True)
            assert [bool(outcome.warnings) for outcome in plan.foreseen()] == [True, False]
            other, own = plan.apply(journal=folder / "journal").outcomes
        assert other.status == Status.FAILED
        assert own.status == Status.CHANGED
        assert own.warnings[0].message == f"Its group is now {own_group(folder)}, not 4711."
        assert (folder / "own.ini").stat().st_uid == NOBODY


def own_group(folder: Path) -> int:
    """Return the group of a new file of the user who ran the redirect."""
    return (folder / "journal").stat().st_gid


@posix
def test_hard_links_are_reported(tmp_path: Path) -> None:
    """R4: only one name gets the new content."""
    path = ini(tmp_path)
    (tmp_path / "other.txt").hardlink_to(path)
    plan = plan_redirect(path, to=NEW)
    message = "The file has another hard link, which will keep the old content."
    assert [warning.message for warning in plan.foreseen()[0].warnings] == [message]
    assert [warning.message for warning in only(plan.apply()).warnings] == [message]
    assert (tmp_path / "other.txt").read_bytes() == TEXT.encode()


def test_the_time_of_a_file_is_kept_on_request(tmp_path: Path) -> None:
    """R4: also when it is undone."""
    path = ini(tmp_path)
    os.utime(path, ns=(10**18, 10**18))
    report = redirected(path, preserve_mtime=True)
    assert path.stat().st_mtime_ns == 10**18
    assert NEW in path.read_text()
    plan_undo(report.journal or "", preserve_mtime=True).apply()
    assert path.stat().st_mtime_ns == 10**18
    assert path.read_bytes() == TEXT.encode()
    redirected(path)
    assert path.stat().st_mtime_ns != 10**18


def test_the_diff_escapes_control_characters(tmp_path: Path) -> None:
    """N6: they could move the cursor of a terminal."""
    path = ini(tmp_path, text="[A]\n;\x1b[2J\nSERVERNAME=27000@a\x07\n")
    assert all(char.isprintable() or char == "\n" for char in plan_redirect(path, to=NEW).diff())


# --------------------------------------------------------------------------------- journal and undo


def test_the_journal_is_complete_before_the_first_file_is_touched(
    tmp_path: Path, state: Path
) -> None:
    """R5: it has the old bytes of every file."""
    for number in range(3):
        ini(tmp_path, f"{number}.ini")
    plan = plan_redirect(tmp_path, to=NEW)
    seen: list[list[str]] = []

    def first(done: int, of: int) -> None:
        del of
        if done == 1:
            (journal,) = state.rglob("*.jsonl")
            seen.append(
                [json.loads(line).get("target", "") for line in journal.read_text().splitlines()]
            )

    report = plan.apply(jobs=1, on_progress=first)
    assert [name for name in seen[0] if name] == [
        str(tmp_path / f"{number}.ini") for number in range(3)
    ]
    assert report.journal is not None
    assert report.journal.startswith(str(state))
    if os.name == "posix":
        assert Path(report.journal).stat().st_mode & 0o077 == 0


def test_the_journal_is_flushed_before_the_first_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R5: a power cut after the first rename must not lose it."""
    ini(tmp_path)
    flush, flushed = os.fsync, list[int]()

    def noted_flush(descriptor: int) -> None:
        flushed.append(os.fstat(descriptor).st_ino)
        flush(descriptor)

    plan = plan_redirect(tmp_path, to=NEW)
    monkeypatch.setattr(os, "fsync", noted_flush)
    plan.apply(journal=tmp_path / "journal")
    assert flushed == [(tmp_path / "journal").stat().st_ino, (tmp_path / "x.ini").stat().st_ino]


def test_undo_restores_unchanged_files_and_reports_the_others(tmp_path: Path) -> None:
    """R5."""
    same, edited, gone = (ini(tmp_path, name) for name in ("a.ini", "b.ini", "c.ini"))
    report = redirected(same, edited, gone)
    edited.write_bytes(edited.read_bytes() + b"\r\n; mine")
    gone.unlink()
    undone = undo_redirect(report.journal or "")
    assert [(outcome.status, outcome.why) for outcome in undone.outcomes] == [
        (Status.CHANGED, None),
        (Status.SKIPPED, Why.CHANGED_SINCE),
        (Status.FAILED, Why.SYSTEM),
    ]
    assert same.read_bytes() == TEXT.encode()
    assert edited.read_bytes().endswith(b"; mine")
    again = undo_redirect(report.journal or "")
    assert [outcome.status for outcome in again.outcomes] == [
        Status.RIGHT,
        Status.SKIPPED,
        Status.FAILED,
    ]


def test_undo_can_be_planned(tmp_path: Path) -> None:
    """R3, R5."""
    path = ini(tmp_path)
    journal = redirected(path).journal or ""
    plan = plan_undo(journal)
    assert f"-SERVERNAME = {NEW} \n+SERVERNAME = {OLD} \n" in plan.diff()
    assert NEW.encode() in path.read_bytes()


def test_undo_restores_a_killed_run(tmp_path: Path) -> None:
    """R5: some files written, some not, a scratch file, and no outcomes in the journal."""
    for number in range(4):
        ini(tmp_path, f"{number}.ini")
    report = redirected(tmp_path)
    journal = Path(report.journal or "")
    whole = journal.read_bytes().splitlines(keepends=True)
    journal.write_bytes(b"".join(whole[:5]) + b'{"n": 0, "beca')
    run = json.loads(whole[0])["run"]
    (tmp_path / "2.ini").write_bytes(TEXT.encode())
    scratch = []

    def spy(done: int, of: int) -> None:
        del done, of

    plan = plan_undo(journal)
    for change in plan.changes:
        scratch.append(tmp_path / get_temp_file_name(change, run))
        scratch[-1].write_bytes(b"half")
    undone = plan.apply(on_progress=spy)
    assert [outcome.status for outcome in undone.outcomes] == [
        Status.CHANGED,
        Status.CHANGED,
        Status.RIGHT,
        Status.CHANGED,
    ]
    assert {path.read_bytes() for path in tmp_path.glob("*.ini")} == {TEXT.encode()}
    assert not any(path.exists() for path in scratch)
    assert {outcome.status for outcome in undo_redirect(journal).outcomes} == {Status.RIGHT}


@pytest.mark.parametrize("last", [b"", b"{", b'{"n": 3, "became": "untouched"}'])
def test_cleaning_up_after_a_killed_run_keeps_its_journal_readable(
    tmp_path: Path, last: bytes
) -> None:
    """R5: the run was killed while it wrote a line; what is added must not follow half a line."""
    for number in range(4):
        ini(tmp_path, f"{number}.ini")
    journal = Path(redirected(tmp_path).journal or "")
    whole = journal.read_bytes().splitlines(keepends=True)
    journal.write_bytes(b"".join(whole[:7]) + last)
    (tmp_path / "0.ini").write_bytes(TEXT.encode())
    (run,) = clean_up_killed_runs()
    assert run.written == 3 + (b'"n": 0' in b"".join(whole[5:7]))
    assert run.files == 4
    assert run.state == "interrupted"
    assert clean_up_killed_runs() == ()
    assert undo_redirect(journal).is_complete
    assert {path.read_bytes() for path in tmp_path.glob("*.ini")} == {TEXT.encode()}


@pytest.mark.parametrize("done", [0, 1, 7])
def test_an_interrupted_run_reports_what_it_has_done(tmp_path: Path, done: int) -> None:
    """R5, R6: the counts, the journal, and no scratch file."""
    for number in range(20):
        ini(tmp_path, f"{number}.ini")
    plan = plan_redirect(tmp_path, to=NEW)

    def interrupt(number: int, of: int) -> None:
        del of
        if number > done:
            raise KeyboardInterrupt

    with pytest.raises(RedirectInterrupted) as caught:
        plan.apply(jobs=2, on_progress=interrupt)
    report = caught.value.report
    written = [path for path in tmp_path.glob("*.ini") if path.read_bytes() != TEXT.encode()]
    assert len(report.of(Status.CHANGED)) == len(written) > done
    assert {outcome.why for outcome in report.of(Status.FAILED)} <= {Why.INTERRUPTED}
    assert len(report.outcomes) == 20
    assert not list(tmp_path.glob(".palclient-*"))
    assert [(run.state, run.written) for run in list_runs()] == [
        ("complete" if len(written) == 20 else "incomplete", len(written))
    ]
    assert clean_up_killed_runs() == ()
    undone = undo_redirect(report.journal or "")
    assert [outcome.status for outcome in undone.outcomes] == [Status.CHANGED] * len(written)


def test_a_run_that_is_interrupted_before_its_first_file_leaves_no_journal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """R5: half a journal would look like that of a killed run."""
    path = ini(tmp_path)

    def interrupt(_: int) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(os, "fsync", interrupt)
    assert cli.main(["redirect", "--to", NEW, str(path)]) == ExitCode.INTERRUPTED
    assert "No INI file was changed." in capsys.readouterr().err
    assert list_runs() == ()
    assert path.read_bytes() == TEXT.encode()


@pytest.mark.parametrize("kept", [0, 1, 3, 5, 6, 8])
def test_a_later_run_continues_the_journal_of_a_killed_one(tmp_path: Path, kept: int) -> None:
    """Killed at any line, half of which may be written; one undo restores everything."""
    journal = tmp_path / "journal"
    for number in range(4):
        ini(tmp_path, f"{number}.ini", f"{TEXT}{number}")
    plan_redirect(tmp_path, to=NEW).apply(journal=journal)
    lines = journal.read_bytes().splitlines(keepends=True)
    journal.write_bytes(b"".join(lines[:kept]) + lines[kept][:20])
    for number in range(4):
        # No file is changed before all changes are in the journal.
        if kept < 5 or number % 2:
            ini(tmp_path, f"{number}.ini", f"{TEXT}{number}")
    report = plan_redirect(tmp_path, to=NEW).apply(journal=journal)
    assert report.is_complete
    assert all(NEW.encode() in path.read_bytes() for path in tmp_path.glob("*.ini"))
    register_run(str(journal), "ab")
    register_run(str(journal), "cd")
    clean_up_killed_runs()
    assert [(run.written, run.files, run.state) for run in list_runs()] == [(4, 4, "complete")]
    assert len(undo_redirect(journal).of(Status.CHANGED)) == 4
    assert [path.read_text()[-2:] for path in sorted(tmp_path.glob("*.ini"))] == [
        f"1{number}" for number in range(4)
    ]


def killed_run(folder: Path, journal: Path, written: int) -> None:
    """Leave what a run leaves that is killed after so many files: also a scratch file."""
    changes = plan_redirect(folder, to=NEW).changes
    UndoJournal.create(str(journal), "ab", changes).close()
    journal.write_bytes(b"".join(journal.read_bytes().splitlines(keepends=True)[:-1]))
    register_run(str(journal), "ab")
    for change in changes[:written]:
        apply_change(change, "ab", lambda: True)
    (folder / get_temp_file_name(changes[written], "ab")).touch()


def test_each_kill_of_a_run_is_noticed(tmp_path: Path) -> None:
    """R5: what the journal says about the end of one run does not hold for the next."""
    for number in range(4):
        ini(tmp_path, f"{number}.ini")
    for kills in (1, 2, 3):
        killed_run(tmp_path, tmp_path / "journal", written=1)
        assert [(run.written, run.files) for run in clean_up_killed_runs()] == [(kills, 4)]
        assert not list(tmp_path.glob(".palclient-*"))


@pytest.mark.parametrize("written", [0, 1])
def test_undo_restores_a_file_that_was_saved_between_two_runs(tmp_path: Path, written: int) -> None:
    """R5: an application saves its settings, with the old SERVERNAME."""
    path, journal = ini(tmp_path, "a.ini"), tmp_path / "journal"
    ini(tmp_path, "b.ini")
    killed_run(tmp_path, journal, written)
    saved = ini(tmp_path, "a.ini", f"{TEXT}\r\nwidth=800").read_bytes()
    clean_up_killed_runs()
    plan_redirect(tmp_path, to=NEW).apply(journal=journal)
    assert len(undo_redirect(journal).of(Status.CHANGED)) == 2
    assert path.read_bytes() == saved
    assert len(undo_redirect(journal).of(Status.RIGHT)) == 2


def test_a_run_does_not_keep_the_changes_of_earlier_runs_in_memory(tmp_path, monkeypatch) -> None:
    """Its own plan for 100,000 files takes most of the 150 MB."""
    # pathlib interns each name, and now and then Python allocates that table of 2 MB anew.
    monkeypatch.setattr("sys.intern", str)
    changes, journal = plan_redirect(ini(tmp_path), to=NEW).changes, str(tmp_path / "journal")
    UndoJournal.create(journal, "ab", changes * 2000).close()
    tracemalloc.start()
    try:
        UndoJournal.create(journal, "cd", changes).close()
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes / 2000 < 400


def test_a_plan_without_a_diff_changes_the_same(tmp_path: Path) -> None:
    """The diffs of 100,000 files take a quarter of the memory."""
    path = ini(tmp_path)
    plan = plan_redirect([path, tmp_path / "new.ini"], to=NEW, add="License", with_diff=False)
    assert not plan.diff()
    assert len(plan.apply().of(Status.CHANGED)) == 2
    assert path.read_bytes() == TEXT.replace(OLD, NEW).encode()


def test_undo_goes_back_to_the_first_of_several_runs_with_one_journal(tmp_path: Path) -> None:
    """Also with other servers each time, and for a file that the first run created."""
    path, added, journal = ini(tmp_path), tmp_path / "added.ini", tmp_path / "journal"
    plan_redirect([path, added], to="27000@typo", add="License").apply(journal=journal)
    for to in (NEW, "27000@single"):
        plan_redirect([path, added], to=to).apply(journal=journal)
    assert path.read_bytes() == TEXT.replace(OLD, "27000@single").encode()
    plan = plan_undo(journal)
    assert f"-SERVERNAME = 27000@single \n+SERVERNAME = {OLD} \n" in plan.diff()
    assert [outcome.status for outcome in plan.apply().outcomes] == [Status.CHANGED] * 2
    assert path.read_bytes() == TEXT.encode()
    assert added.exists() is False
    assert {outcome.status for outcome in undo_redirect(journal).outcomes} == {Status.RIGHT}


def test_a_killed_run_that_continued_a_journal_is_cleaned_up(tmp_path: Path) -> None:
    """R5: the line about the end of the first run says nothing about the second."""
    journal = Path(redirected(ini(tmp_path, "first.ini")).journal or "")
    (change,) = plan_redirect(ini(tmp_path), to=NEW).changes
    second = UndoJournal.create(str(journal), "ab", [change])
    when_killed = journal.read_bytes()
    second.close()
    journal.write_bytes(when_killed)
    scratch = ini(tmp_path, get_temp_file_name(change, second.run), "half")
    assert [(run.written, run.files) for run in clean_up_killed_runs()] == [(1, 2)]
    assert not scratch.exists()


def test_a_journal_on_a_windows_share_without_locks_is_written_from_its_start(
    tmp_path: Path,
) -> None:
    """R5: the byte to lock is a terabyte behind the end."""
    msvcrt = Mock(locking=Mock(side_effect=OSError("no locks")))
    with (tmp_path / "journal").open("w+b") as file, pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "msvcrt", msvcrt)
        patch.setattr(sys, "platform", "win32")
        assert try_lock(file) is None
        assert file.tell() == 0


def test_two_runs_cannot_use_one_journal_at_the_same_time(tmp_path: Path) -> None:
    path, name = ini(tmp_path), str(tmp_path / "journal")
    plan = plan_redirect(path, to=NEW)
    first = UndoJournal.create(name, "ab", plan.changes)
    before = Path(name).read_bytes()
    with pytest.raises(ConfigError, match="still in progress"):
        plan.apply(journal=name)
    assert path.read_bytes() == TEXT.encode()
    assert Path(name).read_bytes() == before
    first.close()


def test_a_journal_that_was_undone_is_not_continued(tmp_path: Path) -> None:
    """Undoing it again would not know what to restore."""
    path, journal = ini(tmp_path), tmp_path / "journal"
    plan_redirect(path, to=NEW).apply(journal=journal)
    undo_redirect(journal)
    before = journal.read_bytes()
    with pytest.raises(ConfigError, match=r"was undone\. No INI file was changed"):
        plan_redirect(path, to=NEW).apply(journal=journal)
    assert path.read_bytes() == TEXT.encode()
    assert journal.read_bytes() == before


@posix
def test_a_full_disk_leaves_the_journal_of_earlier_runs_as_it_was(tmp_path: Path) -> None:
    """What they changed can still be undone."""
    journal = tmp_path / "journal"
    plan_redirect(ini(tmp_path, "first.ini"), to=NEW).apply(journal=journal)
    before = journal.read_bytes()
    for number in range(30):
        ini(tmp_path, f"{number}.ini")
    plan = plan_redirect(tmp_path, to=NEW)
    with file_size_limit(4096), pytest.raises(ConfigError, match="No INI file was changed"):
        plan.apply(journal=journal)
    assert journal.read_bytes() == before


def test_undo_restores_a_file_whose_outcome_the_journal_lacks(tmp_path: Path) -> None:
    """R5: the disk was full for a moment."""
    ini(tmp_path)
    journal = Path(redirected(tmp_path).journal or "")
    lines = journal.read_bytes().splitlines(keepends=True)
    journal.write_bytes(b"".join(line for line in lines if b"became" not in line))
    assert only(undo_redirect(journal)).status is Status.CHANGED


def test_what_an_interrupted_undo_leaves_is_removed_by_the_next_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R5: also if the user had restored another file before, so that it was not undone."""
    for number in range(2):
        ini(tmp_path, f"{number}.ini")
    journal = redirected(tmp_path).journal or ""
    ini(tmp_path, "0.ini")

    def hang(change: FileChange, run: str, *_: object) -> FileOutcome:
        (tmp_path / get_temp_file_name(change, run)).write_bytes(b"half")
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr("palclient.redirect.plan.apply_change", hang)
        with pytest.raises(RedirectInterrupted):
            undo_redirect(journal)
    assert len(list(tmp_path.glob(".palclient-*"))) == 1
    assert clean_up_killed_runs() == ()
    assert not list(tmp_path.glob(".palclient-*"))
    assert [(run.state, run.written, run.files) for run in list_runs()] == [("partly undone", 0, 1)]


def test_past_runs_are_listed_with_their_state(tmp_path: Path) -> None:
    """R5: also those with a journal elsewhere; undone ones say so."""
    path = ini(tmp_path)
    first = redirected(path).journal or ""
    (run,) = list_runs()
    assert run.journal == first
    assert run.state == "complete"
    assert run.written == 1
    assert run.files == 1
    undo_redirect(first)
    assert [run.state for run in list_runs()] == ["undone"]
    plan = plan_redirect(path, to=NEW)
    register_run(str(tmp_path / "elsewhere"), plan.run)
    assert len(list_runs()) == 1
    plan.apply(journal=tmp_path / "elsewhere")
    assert str(tmp_path / "elsewhere") in [run.journal for run in list_runs()]
    path.write_text("[mine]")
    undo_redirect(tmp_path / "elsewhere")
    assert sorted(run.state for run in list_runs()) == ["complete", "undone"]
    undo_redirect(first)
    assert [(run.written, run.files) for run in list_runs()] == [(1, 1), (1, 1)]


@posix
def test_a_folder_of_journals_that_belongs_to_somebody_else_stops_no_run(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """R5: ``sudo`` with the user's HOME leaves such a folder."""
    with unprivileged_directory() as folder:
        for name in ("XDG_STATE_HOME", "HOME"):
            monkeypatch.setenv(name, str(folder))
        private = get_journal_directory()
        private.mkdir(parents=True)
        private.chmod(0)
        with as_nobody():
            assert clean_up_killed_runs() == ()
            assert cli.main(["redirect", "--journals"]) == ExitCode.USAGE
        private.chmod(0o700)
    assert f"{private}: cannot list the journals" in capsys.readouterr().err


def test_a_machine_that_is_off_is_cleaned_up_later_but_not_forever(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R5, R8: each try costs seconds."""
    ini(tmp_path)
    journal = Path(redirected(tmp_path).journal or "")
    journal.write_bytes(b"".join(journal.read_bytes().splitlines(keepends=True)[:2]))
    silent, tries = FileOutcome(path="x", status=Status.FAILED, why=Why.SILENT), list[int]()

    def no_answer(changes: Sequence[FileChange], *_: object) -> Iterator[tuple[int, FileOutcome]]:
        tries.append(len(changes))
        return ((number, silent) for number in range(len(changes)))

    monkeypatch.setattr(run_history, "run_changes", no_answer)
    assert [len(clean_up_killed_runs()) for _ in range(4)] == [1, 0, 0, 0]
    assert tries == [1, 1]


def test_a_run_that_has_not_ended_is_left_alone(tmp_path: Path) -> None:
    """R5: its scratch files are in use, and undoing it would race with it."""
    ini(tmp_path)
    (change,) = plan_redirect(tmp_path, to=NEW).changes
    path = new_journal_path("ab")  # named after the current second
    with closing(UndoJournal.create(path, "ab", [change])):
        scratch = tmp_path / get_temp_file_name(change, "ab")
        scratch.write_bytes(b"half")
        assert clean_up_killed_runs() == ()
        with pytest.raises(ConfigError, match="still in progress"):
            undo_redirect(path)
        assert scratch.exists()


@pytest.mark.parametrize("splice", [[0, "", "AAAA"], [9, "MQ==", "Mg=="], [10_000, "MQ==", "Mg=="]])
def test_a_forged_journal_restores_nothing(tmp_path: Path, splice: list[object]) -> None:
    """R5: the result must have the digest of the old file."""
    path = ini(tmp_path)
    journal = Path(redirected(path).journal or "")
    lines = [json.loads(line) for line in journal.read_text().splitlines()]
    lines[1]["splices"] = [splice]
    journal.write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    assert only(undo_redirect(journal)).why is Why.CHANGED_SINCE
    assert path.read_bytes() == TEXT.replace(OLD, NEW).encode()


def test_nothing_is_changed_if_the_journal_cannot_be_written(tmp_path: Path) -> None:
    """R5: every change can be undone."""
    path = ini(tmp_path)
    taken = ini(tmp_path, "taken", "mine")
    for journal in (taken, path / "no" / "journal"):
        with pytest.raises(ConfigError, match="No INI file was changed"):
            plan_redirect(path, to=NEW).apply(journal=journal)
    assert path.read_bytes() == TEXT.encode()
    assert taken.read_text() == "mine"


@posix
def test_nothing_is_changed_if_the_disk_is_full(tmp_path: Path) -> None:
    """R5."""
    for number in range(30):
        ini(tmp_path, f"{number}.ini")
    plan = plan_redirect(tmp_path, to=NEW)
    with file_size_limit(4096), pytest.raises(ConfigError, match="No INI file was changed"):
        plan.apply(journal=tmp_path / "journal")
    assert not (tmp_path / "journal").exists()
    assert {path.read_bytes() for path in tmp_path.glob("*.ini")} == {TEXT.encode()}


HEADER = b'{"palclient_redirect": 1, "run": "ab"}\n'


def journal_line(**changed: object) -> bytes:
    """Return the line of a change, with some members changed."""
    line = {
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
    return json.dumps(line | changed).encode() + b"\n"


def test_the_journal_line_of_these_tests_is_valid(tmp_path: Path) -> None:
    """Otherwise the next test would prove nothing."""
    content = read_journal(str(ini(tmp_path, "journal", HEADER + journal_line())))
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
        HEADER + b'{"n": 0}\n',
        HEADER + b'{"n": 0, "became": "what"}\n',
        HEADER + b'{"n": [], "became": "written"}\n',
        HEADER + journal_line(old_sha256=None, new_sha256=None),
        HEADER + journal_line(splices=[[-1, "", ""]]),
        HEADER + journal_line(splices=[[0, "!", ""]]),
        b"[" * 100_000 + b"\n",
        b"\xff\n",
    ],
)
def test_other_files_are_refused_as_journals(tmp_path: Path, content: bytes) -> None:
    """R5: with the line, before any file is changed."""
    with pytest.raises(ConfigError, match="this is not a journal") as caught:
        undo_redirect(ini(tmp_path, "journal", content))
    assert caught.value.line is not None
    with pytest.raises(ConfigError, match="cannot read the journal"):
        undo_redirect(tmp_path / "missing")


# ---------------------------------------------------------------------------------- silent machines


@pytest.mark.parametrize(
    "path, place",
    [
        (r"\\PC7\c$\x.ini", "pc7"),
        ("//pc7/share/a/x.ini", "pc7"),
        ("/mnt/pc7/x.ini", "/mnt/pc7"),
        ("x.ini", ""),
    ],
)
def test_files_are_grouped_by_host_or_folder(path: str, place: str) -> None:
    """R8."""
    assert get_host_or_directory(path) == place

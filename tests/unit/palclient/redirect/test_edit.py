"""Replacing or adding the SERVERNAME of one INI file."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from palclient.redirect.discovery import DiscoveredPath
from palclient.redirect.plan import undo_redirect
from palclient.redirect.results import Status, Why
from tests.support.redirect_api import (
    NEW_TRIAD,
    OLD_TRIAD,
    apply_redirect,
    plan_change,
    single_outcome,
    write_ini,
)
from tests.support.systems import needs_posix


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
    # The repeated key in the first section must stay unchanged. %s is the second section's value.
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


@pytest.mark.parametrize(
    "text, line", [("", 2), ("[License]", 2), ("[A]\n[License]\nk=1\n", 3), ("[A]\r\nk=1", 4)]
)
def test_add_reports_line_of_inserted_servername(tmp_path, text, line):
    assert plan_change(write_ini(tmp_path, text=text), add="License").line == line


@pytest.mark.parametrize(
    "text, insertion",
    [
        ("; comment\r\n", b"[B]\r\nSERVERNAME=@n\r\n"),
        ("; comment\n", b"[B]\nSERVERNAME=@n\n"),
        ("; comment\r\n[A]\n", b"[B]\nSERVERNAME=@n\n"),
        ("[B]\r", b"SERVERNAME=@n\r"),
        (b"\xef\xbb\xbf\n[B]\n", b"SERVERNAME=@n\n"),
    ],
)
def test_add_uses_line_ending_of_section_header_or_else_of_file(tmp_path, text, insertion):
    (splice,) = plan_change(write_ini(tmp_path, text=text), to="@n", add="B").splices
    assert splice.new == insertion


@pytest.mark.parametrize(
    "path_type, status", [(str, Status.CHANGED), (DiscoveredPath, Status.SKIPPED)]
)
def test_add_creates_third_party_file_only_if_user_named_it(tmp_path, path_type, status):
    """A missing odbc.ini is created if passed as an argument, but not if a search had found it."""
    report = apply_redirect(path_type(tmp_path / "odbc.ini"), add="License")
    assert single_outcome(report).status is status


@pytest.mark.parametrize("value, column", [("1@ab ;old", 17), ("1@abcde;old one", 19)])
def test_inline_comment_warning_points_at_semicolon(tmp_path, value, column):
    (warning,) = plan_change(write_ini(tmp_path, text=f"[A]\nSERVERNAME={value}")).warnings
    assert warning.line == 2
    assert warning.column == column


def test_list_that_starts_with_bare_host_gets_no_comment_warning(tmp_path):
    assert plan_change(write_ini(tmp_path, text="[A]\nSERVERNAME=a; 1@b")).warnings == ()


def test_section_header_directly_after_utf8_bom_gets_warning(tmp_path):
    """Windows does not recognize such a header."""
    assert plan_change(write_ini(tmp_path, text="\ufeff[A]\nSERVERNAME=1@a".encode())).warnings


@needs_posix("symbolic links")
@pytest.mark.parametrize("link_name", ["a.ini", "z.ini"])
def test_change_through_symlink_targets_real_file(tmp_path, link_name):
    real_file = write_ini(tmp_path, "real.ini")
    (tmp_path / link_name).symlink_to(real_file)
    assert plan_change(tmp_path / link_name).target == str(real_file)

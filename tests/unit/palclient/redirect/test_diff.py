"""The unified diff of a planned redirect."""

from __future__ import annotations

import re
from difflib import unified_diff
from itertools import product
from pathlib import Path

import pytest

from palclient.formats.ini import read_ini
from palclient.redirect.diff import format_diff
from palclient.redirect.plan import plan_redirect
from palclient.redirect.results import Splice, apply_splices
from tests.support.redirect_api import NEW_TRIAD, OLD_TRIAD, write_ini

LINE_END = re.compile(r"\r\n|\r|\n")
LONG_LINE = "a key=of a line that is long enough for some of them to lie near, and others not"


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


def test_diff_escapes_control_characters(tmp_path: Path) -> None:
    """Control characters from an INI file are escaped, as they could move the cursor."""
    path = write_ini(tmp_path, text="[A]\n;\x1b[2J\nSERVERNAME=27000@a\x07\n")
    assert all(
        char.isprintable() or char == "\n" for char in plan_redirect(path, to=NEW_TRIAD).diff()
    )


@pytest.mark.parametrize("encoding", ["ascii", "utf-16-le"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r", "\n\n", "\r\r\n"])
@pytest.mark.parametrize("replacement", ["A", "z", "A\nB"])
def test_hunks_match_difflib_wherever_lines_are_replaced(encoding, newline, replacement):
    """The file has one letter per line, and one or two of the letters are replaced."""
    bom = "" if encoding == "ascii" else "\ufeff"
    old_text = newline + newline.join("abcdefghijklmnop")
    raw = (bom + old_text).encode(encoding)

    for letters in ("a", "c", "f", "g", "m", "p", "bd", "bo", "fi"):
        splices = [
            Splice(start=raw.index(old), old=old, new=replacement.encode(encoding))
            for old in (letter.encode(encoding) for letter in letters)
        ]
        diff = format_diff(read_ini(raw), apply_splices(raw, splices), splices)

        new_text = re.sub(f"[{letters}]", replacement, old_text)
        _, _, *expected = unified_diff(old_text.splitlines(), new_text.splitlines(), lineterm="")
        assert diff.splitlines() == expected, letters


def test_diff_is_empty_if_only_line_ending_changes():
    splice = Splice(start=3, old=b"\n", new=b"\r\n")
    assert not format_diff(read_ini(b"[A]\n"), b"[A]\r\n", [splice])

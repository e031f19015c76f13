"""Selecting files by their old SERVERNAME, with ``only_from``."""

from __future__ import annotations

from pathlib import Path

import pytest

from palclient.formats.servername import parse_servername
from palclient.redirect.request import ServerNameEditOptions
from palclient.redirect.results import Status, Why
from tests.support.redirect_api import NEW_TRIAD, OLD_TRIAD, apply_redirect, write_ini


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
    "old_values, value, expected",
    [
        ({"1@old", "1@new"}, "1@old", True),
        ({"1@old", "1@new"}, "1@new", True),
        ({"1@old", "1@new"}, "1@other", False),
        ({"1@old"}, "1@old", True),
        ({"1@new"}, "1@new", False),
    ],
)
def test_value_is_selected_only_if_from_option_was_given(old_values, value, expected):
    """Without ``--from``, ``old_values`` has only the new value, which selects nothing."""
    options = ServerNameEditOptions(to=parse_servername("1@new"), old_values=frozenset(old_values))
    assert options.selects_value(value) is expected

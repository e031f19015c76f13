"""Describing changes to the fields of license lines."""

from dataclasses import dataclass

import pytest

from palclient import FeatureLine, LicenseFile, read_license_file
from palserver.config.changes.license_diff import (
    MAX_COMPARED_LINES,
    describe_line_changes,
    group_line_fields,
)


def test_license_diff_includes_fields_added_to_feature_line():
    """A field that a future release adds must be compared without changes to the diff code."""

    @dataclass(frozen=True, kw_only=True)
    class ExtendedFeatureLine(FeatureLine):
        region: str

    fields = {"kind": "FEATURE", "name": "F", "vendor": "v", "version": "1", "expiry": None}
    old, new = (
        group_line_fields(
            LicenseFile(features=(ExtendedFeatureLine(**fields, count=1, region=region),))
        )
        for region in ("EU", "US")
    )
    assert list(describe_line_changes("F", old, new, ())) == [
        "F: the new line has region US, not EU."
    ]


def describe(old, new, already_reported=()):
    """Compare two lists of INCREMENT lines, each given by its keywords."""

    def parse(keywords):
        text = "".join(f"INCREMENT F v 1.0 permanent 1 {words}\n" for words in keywords)
        return group_line_fields(read_license_file(f"VENDOR v\n{text}".encode()))

    return list(describe_line_changes("F", parse(old), parse(new), already_reported))


@pytest.mark.parametrize(
    "old, new, ending",
    [
        (["SN=1"], ["SN=1", "SN=2"], "added line has SN=2, not 1."),
        (["SN=1", "SN=2 BORROW"], ["SN=1", "SN=3"], "new line is missing BORROW; has SN=3, not 2."),
        (["SN=1 BORROW", "SN=2"], ["SN=1 BORROW", "SN=2", "SN=3"], "line has SN=3, not 2."),
        (["BORROW"], ["BORROW=8"], "BORROW=8, not BORROW."),
        (["SN=1"], [f"SN={'0a1b' * 8}"], f"SN={'0a1b' * 8}, not 1."),
    ],
)
def test_new_line_is_compared_with_removed_or_most_similar_line(old, new, ending):
    (change,) = describe(old, new)
    assert change.endswith(ending)


@pytest.mark.parametrize(
    "old, new, message",
    [([], ["SN=1"], "a new "), (["SN=1"], [], "1 line "), (["SN=1", "SN=2"], [], "2 lines")],
)
def test_line_count_change_is_omitted_if_seats_were_already_reported(old, new, message):
    (change,) = describe(old, new)
    assert message in change
    assert describe(old, new, already_reported=["count"]) == []


def test_line_of_new_kind_is_compared_with_other_kinds():
    old = {"F": [{"kind": "FEATURE"}]}
    new = {"F": [{"kind": "INCREMENT"}]}
    (change,) = describe_line_changes("F", old, new, ())
    assert "INCREMENT" in change
    assert list(describe_line_changes("F", old, new, ["kind"])) == []


def test_lines_beyond_limit_are_only_counted():
    new = [f"SN={number}" for number in range(MAX_COMPARED_LINES + 2)]
    *changes, rest = describe([""], new)
    assert changes == describe([""], new[:-2])
    assert " 2 more" in rest

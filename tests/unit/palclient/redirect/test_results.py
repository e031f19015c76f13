"""Planned changes and their outcomes."""

import pytest

from palclient.redirect.results import (
    FileChange,
    FileOutcome,
    Splice,
    Status,
    apply_splices,
    sha256,
    with_warnings,
)


def make_change(*, splices=(), new_content=b""):
    """Return a change whose byte edits are expected to produce ``new_content``."""
    return FileChange(
        path="x.ini",
        target="x.ini",
        line=1,
        old="",
        new="",
        splices=splices,
        old_sha256=None,
        new_sha256=sha256(new_content),
    )


def test_reversed_change_reverts_several_edits_of_different_lengths():
    splices = (
        Splice(start=0, old=b"a", new=b"AAAA"),
        Splice(start=3, old=b"bbb", new=b"B"),
        Splice(start=7, old=b"c", new=b""),
    )
    assert apply_splices(b"a--bbb-c-", splices) == b"AAAA--B--"
    assert make_change(splices=splices).reversed().applied_to(b"AAAA--B--") == b"a--bbb-c-"


@pytest.mark.parametrize("planned, actual", [(b"a", b"b"), (b"b", b"a")])
def test_change_is_not_applied_if_result_differs_from_plan(planned, actual):
    assert make_change(new_content=planned).applied_to(actual) is None


def test_change_has_one_hard_link_by_default():
    assert make_change().links == 1


@pytest.mark.parametrize("servername_line, warning_line", [(5, 5), (None, 1)])
def test_added_warning_points_at_servername_line_or_start_of_file(servername_line, warning_line):
    outcome = FileOutcome(path="x.ini", status=Status.CHANGED, line=servername_line)
    (warning,) = with_warnings(outcome, ["check it"]).warnings
    assert warning.line == warning_line
    assert warning.column == 1
    assert warning.message == "Check it."

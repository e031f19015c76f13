"""Assigning users to features in lmstat output that was filtered with grep or findstr."""

import re

import pytest

from palclient import read_lmstat

SERVER_LINE = "srv: license server UP (MASTER)\n\n"
SECTION = """\
Users of {0}:  (Total of 9 licenses issued;  Total of 3 licenses in use)

  "{0}" v2.0, vendor: acme, expiry: 1-jan-2031
  floating license

    {0}1 ws1 :0 (v2.0) (srv/27000 {1}1), start Mon 3/2 8:00, 2 licenses
    {0}2 ws2 :0 (v2.0) (srv/27000 {1}2), start Mon 3/2 8:30

"""
FULL_REPORT = "".join(SECTION.format(name, n) for n, name in enumerate(["mesh", "flow", "plot"], 1))


def grep(pattern, text=FULL_REPORT):
    """Return the lines of ``text`` that match a regular expression."""
    return "".join(row for row in text.splitlines(keepends=True) if re.search(pattern, row))


def parse_users_and_warnings(text):
    """Parse lmstat output into {user: feature} and {first word of a line: its warning}."""
    rows = (SERVER_LINE + text).splitlines()
    report = read_lmstat((SERVER_LINE + text).encode())
    feature_by_user = {
        seat.holder.user: pool.feature for pool in report.usage for seat in pool.holders
    }
    return feature_by_user, {
        rows[warning.line - 1].split()[0]: warning.message for warning in report.warnings
    }


@pytest.mark.parametrize(
    "text",
    [
        grep("Users of mesh|start"),
        grep("mesh|start"),
        grep("mesh|floating|start"),
        grep("Users of (mesh|plot)|start"),
        grep("Users of mesh|ws1"),
        grep("Users of mesh|mesh2|flow2"),
        grep('"mesh"|start'),
        grep("Users of mesh|floating|ws2"),
        grep('^(?!.*(Users of flow|"flow"))'),
        grep('^(?!.*(Users of flow|"flow"|floating))'),
        grep('^(?!.*(Users of flow|"flow"))', grep(r"\S")),
        grep("Users of mesh") + "--\n" + grep("flow2"),
        "Users of late:  (Error: 5 licenses, unsupported by licensed server)\n" + grep("start"),
        FULL_REPORT.replace(
            "Users of flow:  (Total of 9 licenses issued;", "  Nutzer von flow"
        ).replace('Total of 3 licenses in use)\n\n  "flow" v2.0, vendor:', "\n\n  flow von"),
    ],
    ids=range(14),
)
def test_filtered_report_assigns_each_user_correctly_or_warns(text):
    feature_by_user, warnings = parse_users_and_warnings(text)
    # Users are named after their feature: mesh1 uses mesh.
    assert all(user[:-1] == feature for user, feature in feature_by_user.items())
    listed_users = {row.split()[0] for row in grep("start", text).splitlines()}
    assert listed_users <= {*feature_by_user, *warnings}


@pytest.mark.parametrize(
    "text",
    [
        grep("Users of|start"),
        grep("^(?!.*vendor)"),
        grep(r"\S"),
        FULL_REPORT.replace("\n", "\r\r\n"),
    ],
    ids=range(4),
)
def test_filtered_report_with_matching_seat_counts_has_no_warnings(text):
    expected_users, _ = parse_users_and_warnings(FULL_REPORT)
    users, warnings = parse_users_and_warnings(text)
    assert users == expected_users
    assert warnings == {}


def test_missing_heading_drops_only_users_of_that_feature():
    # The report has two users each for mesh, flow and plot. Remove the headings of flow.
    feature_by_user, _ = parse_users_and_warnings(grep('^(?!.*(Users of flow|"flow"))'))
    assert list(feature_by_user) == ["mesh1", "mesh2", "plot1", "plot2"]


def test_report_filtered_to_one_user_is_parsed_with_warning():
    """The parser cannot tell whether grep also removed a heading above the user (flow2)."""
    feature_by_user, warnings = parse_users_and_warnings(grep("Users of|flow2"))
    assert feature_by_user == {"flow2": "flow"}
    assert "may belong to another feature" in warnings["flow2"]


@pytest.mark.parametrize("newline", ["\n", "\n\n"])
def test_unfiltered_report_keeps_users_that_exceed_seat_count(newline):
    """Users who share a seat may each have a line."""
    report = FULL_REPORT.replace("3 licenses in", "1 license in").replace("\n", newline)
    assert parse_users_and_warnings(report) == parse_users_and_warnings(FULL_REPORT)


def test_identical_user_lines_count_as_separate_seats():
    """One process may check out several seats, of the same feature or of different ones."""
    heading = grep("Users of mesh")  # reports 3 seats in use
    one_seat_line = grep("mesh2")
    assert parse_users_and_warnings(heading + one_seat_line * 3) == ({"mesh2": "mesh"}, {})

    # With mesh1's two seats, the lines exceed the heading's count, so no user is assigned.
    assert parse_users_and_warnings(heading + grep("mesh1") + one_seat_line * 2)[0] == {}

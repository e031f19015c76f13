"""Reporting usage by the GROUP and HOST_GROUP lines of the options file."""

import pytest

from palclient import read_options_file
from palclient.errors import ConfigError
from palserver.history.groups import (
    GROUPS_FILE,
    NO_GROUP,
    check_host_coverage,
    host_key,
    load_groups,
    save_groups,
    summarize_by_group,
)
from tests.support.usage_rows import make_usage

USER_GROUPS = read_options_file(b"GROUP design ann\nGROUP staff ann bob\n")


@pytest.mark.parametrize("new_options", [None, read_options_file(b"EXCLUDEALL USER eve")])
def test_saved_groups_are_available_until_options_define_none(tmp_path, new_options):
    save_groups(tmp_path, USER_GROUPS)
    assert load_groups(tmp_path).groups == USER_GROUPS.groups

    save_groups(tmp_path, new_options)
    with pytest.raises(ConfigError, match="HOST_GROUP"):
        load_groups(tmp_path)


@pytest.mark.parametrize("content", ["{", "{}", "[]", '{"options": 1}'])
def test_invalid_groups_file_is_reported_as_damaged(tmp_path, content):
    (tmp_path / GROUPS_FILE).write_text(content)
    with pytest.raises(ConfigError, match="is damaged"):
        load_groups(tmp_path)


def test_inaccessible_groups_file_fails_only_loading(tmp_path):
    (tmp_path / GROUPS_FILE).mkdir()
    save_groups(tmp_path, None)
    with pytest.raises(ConfigError, match=GROUPS_FILE) as raised:
        load_groups(tmp_path)
    assert "damaged" not in raised.value.message


def test_user_counts_toward_each_of_their_groups_with_heaviest_group_first():
    rows = [make_usage(user, hours=hours) for user, hours in [("ann", 1), ("bob", 2), ("eve", 2)]]
    totals = [make_usage(hours=2), make_usage(day=2, hours=3), make_usage(feature="G", hours=9)]
    table = summarize_by_group(USER_GROUPS, rows + totals, host_rows=[make_usage("10.0.0.1 pc")])
    assert [(row["group"], row["hours"], row["percent"]) for row in table] == [
        ("staff", 3, 60),
        (NO_GROUP, 2, 40),
        ("design", 1, 20),
    ]


@pytest.mark.parametrize(
    "found_full, is_old, expected",
    [(2, 0, [2, 5]), (2, 1, [2, 5]), (0, 0, [0, 3]), (0, 1, [None, 3])],
)
def test_group_has_found_full_unless_nothing_is_known(found_full, is_old, expected):
    rows = [
        make_usage("ann", found_full=found_full, is_old=is_old),
        make_usage("bob", found_full=3),
    ]
    table = summarize_by_group(USER_GROUPS, [*rows, make_usage(is_old=1)], host_rows=[])
    assert [row["found_full"] for row in table] == expected


def test_group_without_seat_time_sums_counters_and_has_zero_percent():
    row = make_usage("bob", checkouts=1, denials=2, no_seat=3, queued=4)
    (staff,) = summarize_by_group(USER_GROUPS, [row, row], host_rows=[])
    assert [staff[name] for name in ("checkouts", "denials", "no_seat", "queued")] == [2, 4, 6, 8]
    assert staff["percent"] == 0


@pytest.mark.parametrize(
    "address, host, group",
    [
        ("10.9.9.9", "pc1", "lab"),
        ("10.0.0.7", "pc2", "lab"),
        ("::ffff:10.0.0.7", "pc2", "lab"),
        ("10.9.9.9", "pc2", NO_GROUP),
        ("10.9.9.9", "10.0.0.7", NO_GROUP),  # The client chooses its host name.
        ("", "10.0.0.7", "lab"),
    ],
)
def test_host_group_matches_host_name_or_actual_address(address, host, group):
    options = read_options_file(b"HOST_GROUP lab pc1 10.0.0.7")
    (row,) = summarize_by_group(options, [make_usage("ann")], [make_usage(host_key(address, host))])
    assert (row["type"], row["group"]) == ("HOST_GROUP", group)


@pytest.mark.parametrize(
    "total_s, host_s, host_checkouts, warning_count",
    [(100_000, 99_800, 5, 0), (10, 5, 5, 0), (100_000, 90_000, 5, 1), (10, 10, 4, 1)],
)
def test_host_history_is_incomplete_if_checkouts_or_significant_time_are_missing(
    total_s, host_s, host_checkouts, warning_count
):
    total = make_usage(seat_s=total_s, checkouts=5)
    host_row = make_usage("10.0.0.1 pc", seat_s=host_s, checkouts=host_checkouts)
    warnings = list(check_host_coverage([total, total._replace(user="ann")], [host_row]))
    assert len(warnings) == warning_count

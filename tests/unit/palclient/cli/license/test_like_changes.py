"""``palclient license new --like`` takes away nothing that was not typed."""

from __future__ import annotations

from datetime import date, timedelta

import pytest

from palclient import read_license_file
from tests.support.license_cli import NEXT_TERM, RENEWAL

NEW_NAMES = "--servers 1@x,1@y,1@z"
NEW_MACHINES = "--hostids 0d01,0e01,0f01"


@pytest.fixture
def set_today(monkeypatch):
    """Return a function that sets the date of the following orders."""
    return lambda day: monkeypatch.setattr("palclient.cli.license.new.get_today", lambda: day)


@pytest.mark.parametrize(
    "flags, message",
    [
        ("--feature CAD=2", "To sell more, pass --add"),
        ("--feature CAD=9 --expires 2090-12-31", "To sell more, pass --add"),
        ("--feature CAD=2 --feature CAM=1", "To sell more, pass --add"),
        ("--feature CAD=2 --vendor-string 'Order 77'", "To sell more, pass --add"),
        (f"--feature CAD=2 {NEW_NAMES}", "To sell more, pass --add"),
        ("--feature CAD=5 --servers 27001@a,27001@B,27001@[::1]", "To sell more, pass --add"),
        ("--replace --feature CAD=5", "pass a later --expires"),
        ("--add --feature N=5 --expires 2020-01-01", "would grant no seats"),
        ("--add --feature CAD=2 --expires 2020-01-01", "would grant no seats"),
        ("--replace --feature CAD=5 --feature N=1 --version 1", "Order CAD separately"),
        ("--replace --feature CAD=5 --feature PDF=1 --named-users", "CAD and PDF separately"),
        (f"--replace --feature CAD=9 {NEW_MACHINES}", "first move all orders"),
        (f"--add --feature CAD=9 --feature PDF=9 {NEW_MACHINES}", "First move all orders"),
    ],
)
def test_mistake_is_refused(desk, capsys, flags, message):
    desk.issue("--feature PDF=1")
    assert message in desk.refuse(capsys, flags)


@pytest.mark.parametrize(
    "today, flags",
    [
        (date(2090, 12, 1), f"--replace {RENEWAL}"),
        (date(2090, 12, 1), RENEWAL),
        (date(2090, 12, 1), "--replace --expires 2091-12-31"),
        (date(2091, 2, 1), "--replace --expires 2091-12-31"),
    ],
)
def test_named_feature_does_not_change_kind_of_renewed_ones(desk, capsys, set_today, today, flags):
    set_today(today)
    error = desk.refuse(capsys, f"--feature CAD=5 --feature N=3 --named-users {flags}")
    assert "--named-users applies to every feature, and so to CAD from" in error
    assert "Order CAD separately, and omit the option" in error


def test_refusal_sets_apart_all_features_that_would_become_named(desk, capsys):
    desk.issue("--feature PDF=1")
    renewed = f"--feature CAD=5 --feature PDF=1 {RENEWAL}"
    error = desk.refuse(capsys, f"{renewed} --feature N=3 --named-users")
    assert "Order CAD and PDF separately, and omit the option" in error
    desk.issue(renewed)
    desk.issue(f"--feature N=3 --named-users {RENEWAL}")
    assert desk.count_seats(NEXT_TERM) == {"CAD": 5, "PDF": 1, "N": 3}


def test_replacement_may_change_only_vendor_string(desk):
    order = desk.issue("--replace --feature CAD=5 --vendor-string 'New Name Ltd'")
    assert read_license_file(order).features[0].attribute("VENDOR_STRING") == "New Name Ltd"


@pytest.mark.parametrize("days_late", [-20, 0, 20])
@pytest.mark.parametrize("mode", ["", "--replace", "--add"])
def test_subscription_beside_perpetual_seats_keeps_version(
    desk, capsys, set_today, days_late, mode
):
    desk.issue("--replace --feature CAD=5 --expires permanent")
    desk.issue(f"--feature CAD=8 --version 2 --expires 2090-12-31 {mode.replace('--replace', '')}")
    set_today(NEXT_TERM + timedelta(days_late))
    flags = f"--feature CAD=8 {RENEWAL} {mode}"
    assert "specify --version" in desk.refuse(capsys, flags)
    desk.issue(f"{flags} --version 2")
    assert desk.count_seats(date(2091, 6, 1), version="2") == {"CAD": 8}


def test_added_seats_of_next_term_do_not_hide_version_of_subscription(desk, capsys):
    desk.issue("--replace --feature CAD=5 --expires permanent")
    desk.issue("--feature CAD=8 --version 2 --expires 2090-12-31")
    desk.issue(f"--add --feature CAD=1 --version 1.5 {RENEWAL}")
    assert "specify --version" in desk.refuse(capsys, f"--feature CAD=8 {RENEWAL}")


def test_lapsed_subscription_does_not_hold_up_perpetual_seats(desk, set_today):
    desk.issue("--replace --feature CAD=5 --expires permanent")
    desk.issue("--feature CAD=8 --version 2 --expires 2090-12-31")
    set_today(date(2091, 2, 1))
    desk.issue("--add --feature CAD=1")
    assert desk.describe(date(2099, 1, 1)) == {"CAD": "6 of 1.5"}


def test_replaced_subscription_does_not_hold_up_temporary_seats(desk, set_today):
    desk.issue("--replace --feature CAD=5 --version 1 --starts 2090-06-01 --expires permanent")
    set_today(date(2090, 7, 1))
    desk.issue("--add --feature CAD=1 --expires 2090-07-31")
    assert desk.describe(date(2090, 7, 31)) == {"CAD": "6 of 1"}


@pytest.mark.parametrize("flags", ["", "--feature CAD=5", "--replace --feature CAD=7"])
def test_order_may_only_rename_servers(desk, flags):
    desk.issue("--add --feature CAD=2")
    desk.issue(f"{NEW_NAMES} {flags}").rename("0.lic")  # Its date counts, not its name.
    assert desk.count_seats() == {"CAD": 7}
    servers = read_license_file(desk.issue("--add --feature CAD=1")).servers
    assert [server.host for server in servers] == ["x", "y", "z"]


def test_old_names_in_file_do_not_excuse_forgotten_add(desk, capsys):
    desk.issue(NEW_NAMES)
    for flags in ("--feature CAD=5", f"--feature CAD=5 {NEW_NAMES}"):
        assert "pass --add" in desk.refuse(capsys, flags, like=desk.orders[0])


def test_summary_lists_features_that_renewal_forgot(desk, capsys, set_today):
    desk.issue("--feature PDF=1 --feature CAM=1 --feature OLD=1")
    desk.issue("--replace --feature CAM=1 --expires 2091-03-31")
    set_today(NEXT_TERM)
    capsys.readouterr()
    desk.issue("--replace --feature CAD=5 --drop OLD --expires 2091-12-31")
    rows = [x for x in capsys.readouterr().out.splitlines() if x.startswith("  ")]
    assert [row.partition(":")[0] for row in rows] == [
        "  CAD from 2091-01-01 to 2091-12-31",
        "  CAM from 2091-01-01 to 2091-03-31",
        "  PDF expired on 2090-12-31",
    ]

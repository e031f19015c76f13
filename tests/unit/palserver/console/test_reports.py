"""The console's list of audit events, and its usage report."""

import csv
import re
from datetime import date, timedelta
from unittest.mock import AsyncMock

import pytest

from palserver.console.reports import DEFAULT_PERIOD_DAYS
from palserver.history.report import DEMAND_COLUMNS
from palserver.history.usage_counter import ALL_USERS, LevelRow, local_day
from palserver.model.requests import Checkout
from tests.support.processes.console import hidden_fields
from tests.support.usage_rows import make_usage, store_usage


def list_charts(admin, **query):
    return re.findall(r'chart" aria-label="(.*?)"', admin.get("/console/usage", **query).body)


def test_second_page_of_events_continues_without_gap_or_overlap(server, admin, monkeypatch):
    monkeypatch.setattr("palserver.console.reports.EVENTS_PER_PAGE", 2)
    for number in range(4):
        server.checkout(f"lease-{number}", user=f"user{number}")

    first_page = admin.get("/console/events", feature="F")
    cursor = re.search(r"before=(\d+)", first_page.body)[1]
    second_page = admin.get_text("/console/events", feature="F", before=cursor)

    assert re.findall(r"user\d", second_page) == ["user1", "user0"]
    assert "Older events" not in second_page


def test_events_are_filtered_by_time_and_kind(server, admin):
    server.checkout("granted", user="user1", count=5)
    server.advance(100)
    server.checkout("denied", user="user2")

    def list_users(**query):
        return re.findall(r"(user\d) pc", admin.get_text("/console/events", **query))

    assert list_users(since="1m") == list_users(kind="denials") == ["user2"]
    assert list_users(until="1m") == list_users(user="user1") == ["user1"]
    assert list_users(until=local_day(server.wall_s())) == ["user2", "user1"]


def test_invalid_time_or_date_range_is_bad_request(admin):
    for page in ("events", "usage", "usage.csv"):
        response = admin.get(f"/console/{page}", since="teatime")
        assert response.status == 400
        assert "state good" not in response.body
        assert "before=" not in response.body
    assert admin.get("/console/usage", since="2030-01-02", until="2030-01-01").status == 400


def test_report_covers_default_period_up_to_today_unless_dates_are_given(server, admin):
    def read_range(**query):
        file_name = admin.get("/console/usage.csv", **query).headers["content-disposition"]
        return list(map(date.fromisoformat, re.findall(r"\d{4}-\d\d-\d\d", file_name)))

    today = local_day(server.wall_s())
    assert read_range() == [today - timedelta(days=DEFAULT_PERIOD_DAYS - 1), today]
    assert read_range(since="2030-01-05", until="2030-01-05") == [date(2030, 1, 5)] * 2


def test_usage_page_charts_licensed_features_or_selected_one(server, admin):
    holder = {"user": "ann", "host": "pc"}
    server.request(Checkout(id="1", feature="TYPO", version="1", count=1, holder=holder))

    assert list_charts(admin) == list_charts(admin, feature="F") == ["F"]
    assert list_charts(admin, feature="TYPO") == []


def test_usage_page_has_same_demand_and_levels_as_csv(server, admin):
    server.checkout("held", user="ann", count=5)
    server.checkout("waits", user="bob", queue=True)
    server.advance(1)
    day = str(local_day(server.wall_s()))
    demand = make_usage(found_full=6, wait_s=900, full_s=1800)._replace(day=day)
    store_usage(server.settings.state_dir, demand, LevelRow(day, "F", 3, 7200))

    feature, *rows = csv.DictReader(admin.get("/console/usage.csv").body.splitlines())
    assert [round(float(feature[name]), 2) for name in DEMAND_COLUMNS] == [7, 0.25, 0.5]
    levels = [(row["seats_at_least"], round(float(row["hours"]))) for row in rows[-2:]]
    assert levels == [("5", 0), ("3", 2)]

    text = admin.get_text("/console/usage")
    assert " 7 0.25 0.50 " in text
    assert "Seats at least Hours 5 0.00 3 2.00" in text
    assert "5 licensed" in text
    assert re.search(
        r"who found it full Scroll [^→]+→ User [A-Za-z ]+ bob [\d. ]+ 1 (?!ann)", f"{text} "
    )


@pytest.mark.parametrize("peak", [1, 30, 31, 128])
def test_table_by_level_has_highest_levels_and_sample_of_others(server, admin, peak):
    day = str(local_day(server.wall_s()))
    rows = [LevelRow(day, "F", level, 3600) for level in range(1, peak + 1)]
    store_usage(server.settings.state_dir, *rows)

    text = admin.get_text("/console/usage").partition("Seats at least Hours")[2]
    hours = {int(level): int(hours) for level, hours in re.findall(r"(\d+) (\d+)\.00", text)}
    assert len(hours) == min(peak, 30)
    assert hours.keys() >= {1, *range(peak, 0, -1)[:10]}
    assert all(hours[level] == peak + 1 - level for level in hours)
    assert ("The CSV file has all" in text) == (peak > 30)
    assert admin.get("/console/usage.csv").body.count('"level"') == peak


def test_usage_page_marks_figures_that_older_release_did_not_record(server, admin):
    day = str(local_day(server.wall_s()))
    rows = [make_usage(user, is_old=1)._replace(day=day) for user in (ALL_USERS, "ann")]
    store_usage(server.settings.state_dir, *rows)
    body = admin.get("/console/usage").body
    assert body.count('aria-label="unknown">?') == 5
    assert f"An older release recorded usage from {day} to {day}" in body


def test_groups_appear_once_defined_but_in_csv_only_on_request(server, admin):
    server.options.write_text("LINGER F 60\n")
    admin.submit("/console/reread")
    assert 'value="group"' not in admin.get("/console/usage").body

    server.options.write_text("GROUP design ann\n")
    admin.submit("/console/reread")
    server.checkout("lease-1", user="ann")
    assert "design users" in admin.get_text("/console/usage")
    assert "design" in admin.get("/console/usage.csv", by="group").body
    assert "design" not in admin.get("/console/usage.csv").body


def test_name_of_csv_says_if_figures_are_incomplete(server, admin):
    def download_name():
        return admin.get("/console/usage.csv").headers["content-disposition"]

    assert "incomplete" not in download_name()
    server.admin.history = AsyncMock(return_value={"rows": [], "missing": ["No quorum."]})
    assert download_name().endswith('-incomplete.csv"')


def test_busiest_features_are_charted_if_there_are_too_many(server, admin, monkeypatch):
    monkeypatch.setattr("palserver.console.reports.MAX_CHARTS", 2)
    lines = [f"INCREMENT {name} {server.vendor} 1.0 permanent 5 SIGN=1\n" for name in "ABCD"]
    server.license.write_text(server.license.read_text() + "".join(lines))
    server.run(server.admin.reread())
    holder = {"user": "ann", "host": "pc"}
    server.request(Checkout(id="1", feature="D", version="1", count=1, holder=holder))
    server.checkout("2", count=3)
    server.advance(60)

    assert list_charts(admin) == ["F", "D"]
    assert "has 3 more" in admin.get_text("/console/usage")
    assert list_charts(admin, feature="B") == ["B"]


def test_usage_form_keeps_feature_and_reversed_dates(admin):
    assert hidden_fields(admin.get("/console/usage", feature="F"))["feature"] == "F"
    response = admin.get("/console/usage", feature="F", since="2030-01-02", until="2030-01-01")
    assert hidden_fields(response)["feature"] == "F"
    assert re.findall(r'type="date".*value="(.*)"', response.body) == ["2030-01-02", "2030-01-01"]
    assert "earlier date first" in response.body


def test_chart_shows_shortage_for_full_pool_but_not_for_max_rule(server, admin):
    server.options.write_text("MAX 1 F USER ann\n")
    server.run(server.admin.reread())
    server.checkout("held", user="ann")
    assert server.checkout("over-max", user="ann", queue=True) == 202
    assert '<rect class="peak"' in admin.get("/console/usage").body

    server.checkout("rest", user="bob", count=4)
    assert server.checkout("pool-full", user="cy", queue=True) == 202
    assert '<rect class="short"' in admin.get("/console/usage").body


@pytest.mark.parametrize(
    "rule, wanted, style",
    [
        ("", 3, "short"),
        ("RESERVE 2 F USER boss", 1, "short"),
        ("MAX 3 F USER ann", 1, "peak"),
    ],
)
def test_chart_shows_cause_of_wait_while_seats_are_free(server, admin, rule, wanted, style):
    server.options.write_text(f"{rule}\nTIMEOUTALL 7200\n")
    server.run(server.admin.reread())
    server.checkout("held", user="ann", count=3)
    assert server.checkout("waits", user="ann", count=wanted, queue=True) == 202

    assert re.findall(r'<rect class="(\w+)"', admin.get("/console/usage").body) == [style]
    assert "(queued" not in admin.get("/console/usage.csv").body


def test_max_queue_is_no_shortage_if_pool_fills_later(server, admin):
    server.options.write_text("MAX 1 F USER ann\n")
    server.run(server.admin.reread())
    server.checkout("held", user="ann")
    assert server.checkout("over-max", user="ann", queue=True) == 202
    assert server.checkout("rest", user="bob", count=4) == 201

    assert re.findall(r'<rect class="(\w+)"', admin.get("/console/usage").body) == ["peak"]

"""The tables and charts of the HTML usage report."""

import re
from dataclasses import replace
from xml.etree import ElementTree as ET

import pytest

from palserver.history.page import (
    HEIGHT,
    LEVELS_HEIGHT,
    LEVELS_WIDTH,
    MAX_BAR_WIDTH,
    WIDTH,
    format_html,
    render_chart,
    render_levels_chart,
)
from palserver.history.report import NO_USAGE_MESSAGE, summarize
from tests.support.usage_rows import make_usage


def read_tables(html):
    """Return each table as a list of rows, which map column headings to cell text."""
    tables = []
    for table in re.findall(r"<table>(.*?)</table>", html, re.DOTALL):
        headings, *rows = (
            re.findall(r"<t[hd].*?>([^<\n]*)", row) for row in table.split("<tr>")[1:]
        )
        tables.append([dict(zip(headings, row, strict=True)) for row in rows])
    return tables


def draw_chart(*rows):
    report = summarize(rows)
    markup = "".join(render_chart(report.days, report.short_days.get("F", ())))
    return ET.fromstring(markup).find("svg")  # noqa: S314 - our own output


def read_numbers(text):
    return [float(number) for number in re.findall(r"-?[0-9.]+", text)]


def read_bars(chart, attribute):
    return [float(bar.get(attribute)) for bar in chart.iter("rect")]


def read_seat_axis(chart):
    """Map each seat count on the vertical axis to the y coordinate of its grid line."""
    seats = [int(label.text) for label in chart.iter("text") if label.text.isdigit()]
    assert seats[::2] == seats[1::2]  # Each grid line has a label at both ends.
    heights = [read_numbers(line.get("d"))[1] for line in chart.findall("path[@class='grid']")]
    return dict(zip(seats[::2], heights, strict=True))


def read_day_axis(chart):
    """Map each date on the horizontal axis to its x coordinate."""
    return {label.text: float(label.get("x")) for label in chart.iter("text") if "-" in label.text}


def test_page_without_usage_still_shows_warnings():
    html = format_html(summarize([], missing=["lic2 is down"]))
    assert NO_USAGE_MESSAGE in html
    assert "lic2 is down" in html


def test_page_has_overview_and_separate_tables_for_each_feature():
    report = summarize([make_usage(), make_usage("ann"), make_usage(feature="G", day=2)])
    html = format_html(replace(report, groups=[{"feature": "F", "group": "lab"}]))
    (overview,), (groups, users, f_days), (g_days,) = map(read_tables, html.split("<h2>"))
    assert [row["feature"] for row in overview] == ["F", "G"]
    assert groups == [{"group": "lab"}]
    assert [row["user"] for row in users] == ["ann"]
    assert [row["day"] for row in f_days + g_days] == ["2030-03-01", "2030-03-02"]


def test_page_escapes_names_and_warnings():
    rows = [make_usage(feature="<script>"), make_usage("<script>", feature="<script>")]
    html = format_html(summarize(rows, missing=["<script>"]))
    assert "&lt;script&gt;" in html
    assert "<script>" not in html


@pytest.mark.parametrize("day_count, tag", [(1, "<details open>"), (31, "<details>")])
def test_only_long_table_starts_collapsed(day_count, tag):
    assert tag in format_html(summarize([make_usage(day=day + 1) for day in range(day_count)]))


@pytest.mark.parametrize("field, has_chart", [("limit", True), ("peak", True), ("denials", False)])
def test_feature_has_chart_only_if_ever_licensed_or_used(field, has_chart):
    html = format_html(summarize([make_usage(), make_usage(day=2, **{field: 1})]))
    assert ("<svg" in html) == has_chart


@pytest.mark.parametrize(
    "peak, limit, step, top",
    [(0, 5, 1, 6), (6, 2, 2, 8), (1, 20, 5, 25), (40, 40, 10, 50), (0, 730, 200, 800)],
)
def test_seat_axis_rises_in_round_steps_above_highest_value(peak, limit, step, top):
    axis = read_seat_axis(draw_chart(make_usage(), make_usage(day=2, peak=peak, limit=limit)))
    assert list(axis) == list(range(0, top + 1, step))
    assert (axis[0], axis[top]) == (HEIGHT, 0)


def test_bars_and_limit_line_match_seat_axis():
    chart = draw_chart(make_usage(peak=1, limit=4), make_usage(day=2, peak=2, limit=3))
    axis = read_seat_axis(chart)
    assert read_bars(chart, "y") == [axis[1], axis[2]]
    assert read_bars(chart, "height") == [axis[0] - axis[1], axis[0] - axis[2]]
    steps = chart.find("path[@class='limit']").get("d").split("L")
    day_width = WIDTH / 2
    assert [*map(read_numbers, steps)] == [[0, axis[4], day_width], [day_width, axis[3], day_width]]


def test_bars_are_centered_on_their_dates_despite_missing_days():
    chart = draw_chart(make_usage(day=1, peak=1), make_usage(day=4, peak=1))
    axis = read_day_axis(chart)
    assert read_bars(chart, "width") == [MAX_BAR_WIDTH] * 2
    centers = [left + MAX_BAR_WIDTH / 2 for left in read_bars(chart, "x")]
    assert centers == [axis["2030-03-01"], axis["2030-03-04"]] == [WIDTH / 8, WIDTH * 7 / 8]


def test_month_long_chart_has_no_overlapping_bars_or_clipped_labels():
    chart = draw_chart(*(make_usage(day=day, peak=1) for day in range(1, 32)))
    assert max(read_bars(chart, "width")) < WIDTH / 31
    assert 2 < len(read_day_axis(chart)) < 10
    left, top, width, height = read_numbers(chart.get("viewBox"))
    for label in chart.iter("text"):
        x, y = (float(label.get(name)) for name in "xy")
        assert left < x < left + width
        assert top < y < top + height
        assert not 0 <= x <= WIDTH or y > HEIGHT  # Outside the plot area.


@pytest.mark.parametrize(
    "field, peak, style",
    [
        ("no_seat", 1, "short"),
        ("found_full", 1, "short"),
        ("queued", 5, "short"),
        ("queued", 4, "peak"),
        ("denials", 5, "peak"),
    ],
)
def test_bar_is_highlighted_only_for_seat_shortage(field, peak, style):
    chart = draw_chart(make_usage(peak=peak, limit=5, **{field: 1}))
    assert chart.find("rect").get("class") == style
    assert len(chart.findall("circle")) == (field == "queued")


def test_shortage_is_visible_on_day_without_usage():
    """All seats may be reserved, or taken by another component of the suite."""
    (height,) = read_bars(draw_chart(make_usage(peak=0, limit=5, no_seat=1)), "height")
    assert height > 0


def draw_levels(hours_by_level, limit):
    levels = [{"seats_at_least": seats, "hours": hours} for seats, hours in hours_by_level.items()]
    return ET.fromstring("".join(render_levels_chart(levels, limit)))  # noqa: S314 - our own output


def read_steps(figure):
    """Return the right edge and the height of each step, as fractions of the plot area."""
    steps = re.findall(r"H([\d.]+)V([\d.]+)", figure.find(".//path[@class='peak']").get("d"))
    return [(float(x) / LEVELS_WIDTH, round(1 - float(y) / LEVELS_HEIGHT, 3)) for x, y in steps]


@pytest.mark.parametrize("limit, axis_seats", [(10, 10), (5, 5), (2, 5)])
def test_levels_and_limit_share_seat_axis(limit, axis_seats):
    figure = draw_levels({5: 10, 2: 20, 1: 40}, limit)
    expected = [(5 / axis_seats, 0.25), (2 / axis_seats, 0.5), (1 / axis_seats, 1)]
    assert read_steps(figure) == expected
    x, *_ = read_numbers(figure.find(".//path[@class='limit']").get("d"))
    assert x / LEVELS_WIDTH == limit / axis_seats
    assert f"{limit} licensed" in figure.itertext()
    assert read_numbers(figure.findtext("figcaption").replace(". ", " ")) == [5, 10, limit]


@pytest.mark.parametrize("hours_by_level", [{1: 0.0}, {30: 0.01, 1: 8760.0}])
def test_brief_level_is_visible(hours_by_level):
    assert read_steps(draw_levels(hours_by_level, 30))[0][1] > 0.01


def test_levels_of_feature_that_is_no_longer_licensed_have_no_limit_line():
    assert draw_levels({2: 1.0}, 0).find(".//path[@class='limit']") is None

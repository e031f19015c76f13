"""A report as one HTML file, without scripts, and without anything to load."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import date
from html import escape

from palserver.history.report import NO_USAGE_MESSAGE, HistoryReport, ReportRow, format_cell

WIDTH, HEIGHT = 820, 200
"""Of the area inside the axes of a chart."""

MAX_BAR_WIDTH = 40

_HEAD = """\
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>Use of seats</title>
<style>
:root { color-scheme: light dark }
body { font: 15px/1.5 system-ui, sans-serif; max-width: 58rem; margin: 2rem auto; padding: 0 1rem }
h2 { margin: 2.5rem 0 0; overflow-wrap: anywhere }
div { overflow-x: auto }
table { border-collapse: collapse; width: 100%; font-variant-numeric: tabular-nums }
th, td { padding: .25rem .6rem; border-bottom: 1px solid #8884; text-align: right }
.text { text-align: left; overflow-wrap: anywhere; min-width: 7rem }
summary { cursor: pointer; margin: .5rem 0; font-weight: 600 }
svg { min-width: 36rem; font-size: 13px; fill: currentColor }
.peak { color: #3f83c9 } .short { color: #dd7a14 } .grid { stroke: #8884 }
.limit { fill: none; stroke: currentColor; stroke-width: 2; stroke-dasharray: 6 3 }
</style>
<h1>Use of seats</h1>"""

LEGEND = (
    '<p><span class="peak">&#9632;</span> Peak of the day &emsp;<span class="short">&#9632;</span>'
    " Peak of a day on which someone found no seat &emsp;<b>- - -</b> Licensed seats</p>"
)


def format_html(report: HistoryReport) -> str:
    """Return the page: all features in a table, then the chart, users and days of each."""
    parts = [_HEAD, *(f"<p><strong>{escape(each)}</strong></p>" for each in report.missing)]
    if not report.features:
        return "\n".join([*parts, f"<p>{NO_USAGE_MESSAGE}</p>", ""])
    parts += [f"<p>{report.since} to {report.until}</p>", *_render_table(report.features)]
    users, groups = split_by_feature(report.users), split_by_feature(report.groups or ())
    for feature, days in split_by_feature(report.days).items():
        parts.append(f"<h2>{escape(format_cell(feature))}</h2>")
        if any(day["limit"] or day["peak"] for day in days):
            parts += [LEGEND, *render_chart(days)]
        for by, lines in (("group", groups[feature]), ("user", users[feature]), ("day", days)):
            if lines:
                is_open = " open" if len(lines) <= 15 else ""
                summary = f"<details{is_open}><summary>By {by} ({len(lines)})</summary>"
                parts += [summary, *_render_table(lines), "</details>"]
    return "\n".join([*parts, ""])


def split_by_feature(lines: Sequence[ReportRow]) -> dict[str, list[ReportRow]]:
    """Group the lines of a table."""
    found = defaultdict(list)
    for line in map(dict, lines):
        found[line.pop("feature")].append(line)
    return found


def _render_table(lines: Sequence[ReportRow]) -> Iterator[str]:
    kinds = {name: ' class="text"' * isinstance(value, str) for name, value in lines[0].items()}
    yield "<div><table><tr>"
    yield "".join(f"<th{kind}>{name.replace('_', ' ')}" for name, kind in kinds.items())
    for line in lines:
        cells = (f"<td{kind}>{escape(format_cell(line[name]))}" for name, kind in kinds.items())
        yield "<tr>" + "".join(cells)
    yield "</table></div>"


def render_chart(days: Sequence[ReportRow]) -> Iterator[str]:
    """Draw a bar for the peak of each day, and the limit as a line. The console has it too."""
    numbers = [date.fromisoformat(day["day"]).toordinal() for day in days]
    span = numbers[-1] - numbers[0] + 1
    highest = max(max(day["peak"], day["limit"]) for day in days)
    step = _round_step(highest / 5)
    top = (highest // step + 1) * step
    day_width, seat_height = WIDTH / span, HEIGHT / top
    yield (
        f'<div><svg viewBox="-60 -10 {WIDTH + 100} {HEIGHT + 40}" role="img"'
        ' aria-label="Peak use of each day against the licensed seats">'
    )
    for seats in range(0, top + 1, step):
        y = HEIGHT - seats * seat_height
        yield f'<path class="grid" d="M0 {y:.1f}H{WIDTH}"/>'
        yield f'<text x="-8" y="{y + 4:.1f}" text-anchor="end">{seats}</text>'
    for offset in range(0, span, math.ceil(span / 7)):
        x, label = (offset + 0.5) * day_width, date.fromordinal(numbers[0] + offset)
        yield f'<text x="{x:.1f}" y="{HEIGHT + 20}" text-anchor="middle">{label}</text>'
    limit, width = [], min(0.8 * day_width, MAX_BAR_WIDTH)
    for number, day in zip(numbers, days, strict=True):
        x, height = (number - numbers[0]) * day_width, day["peak"] * seat_height
        kind = "short" if day["no_seat"] or day["queued"] else "peak"
        title = "{day}: {peak} of {limit} seats, {no_seat} unserved, {queued} queued".format_map(
            day
        )
        yield (
            f'<rect class="{kind}" x="{x + (day_width - width) / 2:.2f}" y="{HEIGHT - height:.1f}"'
            f' width="{width:.2f}" height="{height:.1f}"><title>{title}</title></rect>'
        )
        limit.append(f"{x:.2f} {HEIGHT - day['limit'] * seat_height:.1f}h{day_width:.2f}")
    yield f'<path class="limit" d="M{"L".join(limit)}"/></svg></div>'


def _round_step(least: float) -> int:
    """Return the first of 1, 2, 5, 10, 20 and so on that is not below ``least``."""
    power: int = 10 ** (len(str(int(least))) - 1)
    return next(factor * power for factor in (1, 2, 5, 10) if factor * power >= least)

"""Sum the history up by feature, user and day, and write that as text or CSV."""

from __future__ import annotations

import csv
import io
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter
from pathlib import Path
from typing import Any

from palclient.licenses.options.reader import OptionsFile
from palclient.text.excerpt import escape_unprintable
from palserver.history.file import HOSTS_FILE, read_rows
from palserver.history.groups import check_host_coverage, has_host_groups, summarize_by_group
from palserver.history.usage_counter import ALL_USERS, UsageRow
from palserver.model.limits import MAX_TEXT_LENGTH
from palserver.model.timing import HOUR_S

ReportRow = dict[str, Any]

NO_USAGE_MESSAGE = "No use is recorded for this period."

CSV_COLUMNS = (
    "by feature user day limit peak hours checkouts denials no_seat queued days_at_limit".split()
)


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryReport:
    """Tables of the same use; ``groups`` only if asked for. ``missing`` says what they lack."""

    since: str | None
    until: str | None
    features: list[ReportRow]
    users: list[ReportRow]
    days: list[ReportRow]
    missing: list[str]
    groups: list[ReportRow] | None = None

    def tables(self) -> dict[str, list[ReportRow]]:
        """Return the tables by what they group."""
        tables = {"feature": self.features, "user": self.users, "day": self.days}
        return tables if self.groups is None else tables | {"group": self.groups}


def summarize(rows: Sequence[UsageRow], missing: Iterable[str] = ()) -> HistoryReport:
    """Return the report of these rows, which may come from several servers."""
    totals = [row for row in rows if row.user == ALL_USERS]
    days, features = _aggregate(totals, "feature", "day"), _aggregate(totals, "feature")
    users = _aggregate([row for row in rows if row.user != ALL_USERS], "feature", "user")
    last_limit = {line["feature"]: line["limit"] for line in days}
    full = Counter(line["feature"] for line in days if line["peak"] >= line["limit"] > 0)
    for line in features:
        line.update(limit=last_limit[line["feature"]], days_at_limit=full[line["feature"]])
    for line in users:
        del line["limit"]
    return HistoryReport(
        since=min((row.day for row in totals), default=None),
        until=max((row.day for row in totals), default=None),
        features=features,
        users=sorted(users, key=lambda line: (line["feature"], -line["hours"])),
        days=days,
        missing=list(missing),
    )


def build_report(
    folder: Path,
    others: Mapping[str, Any],
    since: str,
    until: str,
    options: OptionsFile | None = None,
) -> HistoryReport:
    """Return the report of a state folder and of what the ``history`` command gave. Blocks.

    With ``options``, it also has the use by their groups.
    """
    theirs, missing = list(map(UsageRow._make, others["rows"])), list(others["missing"])
    # A server of 0.2.0 ignores ``until``, and dates the sum of each user by its last day.
    if any(row.day > until > "" and row.user != ALL_USERS for row in theirs):
        missing.append("The table by user lacks some use: a server runs an older palserver.")
    rows = read_rows(folder, since, until) + [row for row in theirs if not row.day > until > ""]
    if options is None:
        return summarize(rows, missing)
    hosts: list[UsageRow] = []
    if has_host_groups(options):
        hosts = [
            *read_rows(folder, since, until, HOSTS_FILE),
            *map(UsageRow._make, others.get("host_rows", ())),
        ]
        missing += check_host_coverage(rows, hosts)
    return replace(summarize(rows, missing), groups=summarize_by_group(options, rows, hosts))


def _aggregate(rows: Iterable[UsageRow], *names: str) -> list[ReportRow]:
    groups, key = defaultdict(list), attrgetter(*names)
    for row in rows:
        groups[key(row)].append(row)
    return [
        {
            **{name: getattr(group[0], name) for name in names},
            "limit": max(row.limit for row in group),
            "peak": max(row.peak for row in group),
            "hours": round(sum(row.seat_s for row in group) / HOUR_S, 6),
            "checkouts": sum(row.checkouts for row in group),
            "denials": sum(row.denials for row in group),
            "no_seat": sum(row.no_seat for row in group),
            "queued": sum(row.queued for row in group),
        }
        for _, group in sorted(groups.items())
    ]


def format_cell(value: object) -> str:
    """Return a value for a reader."""
    return (
        f"{value:.2f}"
        if isinstance(value, float)
        else escape_unprintable(str(value), limit=MAX_TEXT_LENGTH)
    )


def format_text(report: HistoryReport) -> str:
    """Return the tables in columns."""
    if not report.features:
        return NO_USAGE_MESSAGE
    parts = [f"Use of seats from {report.since} to {report.until}"]
    for by, lines in report.tables().items():
        if lines:
            columns = [_format_column(name, [line[name] for line in lines]) for name in lines[0]]
            parts += ["", f"By {by}", *map("  ".join, zip(*columns, strict=True))]
    return "\n".join(parts)


def _format_column(name: str, values: Sequence[object]) -> list[str]:
    cells = [name.replace("_", " "), *map(format_cell, values)]
    align, width = str.ljust if isinstance(values[0], str) else str.rjust, max(map(len, cells))
    return [align(cell, width) for cell in cells]


def format_csv(report: HistoryReport) -> str:
    """Return all tables as one; the column ``by`` tells them apart."""
    text = io.StringIO()
    # All text is quoted: where the separator is a semicolon, one in a name would start a cell.
    columns = CSV_COLUMNS + ([] if report.groups is None else ["type", "group", "percent"])
    writer = csv.DictWriter(text, columns, quoting=csv.QUOTE_NONNUMERIC)
    writer.writeheader()
    for by, lines in report.tables().items():
        for line in lines:
            writer.writerow(
                {"by": by} | {name: _escape_formula(value) for name, value in line.items()}
            )
    return text.getvalue()


def _escape_formula(value: object) -> object:
    """Put an apostrophe before text that a spreadsheet would take for a formula."""
    is_formula = isinstance(value, str) and value.lstrip().startswith(("=", "+", "-", "@"))
    return f"'{value}" if is_formula else value

"""The pages that look back: the events, and the usage report with its CSV."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import asdict
from datetime import date, timedelta
from typing import Any

from markupsafe import Markup
from starlette.responses import Response

from palserver import clock
from palserver.console.page_request import PageRequest
from palserver.events.event import ADMIN_EVENT_KINDS, MAX_TIMESTAMP_US, EventQuery, parse_time
from palserver.history.groups import has_host_groups
from palserver.history.page import LEGEND, render_chart, split_by_feature
from palserver.history.report import HistoryReport, build_report, format_csv
from palserver.history.usage_counter import local_day

EVENTS_SHOWN = 100
USUAL_DAYS = 30
CHARTS_SHOWN = 30

KINDS = {
    "denials": ("denial",),
    "checkouts and returns": ("checkout", "return", "idle", "loan", "queued", "dequeued"),
    "idle seats": ("idle",),
    "loans": ("loan",),
    "administration": ADMIN_EVENT_KINDS,
    "changes of master": ("master",),
}


async def show_events(request: PageRequest) -> Response:
    """List the events of all servers, the newest first."""
    now_s, since, until = clock.wall_s(), request.field("since"), request.field("until")
    try:
        since_us = parse_time(since, now_s) if since else 0
        before_us = parse_time(until, now_s, is_end=True) if until else MAX_TIMESTAMP_US
    except ValueError as error:
        nothing = {"events": [], "missing": [f"Please {error}."], "older": 0}
        return request.render("events", 400, kinds=KINDS, **nothing)
    query = EventQuery(
        user=request.field("user"),
        feature=request.field("feature"),
        kinds=KINDS.get(request.field("kind"), ()),
        since_us=since_us,
        before_us=request.int_field("before") or before_us,
        limit=EVENTS_SHOWN + 1,
    )
    found: Mapping[str, Any] = await request.run_command("events", asdict(query))
    events = found["events"][:EVENTS_SHOWN]
    older = events[-1]["at_us"] if len(found["events"]) > EVENTS_SHOWN else 0
    return request.render(
        "events", kinds=KINDS, events=events, missing=found["missing"], older=older
    )


async def show_usage(request: PageRequest) -> Response:
    """Show the report of a period, with the chart of ``palserver report --html``."""
    try:
        since, until = _period(request)
    except ValueError:
        return _wrong_period(request)
    report = await _report(request, since, until, by_group=True)

    def render() -> Response:
        days, only = split_by_feature(report.days), request.field("feature")
        names = [name for name in days if only in {"", name}]
        licensed = [name for name in names if any(d["limit"] or d["peak"] for d in days[name])]
        # The chart has only numbers and dates.
        charts = {
            name: Markup("".join(render_chart(days[name]))) for name in licensed[:CHARTS_SHOWN]
        }  # noqa: S704
        return request.render(
            "usage",
            report=report,
            since=since,
            until=until,
            charts=charts,
            legend=Markup(LEGEND),  # noqa: S704
            users=split_by_feature(report.users),
            groups=split_by_feature(report.groups or ()),
        )

    return await asyncio.to_thread(render)


async def send_csv(request: PageRequest) -> Response:
    """Send what ``palserver report --csv`` writes."""
    try:
        since, until = _period(request)
    except ValueError:
        return _wrong_period(request)
    report = await _report(request, since, until, by_group=request.field("by") == "group")
    text = await asyncio.to_thread(format_csv, report)
    saved_as = {"content-disposition": f'attachment; filename="seats-{since}-{until}.csv"'}
    return Response(text.encode("utf-8-sig"), headers=saved_as, media_type="text/csv")


def _period(request: PageRequest) -> tuple[str, str]:
    until = date.fromisoformat(request.field("until") or local_day(clock.wall_s()).isoformat())
    usual = max(until, date(1970, 1, 1)) - timedelta(days=USUAL_DAYS - 1)
    since = date.fromisoformat(request.field("since") or usual.isoformat())
    if since > until:
        raise ValueError
    return since.isoformat(), until.isoformat()


def _wrong_period(request: PageRequest) -> Response:
    text = "Write the days as 2026-01-31, and the earlier one first."
    return request.render_message(400, "That is no period", text)


async def _report(request: PageRequest, since: str, until: str, *, by_group: bool) -> HistoryReport:
    node = request.node
    options = node.files.options
    options = options if by_group and options and options.groups else None
    asked = {"since": since, "until": until, "hosts": has_host_groups(options)}
    others = await request.run_command("history", asked)
    return await asyncio.to_thread(
        build_report, node.settings.state_dir, others, since, until, options
    )

"""``palserver events``."""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Iterator, Mapping
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from palclient.errors import ConfigError
from palclient.platforms.machine import decode_system_name
from palclient.text.excerpt import escape_as_word, escape_unprintable
from palserver.cli.arguments import add_state_dir_argument, resolve_state_dir
from palserver.cli.progress import show_progress
from palserver.events.event import (
    MAX_TIMESTAMP_US,
    TIME_FORMATS,
    EventQuery,
    format_local_time,
    format_user_host,
    parse_time,
)
from palserver.events.file import read_events
from palserver.model.problems import format_utc
from palserver.state_dir.admin_channel import ServerNotRunningError, send_command
from palserver.triad.replication import local_copy


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the filter and output flags of ``palserver events``."""
    add = parser.add_argument
    add("--user", type=decode_system_name, default="", help="filter by user")
    add("--feature", default="", help="filter by feature")
    add("--denied", action="store_true", help="show only denials")
    add("--since", metavar="TIME", type=_parse_time, default=0, help=f"start time: {TIME_FORMATS}")
    add("--until", metavar="TIME", type=_parse_end_time, default=MAX_TIMESTAMP_US, help="end time")
    add(
        "--last",
        metavar="N",
        type=_parse_count,
        default=sys.maxsize,
        help="show only the last N events",
    )
    add("--json", action="store_true", help="print the events as JSON")
    add_state_dir_argument(parser)


def _parse_time(text: str, *, is_end: bool = False) -> int:
    try:
        return parse_time(text, time.time(), is_end=is_end)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _parse_end_time(text: str) -> int:
    return _parse_time(text, is_end=True)


def _parse_count(text: str) -> int:
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"must be a positive integer, got {text!r}")
    return int(text)


def execute(arguments: argparse.Namespace) -> None:
    """Print the matching audit events, oldest first, and warn if any could not be read."""
    if arguments.since > arguments.until:
        raise ConfigError("--since is after --until.", advice="Swap them.")
    query = EventQuery(
        user=arguments.user,
        feature=arguments.feature,
        kinds=("denial",) if arguments.denied else (),
        since_us=arguments.since,
        before_us=arguments.until,
    )
    lines: list[str] = []
    warnings: dict[str, None] = {}  # Used as an ordered set.
    with show_progress("Reading events"):
        for page in _fetch_pages(resolve_state_dir(arguments), query, arguments.last):
            lines += map(_format_json if arguments.json else _format_text, page["events"])
            warnings |= dict.fromkeys(page["missing"])
    lines.reverse()
    for warning in warnings:
        print(f"Warning: {warning}", file=sys.stderr)
    if arguments.json:
        print(f'{{"events": [{", ".join(lines)}], "missing": {json.dumps(list(warnings))}}}')
    elif lines:
        print("\n".join(lines))
    else:
        print("No matching events.", file=sys.stderr)


def _fetch_pages(state_dir: Path, query: EventQuery, remaining: int) -> Iterator[Mapping[str, Any]]:
    """Yield up to ``remaining`` events, newest first, in pages to keep each response small.

    Falls back to reading the database directly if the server is stopped.
    """
    while remaining:
        query = replace(query, limit=min(query.limit, remaining))
        try:
            page = send_command(state_dir, "events", **asdict(query))
        except ServerNotRunningError:
            events = [event | {"server": ""} for event in read_events(state_dir, query)]
            is_clustered = (state_dir / local_copy.LOCAL_COPY_FILE).exists()
            warning = "Events from the other two servers are missing because this one is stopped."
            page = {"events": events, "missing": [warning] if is_clustered else []}
        yield page
        if len(page["events"]) < query.limit:
            return
        query = replace(query, before_us=page["events"][-1]["at_us"])
        remaining -= query.limit


def _format_json(event: Mapping[str, Any]) -> str:
    fields = {name: value for name, value in event.items() if name != "at_us"}
    return json.dumps({"time": format_utc(event["at_us"] / 1e6), **fields})


def _format_text(event: Mapping[str, Any]) -> str:
    seats = f"({event['seats']} seats) " if event["seats"] > 1 else ""
    return (
        f"{format_local_time(event['at_us'] / 1e6)}  {event['kind']:<8}"
        f"  {escape_as_word(event['feature'])}  {format_user_host(event)}"
        f"  {escape_as_word(event['address'])}"
        f"  {seats}{escape_unprintable(event['detail'])}"
    ).rstrip()

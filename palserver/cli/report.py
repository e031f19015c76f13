"""``palserver report``."""

from __future__ import annotations

import argparse
import json
import os
import re
import sys
from dataclasses import asdict
from datetime import date
from pathlib import Path

from palclient.errors import ConfigError, PalError
from palserver.cli.arguments import add_state_dir_argument, resolve_state_dir
from palserver.cli.progress import show_progress
from palserver.history.groups import has_host_groups, load_groups
from palserver.history.page import format_html
from palserver.history.report import HistoryReport, build_report, format_csv, format_text
from palserver.state_dir.admin_channel import ServerNotRunningError, send_command
from palserver.triad.replication import local_copy

SUMMARY = "show peak usage, hours and denials by feature, user and day"

# Matches the start of a CSV or HTML report, even if a spreadsheet has resaved it.
_REPORT_HEADER = re.compile(
    rb'(\xef\xbb\xbf)?"?by"?[,;]"?feature"?[,;]|<!doctype html>.*<title>Use of seats</title>',
    re.DOTALL,
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the date range and output format flags of ``palserver report``."""
    parser.add_argument(
        "--since",
        metavar="DATE",
        type=_parse_date,
        help="first day to include, such as 2026-01-31 (default: all history)",
    )
    add = parser.add_argument
    add("--until", metavar="DATE", type=_parse_date, help="last day to include (default: today)")
    add(
        "--by-group",
        action="store_true",
        help="also show usage for each GROUP and HOST_GROUP in the options file",
    )
    add("--json", action="store_true", help="print the report as JSON")
    add("--csv", metavar="FILE", help="write the report as CSV; - writes to standard output")
    add("--html", metavar="FILE", help="write the report as a single HTML page with charts")
    add_state_dir_argument(parser)


def _parse_date(text: str) -> str:
    try:
        return date.fromisoformat(text).isoformat()
    except ValueError:
        raise argparse.ArgumentTypeError(
            f"must be a date such as 2026-01-31, got {text!r}"
        ) from None


def execute(arguments: argparse.Namespace) -> None:
    """Build the usage report and output it. Also works while the server is stopped."""
    state_dir = resolve_state_dir(arguments)
    since = arguments.since or ""
    until = arguments.until or ""
    if until and since > until:
        raise ConfigError(f"--since {since} is after --until {until}.", advice="Swap them.")
    _check_destinations(arguments)
    with show_progress("Building the report"):
        report = _load_report(state_dir, since, until, by_group=arguments.by_group)
    _output_report(report, arguments)


def _load_report(state_dir: Path, since: str, until: str, *, by_group: bool) -> HistoryReport:
    groups = load_groups(state_dir) if by_group else None
    try:
        by_host = has_host_groups(groups)
        peer_history = send_command(state_dir, "history", since=since, until=until, hosts=by_host)
    except ServerNotRunningError:
        is_clustered = (state_dir / local_copy.LOCAL_COPY_FILE).exists()
        warning = "History from the other two servers is missing because this one is stopped."
        peer_history = {"rows": [], "missing": [warning] if is_clustered else []}
    return build_report(state_dir, peer_history, since, until, groups)


def _output_report(report: HistoryReport, arguments: argparse.Namespace) -> None:
    """Write the report in each requested format, or print it as text by default."""
    for warning in report.missing:
        print(f"Warning: {warning}", file=sys.stderr)
    if arguments.csv is not None:
        # Without a byte order mark, Excel would decode the file using the system code page.
        _write_output(arguments.csv, format_csv(report), "utf-8-sig")
    if arguments.html is not None:
        _write_output(arguments.html, format_html(report), "utf-8")
    if arguments.json:
        fields = asdict(report)
        if report.groups is None:
            del fields["groups"]
        print(json.dumps(fields))
    elif arguments.csv is None and arguments.html is None:
        print(format_text(report))


def _check_destinations(arguments: argparse.Namespace) -> None:
    """Reject conflicting or unsafe output paths up front, so an error leaves no partial output."""
    names = [name for name in (arguments.csv, arguments.html) if name is not None]
    destinations = [name if name == "-" else os.path.realpath(name) for name in names]
    destinations += ["-"] if arguments.json else []
    if len(set(destinations)) < len(destinations):
        advice = "Use a separate file for each format. Only one can go to standard output."
        raise ConfigError("Two report formats have the same destination.", advice=advice)
    for name in names:
        if name != "-":
            _check_safe_to_overwrite(Path(name))


def _write_output(name: str, text: str, encoding: str) -> None:
    """Write text to the named file, or to standard output if the name is ``-``."""
    if name == "-":
        sys.stdout.buffer.write(text.encode())
        sys.stdout.flush()
        return
    try:
        Path(name).write_bytes(text.encode(encoding))
    except OSError as error:
        raise PalError(f"Cannot write {name}: {error.strerror}.") from error
    print(f"Wrote {name}", file=sys.stderr)


def _check_safe_to_overwrite(path: Path) -> None:
    """Only allow overwriting an earlier report, so a typo cannot destroy a key or database."""
    try:
        if not path.is_file():
            return
        with path.open("rb") as file:
            header = file.read(1024)
    except OSError as error:
        raise PalError(f"Cannot write {path}: {error.strerror}.") from error
    if header and not _REPORT_HEADER.match(header):
        raise ConfigError(
            f"{path} exists and is not an earlier report, so it was not replaced.",
            advice="Choose another file name, or move this file first.",
        )

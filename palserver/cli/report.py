"""``palserver report``."""

from __future__ import annotations

import argparse
import json
import re
import sys
from dataclasses import asdict
from datetime import date
from pathlib import Path

from palclient.errors import ConfigError, PalError
from palserver.cli.arguments import add_state_dir, administered_dir
from palserver.history.file import read_rows
from palserver.history.page import as_html
from palserver.history.report import as_csv, as_text, summarize
from palserver.history.tally import Row
from palserver.site.admin_channel import NotRunning, send_command
from palserver.triad import local_copy

SUMMARY = "show peak use, hours and denials by feature, user and day"

# How an earlier report begins, also after a spreadsheet has saved it.
_REPORT = re.compile(
    rb'(\xef\xbb\xbf)?"?by"?[,;]"?feature"?[,;]|<!doctype html>.*<title>Use of seats</title>',
    re.DOTALL,
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    parser.add_argument(
        "--since",
        metavar="DATE",
        type=_day,
        help="the first day, such as 2026-01-31 (default: all)",
    )
    form = parser.add_mutually_exclusive_group()
    form.add_argument("--json", action="store_true", help="print the report as JSON")
    form.add_argument("--csv", metavar="FILE", help="write it for a spreadsheet; - prints it")
    form.add_argument("--html", metavar="FILE", help="write it as one page with charts")
    add_state_dir(parser)


def _day(text: str) -> str:
    try:
        return date.fromisoformat(text).isoformat()
    except ValueError:
        raise argparse.ArgumentTypeError(f"write a day as 2026-01-31, got {text!r}") from None


def execute(arguments: argparse.Namespace) -> None:
    """Print or write the report. The server need not run."""
    folder, since = administered_dir(arguments), arguments.since or ""
    try:
        others = send_command(folder, "history", since=since)
    except NotRunning:
        alone = "The history of the other two servers is missing: this one does not run."
        others = {"rows": [], "missing": [alone] if (folder / local_copy.FILE).exists() else []}
    rows = [*read_rows(folder, since), *map(Row._make, others["rows"])]
    report = summarize(rows, others["missing"])
    for sentence in report.missing:
        print(f"Warning: {sentence}", file=sys.stderr)
    if arguments.json:
        print(json.dumps(asdict(report)))
    elif arguments.csv is not None:
        # Without the mark Excel reads the file in the system's code page.
        _write(arguments.csv, as_csv(report), "utf-8-sig")
    elif arguments.html is not None:
        _write(arguments.html, as_html(report), "utf-8")
    else:
        print(as_text(report))


def _write(name: str, text: str, encoding: str) -> None:
    if name == "-":
        sys.stdout.buffer.write(text.encode())
        sys.stdout.flush()
        return
    try:
        _refuse_other_file(Path(name))
        Path(name).write_bytes(text.encode(encoding))
    except OSError as error:
        raise PalError(f"Cannot write {name}: {error.strerror}.") from error
    print(f"Wrote {name}", file=sys.stderr)


def _refuse_other_file(path: Path) -> None:
    """Keep a slip from replacing a key, the license or a database."""
    if path.is_file():
        with path.open("rb") as file:
            start = file.read(1024)
        if start and not _REPORT.match(start):
            raise ConfigError(
                f"{path} exists and is not an earlier report, so it was not replaced.",
                advice="Name another file, or delete this one.",
            )

"""``palserver reread``."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Mapping
from typing import Any

from palserver.cli.arguments import add_state_dir, administered_dir
from palserver.state.admin_channel import send_command

SUMMARY = "make the running server read its settings, license, options and certificate again"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    meaning = "also if programs lose their seats, or clients are locked out"
    parser.add_argument("--force", action="store_true", help=meaning)
    add_state_dir(parser)
    parser.add_argument("--json", action="store_true", help="print the result as JSON")


def execute(arguments: argparse.Namespace) -> None:
    """Ask the server, and print what has changed and what it serves now."""
    result = send_command(administered_dir(arguments), "reread", force=arguments.force)
    if arguments.json:
        print(json.dumps(result))
    else:
        show(result, "In force", "Changed")


def show(result: Mapping[str, Any], serves: str, changed: str) -> None:
    """Print a result under these headings. That of an earlier release has fewer members."""
    paths = [*result.get("licenses", [result["license"]]), result["options"]]
    print(f"{serves}: {' and '.join(filter(None, paths))}")
    for seats in result["summary"]:
        print(seats)
    for change in result.get("changes", ()):
        print(f"{changed}: {change}")
    for key, change in result.get("after_restart", {}).items():
        print(f"Waits for a restart: {key}, {change}.")
    for warning in [*result.get("problems", ()), *result["warnings"]]:
        print(f"Warning: {warning}", file=sys.stderr)

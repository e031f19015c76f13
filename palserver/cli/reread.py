"""``palserver reread``."""

from __future__ import annotations

import argparse
import json
import sys

from palserver.cli.arguments import add_state_dir, administered_dir
from palserver.site.admin_channel import send_command

SUMMARY = "make the running server read its license, options and certificate again"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    add_state_dir(parser)
    parser.add_argument("--json", action="store_true", help="print the result as JSON")


def execute(arguments: argparse.Namespace) -> None:
    """Ask the server, and print what it serves now."""
    result = send_command(administered_dir(arguments), "reread")
    if arguments.json:
        print(json.dumps(result))
        return
    print(f"In force: {' and '.join(filter(None, (result['license'], result['options'])))}")
    for seats in result["summary"]:
        print(seats)
    for warning in result["warnings"]:
        print(f"Warning: {warning}", file=sys.stderr)

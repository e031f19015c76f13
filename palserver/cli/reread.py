"""``palserver reread``."""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from palclient.errors import ConfigError, PalError
from palserver.cli import run
from palserver.cli.arguments import add_state_dir_argument, parse_path
from palserver.state_dir.admin_channel import ServerNotRunningError, send_command
from palserver.state_dir.directory import is_unused, last_used_state_dir

SUMMARY = "reload the running server's settings, license, options and certificate"
MOVED_STATE_DIR_ADVICE = (
    "If state-dir was changed, name the earlier folder with --state-dir to reach the server. To"
    " keep the seats and the history, stop the server and move the folder before the next start."
    " For a service, then repeat `palserver service --install`."
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    meaning = "reload even if applications would lose seats or clients would be locked out"
    parser.add_argument("--force", action="store_true", help=meaning)
    meaning = "the server's settings file, used to find its state directory"
    parser.add_argument("--config", metavar="FILE", type=parse_path, help=meaning)
    add_state_dir_argument(parser)
    parser.add_argument("--json", action="store_true", help="print the result as JSON")


def execute(arguments: argparse.Namespace) -> None:
    """Ask the server, and print what has changed and what it serves now."""
    folder = find_state_dir(arguments)
    if is_state_dir_from_file(arguments) and is_unused(folder):
        what = f"No palserver is running with the state folder {folder}, which is new."
        raise ServerNotRunningError(
            what, advice=f"{MOVED_STATE_DIR_ADVICE} If no server runs yet, start it."
        )
    if arguments.config:
        _check_is_read(arguments.config, folder)
    result = send_command(folder, "reread", force=arguments.force)
    if arguments.json:
        print(json.dumps(result))
    else:
        print_result(result, "In force", "Changed")


def find_state_dir(arguments: argparse.Namespace) -> Path:
    """Return the state folder of the server that the flags and their file mean.

    After an edit of ``state-dir`` in the file, that server still runs with its earlier folder.
    """
    named: Path | None = run.read_explicit_settings(arguments).get("state_dir")
    if named is None:
        return last_used_state_dir()
    if not arguments.state_dir and not _has_server_of(arguments.config, named):
        # The account may have no home.
        with suppress(ConfigError, OSError):
            if _has_server_of(arguments.config, usual := last_used_state_dir()):
                return usual
    return named


def is_state_dir_from_file(arguments: argparse.Namespace) -> bool:
    """Return whether the state folder comes from the settings file, where it may be edited."""
    return not arguments.state_dir and "state_dir" in run.read_explicit_settings(arguments)


def _has_server_of(config: Path, folder: Path) -> bool:
    try:
        _check_is_read(config, folder)
    except PalError:
        return False
    return True


def _check_is_read(config: Path, folder: Path) -> None:
    """Raise ConfigError unless the server reads this file. An edit would seem to be in force."""
    own = send_command(folder, "served").get("config")
    if not own or os.path.realpath(own) != os.path.realpath(config):
        instead = f"but {own}" if own else "nor any other settings file"
        raise ConfigError(
            f"The server that runs with {folder} does not read {config}, {instead}.",
            advice="Nothing was reread. Leave out --config, or name another server with"
            " --state-dir. To change to this file, start the server with this --config, or give"
            " that to `palserver service --install`.",
        )


def print_result(result: Mapping[str, Any], serves: str, changed: str) -> None:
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

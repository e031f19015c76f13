"""The command-line interface, one module per command. Exit codes and ``--json`` match palclient."""

from __future__ import annotations

import argparse
import io
import json
import os
import sys
from collections.abc import Sequence

from palclient import __version__
from palclient.errors import ConfigError, PalError
from palclient.flags import RepeatedFlagDetector, explain_overridden
from palserver.cli import (
    check,
    etcd_certificates,
    etcd_config,
    events,
    init,
    password,
    remove,
    report,
    reread,
    run,
    service,
)
from palserver.cli.arguments import RaisingArgumentParser
from palserver.state_dir.admin_channel import ServerNotRunningError

COMMANDS = {
    "init": init,
    "run": run,
    "check": check,
    "reread": reread,
    "remove": remove,
    "report": report,
    "events": events,
    "password": password,
    "service": service,
    "etcd-config": etcd_config,
    "etcd-certificates": etcd_certificates,
}

FAILED, USAGE, NO_SERVER, INTERRUPTED = 1, 2, 5, 130


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of all commands."""
    parser = RaisingArgumentParser(
        prog="palserver", description="The license server for palclient."
    )
    parser.add_argument("--version", action="version", version=f"palserver {__version__}")
    commands = parser.add_subparsers(metavar="COMMAND", required=True)
    for name, module in COMMANDS.items():
        command = commands.add_parser(
            name, help=module.SUMMARY, description=module.SUMMARY, allow_abbrev=False
        )
        module.add_arguments(command)
        command.set_defaults(execute=module.execute)
    return parser


def main(argv: Sequence[str] | None = None) -> int:
    """Run a command, and return its exit code."""
    argv = sys.argv[1:] if argv is None else argv
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace", line_buffering=True)
    try:
        arguments = _parse_args(argv)
        arguments.execute(arguments)
    except PalError as error:
        code = USAGE if isinstance(error, ConfigError) else FAILED
        return _fail(error, NO_SERVER if isinstance(error, ServerNotRunningError) else code, argv)
    except ModuleNotFoundError as error:
        advice = 'Install palclient with its extra "server": pip install ".[server]"'
        return _fail(PalError(f"palserver needs {error.name}.", advice=advice), USAGE, argv)
    except KeyboardInterrupt:
        return _fail(PalError("Interrupted."), INTERRUPTED, argv)
    except BrokenPipeError:
        # Otherwise Python reports it again when it ends.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return FAILED
    return 0


def _parse_args(argv: Sequence[str]) -> argparse.Namespace:
    parser = build_parser()
    repeated = RepeatedFlagDetector(parser)
    arguments = parser.parse_args(argv)
    arguments.overridden = list(repeated.overridden())
    for flag, value in arguments.overridden:
        print(f"Warning: {explain_overridden(flag, value)}", file=sys.stderr)
    return arguments


def _fail(error: PalError, code: int, argv: Sequence[str]) -> int:
    if "--json" in argv:
        failure = {"error": error.message, "code": error.code, "advice": error.advice}
        print(json.dumps(failure | {"exit_code": code}))
    print(error, file=sys.stderr)
    return code

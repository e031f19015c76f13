"""The command-line interface. Exit codes and ``--json`` follow palclient's conventions.

Each module in `COMMANDS` defines ``SUMMARY``, ``add_arguments`` and ``execute``. The rest are:

    arguments         arguments shared by several commands
    progress          the line that shows that a slow command is working
    settings_file     the parser and template for ``palserver.ini``
    service_settings  the platform-independent part of ``palserver service``
    windows_service   ``palserver service`` on Windows
"""

from __future__ import annotations

import argparse
import io
import json
import os
import shlex
import ssl
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from palclient import __version__
from palclient.errors import ConfigError, PalError
from palclient.messages.flags import RepeatedFlagDetector
from palclient.messages.logs import print_input_warning
from palclient.platforms.extras import format_requirement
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

EXIT_FAILURE = 1
EXIT_USAGE = 2
EXIT_NO_SERVER = 5
EXIT_INTERRUPTED = 130

FIPS_MESSAGE = "OpenSSL refuses a required algorithm, probably because of FIPS mode."
FIPS_ADVICE = "If OPENSSL_CONF names a FIPS configuration, unset it for palserver."


def build_parser() -> argparse.ArgumentParser:
    """Build the top-level argument parser, with a subparser for each command."""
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
    """Run the command in ``argv``, report any expected error, and return the exit code."""
    argv = sys.argv[1:] if argv is None else argv
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace", line_buffering=True)
    try:
        with _suspend_truststore_injection():
            arguments = _parse_args(argv)
            exit_code: int | None = arguments.execute(arguments)
    except ServerNotRunningError as error:
        return _report_error(error, EXIT_NO_SERVER, argv)
    except ConfigError as error:
        return _report_error(error, EXIT_USAGE, argv)
    except PalError as error:
        return _report_error(error, EXIT_FAILURE, argv)
    except ImportError as error:
        return _report_error(_explain_missing_extra(error), EXIT_USAGE, argv)
    except KeyboardInterrupt:
        return _report_error(PalError("Interrupted."), EXIT_INTERRUPTED, argv)
    except BrokenPipeError:
        # Discard further output, or Python reports the error again when it flushes at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return EXIT_FAILURE
    except Exception as error:
        if not _is_refused_algorithm(error):
            raise
        return _report_error(ConfigError(FIPS_MESSAGE, advice=FIPS_ADVICE), EXIT_USAGE, argv)
    return exit_code or 0


def _is_refused_algorithm(error: Exception) -> bool:
    """Return whether ``cryptography`` failed because its OpenSSL offers no such algorithm."""
    is_from_cryptography = type(error).__module__ == "cryptography.exceptions"
    return is_from_cryptography and ":unsupported:" in str(error)


@contextmanager
def _suspend_truststore_injection() -> Iterator[None]:
    """Restore `ssl.SSLContext` temporarily if truststore has replaced it, as with pip-system-certs.

    Its class is only meant for clients that trust the system's CAs. It ignores ``sslobject_class``,
    rejects clients without a certificate on Windows, and adds those CAs to the ones set for etcd.
    """
    module_name = ssl.SSLContext.__module__
    if not module_name.endswith("truststore._api"):
        yield
        return
    truststore = sys.modules[module_name]
    truststore.extract_from_ssl()
    try:
        yield
    finally:
        truststore.inject_into_ssl()  # A program that calls `main` still relies on it.


def _parse_args(argv: Sequence[str]) -> argparse.Namespace:
    """Parse the command line, warning about values that a repeated flag overrides."""
    parser = build_parser()
    repeated = RepeatedFlagDetector(parser)
    arguments = parser.parse_args(argv)
    arguments.overridden = list(repeated.overridden())
    for warning in repeated.list_warnings():
        print_input_warning(f"Warning: {warning}")
    return arguments


def _explain_missing_extra(error: ImportError) -> PalError:
    """Return an error with the command that installs or upgrades the server's dependencies."""
    join_arguments = subprocess.list2cmdline if os.name == "nt" else shlex.join
    command = f"{join_arguments([sys.executable])} -m pip install {format_requirement('server')}"
    advice = f"""Install palclient's "server" extra: {command}"""
    if isinstance(error, ModuleNotFoundError):
        return PalError(f"palserver needs {error.name}.", advice=advice)
    message = f"A package that palserver needs is too old or cannot be loaded: {error}"
    return PalError(message, advice=advice)


def _report_error(error: PalError, code: int, argv: Sequence[str]) -> int:
    if "--json" in argv:
        failure = {"error": error.message, "code": error.code, "advice": error.advice}
        print(json.dumps(failure | {"exit_code": code}))
    print(error, file=sys.stderr)
    return code

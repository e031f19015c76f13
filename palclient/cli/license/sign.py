"""``palclient license sign``: sign each line of a handwritten license template."""

from __future__ import annotations

import argparse
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from palclient.cli.arguments import file_name
from palclient.cli.exit_codes import ExitCode
from palclient.cli.license.summary import get_today, summarize_license
from palclient.cli.output import print_message, print_result
from palclient.errors import ConfigError, explain
from palclient.issuing import PublisherKey, sign_template
from palclient.licenses.file.lexer import read_decoded
from palclient.licenses.file.reader import read_license_file, read_license_text
from palclient.licenses.file.signing import check_key_path
from palclient.licenses.validation import validate_files
from palclient.text.decoding import make_line_error, reinterpret_as_cp1252
from palclient.text.diagnostics import DiagnosticLog


def add_subcommand(subparsers: Any) -> None:
    """Register the ``license sign`` subcommand and its arguments."""
    parser = subparsers.add_parser("sign", help="sign each line of a license template")
    parser.add_argument("template", metavar="TEMPLATE", type=file_name, help="the license to sign")
    parser.add_argument("file", metavar="FILE", type=file_name, help="the file to create")
    parser.add_argument(
        "--key", metavar="KEY", type=file_name, required=True, help="the key pair file"
    )
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Sign the template and write the result to a new license file.

    Raises:
        ConfigError: the key is missing, the license has errors, or the file cannot be written.
    """
    key = load_key(options.key)
    template, read_warnings = _read_template(options.template)
    text, signing_warnings = sign_template(template, key, name=options.template)
    write_license(options.file, text)
    report_written(options.file, key, [*read_warnings, *signing_warnings])
    return ExitCode.OK


def load_key(path: str) -> PublisherKey:
    """Load the publisher's key. A missing file is an error, since its name may be mistyped."""
    check_key_path(path)
    try:
        return PublisherKey.load(path)
    except ConfigError as error:
        if not isinstance(error.__cause__, FileNotFoundError):
            raise
        raise ConfigError(
            error.message,
            path=path,
            advice="Check the file name. If you have no key yet, create one with `palclient license"
            " keygen FILE`. Applications that were shipped with another key reject its licenses.",
        ) from error


def _read_template(path: str) -> tuple[str, list[str]]:
    """Read a license template, and return its text with any decoding or repair warnings."""
    log = DiagnosticLog()
    text, _, is_unicode = read_decoded(path, log)
    if log.errors:
        error = log.errors[0]
        message = error.message[:-1]  # Drop the final period.
        raise make_line_error(path, error.line, message, error.advice)
    read_warnings = []
    if not is_unicode:
        text = reinterpret_as_cp1252(text)
        read_warnings.append(
            f"{path} is not UTF-8, so it was read as Windows-1252. Check the non-ASCII characters"
            " in the new file. If they are wrong, save the template as UTF-8 and sign it again."
        )
    repair_log = DiagnosticLog()
    text = read_license_text(text, path, repair_log).text
    read_warnings += [
        f"{path}, line {warning.line}: {warning.message}" for warning in repair_log.warnings
    ]
    return text, read_warnings


def write_license(path: str, text: str) -> None:
    """Write a new license file. Raises ConfigError if it exists or cannot be written."""
    try:
        with Path(path).open("x", encoding="utf-8", newline="\n") as file:
            file.write(text)
    except OSError as error:
        raise ConfigError(
            f"{path}: cannot write the license: {explain(error)}.",
            path=path,
            advice="Choose a new file name in an existing, writable directory.",
        ) from error


def report_written(path: str, key: PublisherKey, warnings: Iterable[str]) -> None:
    """Read the new license back, and print its warnings and a summary of its features."""
    license_file = read_license_file(path)
    for warning in (*warnings, *validate_files([license_file], today=get_today()).findings):
        print_message(f"Warning: {warning}")
    for line in summarize_license(license_file):
        print_message(line)
    print_result(f"{path} written, signed by {key.public}")

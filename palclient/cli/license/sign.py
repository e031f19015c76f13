"""``palclient license sign``: sign each line of a license that was written by hand."""

from __future__ import annotations

import argparse
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from palclient.cli.arguments import file_name
from palclient.cli.exit_codes import ExitCode
from palclient.cli.output import print_message, print_result
from palclient.errors import ConfigError, explain
from palclient.issuing import PublisherKey, sign_template
from palclient.licenses.file.reader import read_license_file


def add_to(parts: Any) -> None:
    """Add the parser."""
    parser = parts.add_parser("sign", help="sign each line of a license that you have written")
    parser.add_argument("template", metavar="TEMPLATE", type=file_name, help="the license to sign")
    parser.add_argument("file", metavar="FILE", type=file_name, help="the file to create")
    parser.add_argument(
        "--key", metavar="KEY", type=file_name, required=True, help="the file of the key pair"
    )
    parser.set_defaults(run=run, parser=parser)


def run(options: argparse.Namespace) -> int:
    """Return 0 if the file was written.

    Raises:
        ConfigError: the key is missing, the license has errors, or the file cannot be written.
    """
    key, template = PublisherKey.load(options.key), read_license_file(options.template)
    text, doubts = sign_template(template.text, key, name=options.template)
    write_license(options.file, text)
    report_written(options.file, key, doubts)
    return ExitCode.OK


def write_license(path: str, text: str) -> None:
    """Create the file. Raises ConfigError."""
    try:
        with Path(path).open("x", encoding="utf-8", newline="\n") as file:
            file.write(text)
    except OSError as error:
        raise ConfigError(
            f"{path}: cannot write the license: {explain(error)}.",
            path=path,
            advice="Name a new file, in a folder that exists and that you may write.",
        ) from error


def report_written(path: str, key: PublisherKey, warnings: Iterable[str]) -> None:
    """Say that the file was written, and what may be wrong with it."""
    for warning in warnings:
        print_message(f"Warning: {warning}")
    print_result(f"{path} written, signed by {key.public}")

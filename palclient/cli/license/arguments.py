"""Argument types of the license commands, and the refusal of well-formed arguments."""

from __future__ import annotations

from argparse import ArgumentTypeError, Namespace
from datetime import date
from typing import NoReturn

from palclient.cli.exit_codes import ExitCode
from palclient.cli.output import print_message
from palclient.licenses.file.feature_lines import MONTHS


def parse_day(text: str) -> date:
    """Parse a date in ISO format (2030-12-31) or license file format (31-dec-2030)."""
    day, _, rest = text.partition("-")
    month, _, year = rest.partition("-")
    try:
        if month.lower() in MONTHS:
            return date(int(year), MONTHS.index(month.lower()) + 1, int(day))
        return date.fromisoformat(text)
    except ValueError as error:
        raise ArgumentTypeError(f"must be a date such as 2030-12-31, got {text!a}") from error


def parse_expiry(text: str) -> date | None:
    """Parse an expiry date. Return None for ``permanent``."""
    return None if text.lower() == "permanent" else parse_day(text)


def parse_public_key(text: str) -> bytes:
    """Parse a public key, as ``palclient license keygen`` prints it."""
    try:
        key = bytes.fromhex(text)
    except ValueError:
        key = b""
    if len(key) != 32:
        raise ArgumentTypeError(f"must have 64 hexadecimal digits, got {text!a}")
    return key


def refuse(options: Namespace, message: str) -> NoReturn:
    """Exit like ``parser.error``, but without the usage text, which only helps with syntax."""
    print_message(f"{options.parser.prog}: error: {message}")
    raise SystemExit(ExitCode.USAGE)

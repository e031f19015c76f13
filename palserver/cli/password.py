"""``palserver password``."""

from __future__ import annotations

import argparse
import getpass
import sys
import time
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path

from palclient.errors import ConfigError
from palclient.platforms.files import make_private_directory
from palserver.cli.arguments import add_state_dir_argument, resolve_state_dir
from palserver.state_dir.admin_channel import ServerNotRunningError, send_command
from palserver.state_dir.password import (
    MAX_PASSWORD_LENGTH,
    MIN_PASSWORD_LENGTH,
    PasswordHash,
    read_password_or_default,
    write_password,
)

SUMMARY = "set the console password, from a prompt or one line of standard input"

_UNCHANGED = "The password is unchanged."


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    parser.add_argument(
        "--remove", action="store_true", help="remove the password, which disables login"
    )
    add_state_dir_argument(parser)


def execute(arguments: argparse.Namespace) -> None:
    """Store the hash. A running server passes it on to the others of its triad."""
    folder = resolve_state_dir(arguments)
    text = None if arguments.remove else _ask()
    password = read_password_or_default(folder).with_new_password(text, time.time())
    done = f"The password is {'removed' if text is None else 'set'}"
    try:
        result = send_command(folder, "password", **asdict(password))
    except ServerNotRunningError:
        _write(folder, password)
        print(f"{done} for the state folder {folder}. No server runs with it now.")
        return
    print(f"{done}, and all sessions of the console have ended.")
    for sentence in result["missing"]:
        print(f"Warning: {sentence}", file=sys.stderr)


def _write(folder: Path, password: PasswordHash) -> None:
    try:
        make_private_directory(folder)
    except OSError as error:
        raise ConfigError(f"Cannot use the state folder {folder}: {error.strerror}.") from error
    write_password(folder, password)


def _ask() -> str:
    try:
        if sys.stdin.isatty():
            text = getpass.getpass("New password: ")
            if text != getpass.getpass("The same again: "):
                raise ConfigError("The two passwords differ.", advice=_UNCHANGED)
        else:
            text = (
                sys.stdin.buffer.readline(8 * MAX_PASSWORD_LENGTH)
                .decode("utf-8-sig")
                .rstrip("\r\n")
            )
    except EOFError:
        text = ""
    except UnicodeError:
        raise ConfigError("The password is not in UTF-8.", advice=_UNCHANGED) from None
    if not MIN_PASSWORD_LENGTH <= len(text.strip()) <= MAX_PASSWORD_LENGTH:
        wanted = f"A password must have {MIN_PASSWORD_LENGTH} to {MAX_PASSWORD_LENGTH} characters."
        raise ConfigError(wanted, advice=_UNCHANGED)
    if any(char < " " for char in text.strip()):
        wanted = "The password has a control character, which a browser cannot send."
        raise ConfigError(wanted, advice=_UNCHANGED)
    if not sys.stdin.isatty():
        for cause in _find_traces_of_shell(text.strip()):
            advice = "If that is not meant, run `palserver password` without a pipe, and type it."
            print(f"Warning: {cause} {advice}", file=sys.stderr)
    return text


def _find_traces_of_shell(text: str) -> Iterator[str]:
    """Say how a pipe may have changed the password, without quoting it."""
    # One question mark at the end is more likely that of a question.
    if "?" in text[:-1] or "\ufffd" in text:
        yield (
            "The password has a question mark. Windows PowerShell pipes one in place of each"
            " letter outside ASCII."
        )
    if text[0] == text[-1] and text[0] in "\"'":
        yield "The quotes around the password are part of it: the echo of cmd keeps them."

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
from palserver.cli.progress import show_progress
from palserver.state_dir.admin_channel import ServerNotRunningError, send_command
from palserver.state_dir.password import (
    MAX_PASSWORD_LENGTH,
    MIN_PASSWORD_LENGTH,
    PasswordHash,
    read_password_or_default,
    write_password,
)

_UNCHANGED = "The password is unchanged."


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the flags."""
    parser.add_argument(
        "--remove", action="store_true", help="remove the password, which disables login"
    )
    add_state_dir_argument(parser)


def execute(arguments: argparse.Namespace) -> None:
    """Set or remove the web console's password.

    The hash is sent to the server, which replicates it, or saved to disk if the server is stopped.
    """
    state_dir = resolve_state_dir(arguments)
    plaintext = None if arguments.remove else _read_new_password()
    password_hash = read_password_or_default(state_dir).with_new_password(plaintext, time.time())
    confirmation = f"The password is {'removed' if plaintext is None else 'set'}"
    try:
        with show_progress("Updating the password"):
            result = send_command(state_dir, "password", **asdict(password_hash))
    except ServerNotRunningError:
        _save_hash(state_dir, password_hash)
        print(f"{confirmation} for {state_dir}. No server is currently using this directory.")
        return
    print(f"{confirmation}. All console sessions have been logged out.")
    for warning in result["missing"]:  # Peers that could not be updated.
        print(f"Warning: {warning}", file=sys.stderr)


def _save_hash(state_dir: Path, password_hash: PasswordHash) -> None:
    try:
        make_private_directory(state_dir)
    except OSError as error:
        raise ConfigError(
            f"Cannot use the state directory {state_dir}: {error.strerror}."
        ) from error
    write_password(state_dir, password_hash)


def _read_new_password() -> str:
    """Read and validate a password from a prompt or a pipe. Raises ConfigError."""
    try:
        if sys.stdin.isatty():
            password = getpass.getpass("New password: ")
            if password != getpass.getpass("Confirm password: "):
                raise ConfigError("The passwords do not match.", advice=_UNCHANGED)
        else:
            line = sys.stdin.buffer.readline(8 * MAX_PASSWORD_LENGTH)
            password = line.decode("utf-8-sig").rstrip("\r\n")
    except EOFError:
        password = ""
    except UnicodeError:
        raise ConfigError("The password is not valid UTF-8.", advice=_UNCHANGED) from None
    if not MIN_PASSWORD_LENGTH <= len(password.strip()) <= MAX_PASSWORD_LENGTH:
        message = f"The password must be {MIN_PASSWORD_LENGTH} to {MAX_PASSWORD_LENGTH} characters."
        raise ConfigError(message, advice=_UNCHANGED)
    if any(char < " " for char in password.strip()):
        message = "The password contains a control character, which a browser cannot send."
        raise ConfigError(message, advice=_UNCHANGED)
    if not sys.stdin.isatty():
        for warning in _detect_shell_mangling(password.strip()):
            advice = "If this is unintended, run `palserver password` and type it at the prompt."
            print(f"Warning: {warning} {advice}", file=sys.stderr)
    return password


def _detect_shell_mangling(password: str) -> Iterator[str]:
    """Yield warnings if a shell may have altered a piped password. They never include it."""
    # A single trailing question mark is probably intentional.
    if "?" in password[:-1] or "\ufffd" in password:
        yield (
            "The password contains a question mark. Windows PowerShell replaces non-ASCII"
            " characters with question marks when piping."
        )
    if password[0] == password[-1] and password[0] in "\"'":
        yield "The password includes the surrounding quotes, which cmd's `echo` does not strip."

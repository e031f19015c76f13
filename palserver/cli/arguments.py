"""Arguments shared by several commands."""

from __future__ import annotations

__lazy_modules__ = ["palclient.errors", "palserver.state_dir.directory", "pathlib"]

import argparse
import re
from pathlib import Path
from typing import NoReturn

from palclient.errors import ConfigError
from palserver.state_dir.directory import default_state_dir, last_used_state_dir


class RaisingArgumentParser(argparse.ArgumentParser):
    """An argument parser that raises ConfigError instead of exiting."""

    def error(self, message: str) -> NoReturn:
        """Raise a usage error, with any access key redacted."""
        # Users may pass --access-key by mistake, because `palclient triad` accepts it.
        message = re.sub(r"(--access-key[ =])\S+", r"\1***", message)
        raise ConfigError(f"{self.prog}: {message}", advice=f"See `{self.prog} --help`.")


def parse_path(text: str) -> Path:
    """Make a path absolute. Symlinks are not resolved, so they can be repointed later."""
    if not text:
        raise argparse.ArgumentTypeError("the path is empty")
    return Path(text).absolute()


def add_license_argument(parser: argparse.ArgumentParser, *, required: bool = True) -> None:
    """Add the repeatable ``--license`` flag, which collects a list of paths."""
    help_text = "license file, or directory of *.dat and *.lic files; may be repeated"
    parser.add_argument(
        "--license",
        metavar="PATH",
        type=parse_path,
        action="append",
        required=required,
        help=help_text,
    )


def add_state_dir_argument(parser: argparse.ArgumentParser) -> None:
    """Add ``--state-dir``."""
    try:
        default = str(default_state_dir()).replace("%", "%%")
    except (ConfigError, OSError):  # A service account may have no accessible home directory.
        default = "none"
    help_text = f"state directory for seats, history and logs (default {default})"
    parser.add_argument("--state-dir", metavar="DIR", type=parse_path, help=help_text)


def resolve_state_dir(arguments: argparse.Namespace) -> Path:
    """Return ``--state-dir``, defaulting to the most recently used state directory."""
    return arguments.state_dir or last_used_state_dir()

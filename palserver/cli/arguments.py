"""Arguments that several commands have."""

from __future__ import annotations

import argparse
import re
from pathlib import Path
from typing import NoReturn

from palclient.errors import ConfigError
from palserver.state_dir.directory import default_state_dir, last_used_state_dir


class RaisingArgumentParser(argparse.ArgumentParser):
    """A parser whose errors are ConfigError."""

    def error(self, message: str) -> NoReturn:
        """Raise the error, without a secret."""
        # `palclient triad` has such a flag.
        message = re.sub(r"(--access-key[ =])\S+", r"\1***", message)
        raise ConfigError(f"{self.prog}: {message}", advice=f"See `{self.prog} --help`.")


def parse_path(text: str) -> Path:
    """Make a path absolute. A link stays one, so that it can lead to a new file later."""
    if not text:
        raise argparse.ArgumentTypeError("the path is empty")
    return Path(text).absolute()


def add_license_argument(parser: argparse.ArgumentParser, *, required: bool = True) -> None:
    """Add ``--license``, whose value is a list."""
    meaning = "license file, or directory of *.dat and *.lic files; may be repeated"
    parser.add_argument(
        "--license",
        metavar="PATH",
        type=parse_path,
        action="append",
        required=required,
        help=meaning,
    )


def add_state_dir_argument(parser: argparse.ArgumentParser) -> None:
    """Add ``--state-dir``."""
    try:
        default = str(default_state_dir()).replace("%", "%%")
    except (ConfigError, OSError):  # the account of a service may have no home, or a closed one
        default = "none"
    meaning = f"state directory for seats, history and logs (default {default})"
    parser.add_argument("--state-dir", metavar="DIR", type=parse_path, help=meaning)


def resolve_state_dir(arguments: argparse.Namespace) -> Path:
    """Return the state folder that was named, or that of the server which is most likely meant."""
    return arguments.state_dir or last_used_state_dir()

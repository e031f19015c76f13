"""The commands that messages recommend. Backticks show the reader where a command ends."""

import re
import sys


def format_command(arguments: str, options: str = "") -> str:
    """Return a command for a message. ``options`` is a ``Config.command_options``."""
    return f"`palclient {arguments}{options}`"


# For messages that are built before it is known which client will report them.
_ARGUMENTS = ("config", "doctor", "status --json", "status --usage")
CONFIG_COMMAND, DOCTOR_COMMAND, STATUS_COMMAND, USAGE_COMMAND = map(format_command, _ARGUMENTS)


def complete_commands(text: str, options: str) -> str:
    """Add a client's options to those commands. A command that has options stays as it is."""
    for arguments in _ARGUMENTS:
        text = text.replace(format_command(arguments), format_command(arguments, options))
    return text


def quote_argument(path: str) -> str:
    """Quote a path for use in a shell command, if necessary."""
    if sys.platform != "win32":
        # Only single quotes keep an interactive shell from expanding "!".
        path = re.sub(r'(["$`\\])', r"\\\1", path).replace("!", "\"'!'\"")
    return path if re.fullmatch(r"[\w./\\:~@%+=,-]+", path) else f'"{path}"'

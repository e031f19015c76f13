"""Generate the man page from the CLI parsers: ``python tools/man_page.py > docs/palclient.1``.

A test checks that the committed page is current. The wheel installs it for ``man palclient``.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT))

from palclient import __version__  # noqa: E402 - the tool runs without an installation
from palclient.cli import new_parser  # noqa: E402
from palclient.cli.command_specs import CommandSpec, describe_commands  # noqa: E402

ENVIRONMENT = {
    "PALCLIENT_SERVERNAME": "the license servers; overrides all INI files",
    "PALCLIENT_INI": "the INI file that sets SERVERNAME",
    "PALCLIENT_TLS, PALCLIENT_CAFILE": "whether to use TLS, and which certificates to trust",
    "PALCLIENT_PROXY": "a proxy URL, system or none",
    "PALCLIENT_ACCESS_KEY": "the access key, for servers that require one",
    "PALCLIENT_LOG": "debug, info, warning or error: log to standard error",
    "NO_COLOR": "disables colored output",
}


def man_page() -> str:
    """Return palclient's man page in roff format."""
    program, *commands = describe_commands(new_parser())
    lines = [
        f'.TH PALCLIENT 1 "" "palclient {__version__}" "User Commands"',
        ".SH NAME",
        f"palclient \\- {_escape(program.help[:1].lower() + program.help[1:].rstrip('.'))}",
        ".SH SYNOPSIS",
        ".B palclient",
        ".I COMMAND",
        "[\\fIOPTION\\fR]...",
        *_format_options(program),
        ".SH COMMANDS",
    ]
    for command in commands:
        lines += [
            f".SS {_format_synopsis(command)}",
            f"{_escape(command.help[:1].upper() + command.help[1:])}.",
            *_format_options(command),
        ]
    lines.append(".SH EXIT STATUS")
    lines += _format_definitions(_read_exit_codes())
    lines.append(".SH ENVIRONMENT")
    lines += _format_definitions(ENVIRONMENT.items())
    return "\n".join([*lines, ""])


def _format_synopsis(command: CommandSpec) -> str:
    """Return a command's usage line for roff. "PART" is the placeholder for a subcommand."""
    positional = [argument.value for argument in command.arguments if not argument.flags]
    return _escape(
        " ".join(
            [
                "palclient",
                command.full_name,
                *positional,
                *(["PART"] if command.subcommands else []),
            ]
        )
    )


def _format_options(command: CommandSpec) -> Iterator[str]:
    """Yield the roff lines for a command's options. ``--help`` is listed only at the top level."""
    for argument in command.arguments:
        if command.full_name and "--help" in argument.flags:
            continue
        value = f" \\fI{_escape(argument.value)}\\fR" if argument.value else ""
        flags = ", ".join(f"\\fB{_escape(flag)}\\fR" for flag in argument.flags)
        yield from (".TP", f"{flags}{value}".strip(), _escape(argument.help))


def _read_exit_codes() -> Iterator[tuple[str, str]]:
    """Yield (exit code, meaning) from the table in the error reference, without Markdown links."""
    page = (ROOT / "docs" / "reference" / "errors.md").read_text("utf-8")
    table = page.partition("| Exit code | Meaning |")[2].partition("\n\n")[0]
    for codes, meaning in re.findall(r"^\| (\d+) \| ([^|]+) \|", table, flags=re.MULTILINE):
        yield codes, re.sub(r"\[`?([^]`]+)`?\]\([^)]*\)", r"\1", meaning)


def _format_definitions(items: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Yield the roff lines for a list of terms and their meanings."""
    for name, meaning in items:
        yield from (".TP", f"\\fB{_escape(name)}\\fR", _escape(meaning))


def _escape(text: str) -> str:
    """Escape roff's special characters, and drop Markdown backticks."""
    escaped = text.replace("\\", "\\e").replace("-", "\\-").replace("`", "")
    return f"\\&{escaped}" if escaped[:1] in {".", "'"} else escaped


if __name__ == "__main__":
    sys.stdout.write(man_page())

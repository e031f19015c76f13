"""Adjust argparse: detect repeated flags, of which it keeps only the last, and turn off colors."""

from __future__ import annotations

__lazy_modules__ = ["palclient.messages.secrecy"]  # Only command lines use this module.

import argparse
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

from palclient.messages.secrecy import hide_secrets, register_safe_path

FILE_METAVARS = frozenset({"FILE", "FILE.csv", "JOURNAL", "PATH", "REPORT", "ZIP"})
DIRECTORY_METAVARS = frozenset({"DIR"})
"""The metavars of options that take a file or a directory."""


def disable_colors(parser: argparse.ArgumentParser) -> None:
    """Turn off the colors of Python 3.14 and later, before subparsers inherit the setting.

    Their escape codes would end up in JSON errors, and loading them slows down ``--help``.
    """
    parser.color = False  # type: ignore[attr-defined]


class _ParsedArgument(NamedTuple):
    """One use of a flag or positional argument, as typed (``text``) and as converted."""

    action: argparse.Action
    text: str
    value: Any


class RepeatedFlagDetector:
    """Records the arguments that a parser and its subcommands parse, to find repeated flags."""

    def __init__(self, parser: argparse.ArgumentParser) -> None:
        self._arguments: list[_ParsedArgument] = []
        self._instrument(parser)

    def list_names(self) -> list[str]:
        """Return the flags and the names of the positional arguments, in command-line order."""
        return [_get_name(argument.action) for argument in self._arguments]

    def list_warnings(self) -> list[str]:
        """Return a warning for each value that a later use of the same flag overrode."""
        warnings = (
            explain_overridden(_get_name(argument.action), _describe_value(argument))
            for argument in self._find_overridden()
        )
        return list(dict.fromkeys(warnings))

    def list_conflicts(self) -> list[str]:
        """Return the flags that store a single value, but were given different ones."""
        flags = (_get_name(argument.action) for argument in self._find_overridden())
        return list(dict.fromkeys(flags))

    def overridden(self) -> Iterator[tuple[str, Any]]:
        """Yield (flag, path) for each overridden path. palserver copies them into service units."""
        yield from dict.fromkeys(
            (_get_name(argument.action), argument.value)
            for argument in self._find_overridden()
            if _takes_single_path(argument.action)
        )

    def _find_overridden(self) -> Iterator[_ParsedArgument]:
        last_uses = {argument.action: argument for argument in self._arguments}
        for argument in self._arguments:
            last_use = last_uses[argument.action]
            is_effective = argument is last_use or argument.value == last_use.value
            if _keeps_last_value(argument.action) and not is_effective:
                yield argument

    def _instrument(self, parser: argparse.ArgumentParser) -> None:
        """Record each argument when the parser or one of its subcommands converts it."""
        # argparse has no public API for listing a parser's actions, or for observing their use.
        actions = parser._actions  # noqa: SLF001
        convert = parser._get_values  # noqa: SLF001

        def convert_and_record(action: argparse.Action, arg_strings: list[str]) -> Any:
            text = " ".join(arg_strings)
            if _takes_single_path(action):
                register_safe_path(text)
            value = convert(action, arg_strings)
            if action.dest == argparse.SUPPRESS:  # A subcommand, which has its own parser.
                return value
            # Other spellings of a flag, such as --verify=master, share its destination.
            main_action = next(other for other in actions if other.dest == action.dest)
            stored_value = value if arg_strings else action.const
            self._arguments.append(_ParsedArgument(main_action, text, stored_value))
            return value

        parser._get_values = convert_and_record  # type: ignore[method-assign]  # noqa: SLF001
        for action in actions:
            if isinstance(action, argparse._SubParsersAction):  # noqa: SLF001
                for command in set(action.choices.values()):
                    self._instrument(command)


def _get_name(action: argparse.Action) -> str:
    return "/".join(action.option_strings) or action.dest


def _describe_value(argument: _ParsedArgument) -> str:
    """Return how a warning refers to an overridden value."""
    if _takes_single_path(argument.action):
        return str(argument.value)
    # `hide_secrets` cannot recognize every key, or a password in a URL.
    is_url = re.search("://|:.*@", argument.text)
    may_be_secret = is_url or re.search("KEY|URL", str(argument.action.metavar))
    is_readable = argument.text.strip() and argument.text.isprintable()
    if may_be_secret or not is_readable:
        return "the earlier one"
    return hide_secrets(argument.text)


def _keeps_last_value(action: argparse.Action) -> bool:
    return isinstance(action, argparse._StoreAction | argparse._StoreConstAction)  # noqa: SLF001


def _takes_single_path(action: argparse.Action) -> bool:
    return (
        isinstance(action, argparse._StoreAction)  # noqa: SLF001
        and bool(action.option_strings)
        and action.nargs is None
        and (action.metavar in FILE_METAVARS | DIRECTORY_METAVARS or _is_file_name(action.type))
    )


def _is_file_name(parse: object) -> bool:
    return getattr(parse, "__name__", "") == "file_name"


def explain_overridden(flag: str, value: object) -> str:
    """Return the warning for a value that was overridden by a repeated flag."""
    value = hide_secrets(str(value))
    return f"{flag} was given more than once. Only the last value is used, so {value} is ignored."

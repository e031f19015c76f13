"""Warn when a redirect replaces a triad with one server.

``--from-host oak --to 6200@yew`` reads like a substitution, but replaces the whole value.
"""

from __future__ import annotations

import argparse
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress

from palclient.cli.output import quote_argument
from palclient.errors import ServerNameError
from palclient.formats.servername import parse_servername
from palclient.models import ServerName
from palclient.redirect.hosts import matches_host_pattern, parse_host_pattern
from palclient.secrecy import hide_secrets

_MAX_PATHS_SHOWN = 10  # A shell pattern may have expanded to thousands.
_WRONG_SEPARATOR = re.compile(r";|(?<=[\w\]])\s+(?=[0-9]*@)")


def warn_about_replaced_triads(
    old_values: Iterable[str], options: argparse.Namespace
) -> Iterator[str]:
    """Yield at most one warning. Its example is the most common triad among ``old_values``."""
    if options.to is None or parse_servername(options.to).is_triad:
        return
    triads = {
        value: triad
        for value, _ in Counter(old_values).most_common()
        if (triad := _parse_triad(value))
    }
    if not triads:
        return
    old_value, triad = next(iter(triads.items()))
    problem = f"--to replaces all three servers of {triad} with the single server {options.to}."
    undo = "" if options.dry_run or options.check else "undo this run and "
    new_triad = _replace_member(triad, options)
    if new_triad is None:
        yield f"{problem} To replace only one member, {undo}list all three servers in --to."
    else:
        repeat = " a command like this for each old value" if len(triads) > 1 else ""
        command = _format_command(hide_secrets(old_value), new_triad, options)
        yield f"{problem} To replace only the selected member, {undo}use{repeat}: {command}"


def _parse_triad(value: str) -> ServerName | None:
    """Parse a list of three servers, even with a trailing comment or the wrong separators."""
    for text in (re.split("[;#]", value)[0], value):
        with suppress(ServerNameError):
            servername = parse_servername(_WRONG_SEPARATOR.sub(",", text).strip(", "))
            if servername.is_triad:
                return servername
    return None


def _replace_member(triad: ServerName, options: argparse.Namespace) -> str | None:
    """Return the triad with ``--to`` in place of the one member that ``--from-host`` selects.

    Returns None if there is no single such member, or if ``--to`` is already in the triad.
    """
    patterns = list(map(parse_host_pattern, options.from_host))
    members = list(map(str, triad.endpoints))
    selected = [
        member
        for member in members
        if any(matches_host_pattern(member, pattern) for pattern in patterns)
    ]
    if len(selected) != 1 or options.to.lower() in map(str.lower, members):
        return None
    return ",".join(options.to if member in selected else member for member in members)


def _format_command(old_value: str, new_value: str, options: argparse.Namespace) -> str:
    """Return the command that replaces one exact value, in the same files as this run."""
    paths = options.paths if len(options.paths) <= _MAX_PATHS_SHOWN else ["PATH..."]
    words = [options.parser.prog, *map(quote_argument, paths)]
    selection = {
        "--list": options.lists,
        "--only-failed": [options.only_failed] if options.only_failed else [],
        "--ini-name": options.ini_name,
        "--registry": options.registry,
    }
    for flag, values in selection.items():
        words += [f"{flag} {quote_argument(value)}" for value in values]
    switches = {
        "--every-user": options.every_user,
        "--allow-group-change": options.allow_group_change,
        "--preserve-mtime": options.preserve_mtime,
        # A preview must not suggest a command that writes.
        "--dry-run": options.dry_run,
        "--check": options.check,
    }
    words += [flag for flag, is_set in switches.items() if is_set]
    # A value's comment can contain anything, and no quoting is safe in every shell.
    if not re.fullmatch(r"[\w@.,;:\[\] -]+", old_value):
        old_value = "OLD_VALUE"
    # Always quoted, because "," and "@" are operators in PowerShell.
    return " ".join([*words, f'--from "{old_value}" --to "{new_value}"'])

"""``palserver remove``."""

from __future__ import annotations

import argparse
import json
import sys
from functools import partial

from palclient.errors import PalError
from palclient.text.excerpt import escape_as_word, escape_unprintable
from palserver.cli.arguments import add_state_dir_argument, resolve_state_dir
from palserver.state_dir.admin_channel import send_command

SUMMARY = "release a user's seats"

MAX_SUGGESTIONS = 3

_FORCE_ADVICE = (
    "Add --force to release it on the server. The borrower can still use it until it expires."
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    parser.add_argument("feature", metavar="FEATURE")
    parser.add_argument("user", metavar="USER", help="user name, or USER@HOST")
    parser.add_argument("host", metavar="HOST", nargs="?", help="host name (default: all hosts)")
    parser.add_argument("--force", action="store_true", help="also release borrowed seats")
    add_state_dir_argument(parser)
    parser.add_argument("--json", action="store_true", help="print the result as JSON")


def execute(arguments: argparse.Namespace) -> None:
    """Ask the server, and print what it has freed. Raises PalError if that is nothing."""
    feature, user, host = arguments.feature, arguments.user, arguments.host
    folder = resolve_state_dir(arguments)
    remove = partial(send_command, folder, "remove", feature=feature, force=arguments.force)
    result = remove(user=user, host=host)
    # USER@HOST, as `status --usage` prints it. A user's own name may have an @, so that goes first.
    if host is None and "@" in user and not any(result.values()):
        user, _, host = user.rpartition("@")
        result = remove(user=user, host=host)
    who = f"{user}@{host}" if host else user
    borrowed = PalError(f"{who} has borrowed a seat of {feature}.", advice=_FORCE_ADVICE)
    if not result["removed"]:
        if result["borrowed"]:
            raise borrowed
        advice = "`palclient status --usage` lists the holders."
        if similar := result["similar"][:MAX_SUGGESTIONS]:
            names = " or ".join(f'"{one}" on "{on}"' for one, on in similar)
            advice = f"Did you mean {escape_unprintable(names)}?"
        raise PalError(f"{who} holds no seat of {feature}.", advice=advice)
    if result["borrowed"]:
        print(borrowed, file=sys.stderr)
    if arguments.json:
        print(json.dumps(result))
        return
    for each in result["removed"]:
        holder, seats = escape_as_word("{user}@{host}".format_map(each["holder"])), each["count"]
        print(f"Removed {holder}: {seats} seat{'s' * (seats != 1)} of {feature}")

"""``palserver remove``."""

from __future__ import annotations

import argparse
import json
import sys
from functools import partial

from palclient.errors import PalError
from palclient.platforms.machine import decode_system_name
from palclient.text.excerpt import escape_as_word, escape_unprintable
from palserver.cli.arguments import add_state_dir_argument, resolve_state_dir
from palserver.cli.progress import show_progress
from palserver.state_dir.admin_channel import send_command

MAX_SUGGESTIONS = 3

_FORCE_ADVICE = (
    "Add --force to release it on the server. The borrower can still use it until it expires."
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    parser.add_argument("feature", metavar="FEATURE", help="feature name")
    add_name = partial(parser.add_argument, type=decode_system_name)
    add_name("user", metavar="USER", help="user name, or USER@HOST")
    add_name("host", metavar="HOST", nargs="?", help="host name (default: all hosts)")
    parser.add_argument("--force", action="store_true", help="also release borrowed seats")
    add_state_dir_argument(parser)
    parser.add_argument("--json", action="store_true", help="print the result as JSON")


def execute(arguments: argparse.Namespace) -> None:
    """Release a user's seats on the server and list them. Raises PalError if none is released."""
    feature = arguments.feature
    user = arguments.user
    host = arguments.host
    state_dir = resolve_state_dir(arguments)
    remove = partial(send_command, state_dir, "remove", feature=feature, force=arguments.force)
    with show_progress("Releasing seats"):
        result = remove(user=user, host=host)
        # A user name may itself contain "@", so only treat it as USER@HOST if nothing matched.
        if host is None and "@" in user and not any(result.values()):
            user, _, host = user.rpartition("@")
            result = remove(user=user, host=host)
    target = f"{user}@{host}" if host else user
    if result["borrowed"]:  # Seats borrowed for offline use are skipped without --force.
        error = PalError(f"{target} has borrowed a seat of {feature}.", advice=_FORCE_ADVICE)
        if not result["removed"]:
            raise error
        print(error, file=sys.stderr)
    if not result["removed"]:
        advice = _suggest_holders(result["similar"][:MAX_SUGGESTIONS])
        raise PalError(f"User {target} holds no seat of the feature {feature}.", advice=advice)
    if arguments.json:
        print(json.dumps(result))
        return
    for checkout in result["removed"]:
        holder = escape_as_word("{user}@{host}".format_map(checkout["holder"]))
        seats = checkout["count"]
        print(f"Removed {holder}: {seats} seat{'s' * (seats != 1)} of {feature}")


def _suggest_holders(similar: list[list[str]]) -> str:
    if not similar:
        return "Run `palclient status --usage` on a client to list the holders."
    names = " or ".join(f'"{user}" on "{host}"' for user, host in similar)
    return f"Did you mean {escape_unprintable(names)}?"

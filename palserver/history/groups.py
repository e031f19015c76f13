"""The use by department: by the GROUP and HOST_GROUP lines of the options file.

The history has users and hosts, and no groups. So a report can apply today's lines to the past.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from palclient.errors import ConfigError, explain
from palclient.licenses.options.names import is_like_address
from palclient.licenses.options.reader import OptionsFile, make_matcher, read_options_file
from palserver.history.usage_counter import ALL_USERS, UsageRow
from palserver.model.addresses import normalize_ip_address
from palserver.model.timing import HOUR_S
from palserver.state_dir.json_file import read_json, write_json

GROUPS_FILE = "groups.json"

NO_GROUP = "(no group)"


def has_host_groups(options: OptionsFile | None) -> bool:
    """Return whether a report by group needs the use by host."""
    return options is not None and any(each.kind == "HOST_GROUP" for each in options.groups)


def host_key(address: str, host: object) -> str:
    """Return what stands for the user in a row by host. A HOST_GROUP may name either part."""
    return f"{address} {host}"


def save_groups(folder: Path, options: OptionsFile | None) -> None:
    """Keep the options that are in force, for a report while the server is stopped. Blocks."""
    with suppress(OSError):  # the history warns of a full disk
        if options and options.groups:
            write_json(folder / GROUPS_FILE, {"version": 1, "options": options.text}, flush=False)
        else:
            (folder / GROUPS_FILE).unlink(missing_ok=True)


def load_groups(folder: Path) -> OptionsFile:
    """Return what `save_groups` has kept. Blocks. Raises ConfigError."""
    try:
        return read_options_file(
            read_json(folder / GROUPS_FILE)["options"].encode(errors="replace")
        )
    except FileNotFoundError:
        raise ConfigError(
            f"The server of {folder} has no GROUP or HOST_GROUP line in force.",
            advice="Add lines such as `GROUP design ann bob` to its options file, and run"
            " `palserver reread`. A server of 0.3.0 must be upgraded first.",
        ) from None
    except (OSError, ValueError, LookupError, TypeError, AttributeError) as error:
        cause = explain(error) if isinstance(error, OSError) else "it is damaged"
        raise ConfigError(
            f"Cannot read {folder / GROUPS_FILE}: {cause}.",
            advice="Run this as the user of the server. `palserver reread` writes the file again.",
        ) from error


def summarize_by_group(
    options: OptionsFile, rows: Sequence[UsageRow], host_rows: Sequence[UsageRow]
) -> list[dict[str, Any]]:
    """Return a line for each feature and group, the most hours first.

    A user or host counts in each of its groups. No line has a peak: those of the members do not
    add up to one.
    """
    all_s = defaultdict[str, float](float)
    for row in rows:
        all_s[row.feature] += row.seat_s if row.user == ALL_USERS else 0.0
    by_user = [row for row in rows if row.user != ALL_USERS]
    lines = [
        {
            "feature": feature,
            "type": kind,
            "group": name,
            "hours": round(sum(row.seat_s for row in own) / HOUR_S, 6),
            "percent": round(100 * sum(row.seat_s for row in own) / (all_s[feature] or 1), 2),
            "checkouts": sum(row.checkouts for row in own),
            "denials": sum(row.denials for row in own),
            "no_seat": sum(row.no_seat for row in own),
            "queued": sum(row.queued for row in own),
        }
        for kind, members in (("GROUP", by_user), ("HOST_GROUP", host_rows))
        for (feature, name), own in _sort_into_groups(options, kind, members).items()
    ]
    return sorted(lines, key=lambda e: (e["feature"], e["type"], -e["hours"], e["group"]))


def _sort_into_groups(
    options: OptionsFile, kind: str, rows: Iterable[UsageRow]
) -> Mapping[tuple[str, str], list[UsageRow]]:
    """Return the rows by feature and group; nothing if the file has no group of this kind."""
    targets = [(each.kind, each.name) for each in options.groups if each.kind == kind]
    matcher, found = make_matcher(options, targets), defaultdict(list)

    @cache
    def groups_of(member: str) -> list[str]:
        address, _, host = member.partition(" ")
        # As in the rules: the client chooses its host name, so it cannot stand for an address.
        host = "" if address and is_like_address(host) else host
        client = {"user": member, "host": host, "address": normalize_ip_address(address)}
        return [name for _, name in matcher.find(client)] or [NO_GROUP]

    for row in rows if targets else ():
        for name in groups_of(row.user):
            found[row.feature, name].append(row)
    return found


def check_host_coverage(rows: Sequence[UsageRow], host_rows: Sequence[UsageRow]) -> Iterator[str]:
    """Say so if a part of the use was recorded without its hosts."""
    totals = [row for row in rows if row.user == ALL_USERS]
    lacks_time = (
        sum(row.seat_s for row in host_rows) < 0.99 * sum(row.seat_s for row in totals) - 60
    )
    if lacks_time or sum(row.checkouts for row in host_rows) < sum(row.checkouts for row in totals):
        yield (
            "The lines of HOST_GROUP lack some use. Hosts are recorded only while the options"
            " file has such a line, and not by a server of 0.3.0."
        )

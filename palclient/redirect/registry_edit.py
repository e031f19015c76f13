"""Compute the new license search path for a registry value, without any I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from palclient.formats.search_path import (
    find_server_entries,
    is_file_entry,
    replace_entries,
    with_port,
)
from palclient.messages.secrecy import hide_secrets
from palclient.redirect.partial_triads import explain_partial_triad
from palclient.redirect.request import ServerNameEditOptions, normalize_servername
from palclient.redirect.results import FileOutcome, Status, ValueChange, Why, sha256
from palclient.text.excerpt import escape_unprintable

_MAX_VALUE_LENGTH = 32_767  # the limit for a Windows environment variable


def plan_value_change(
    path: str, target: str, value: object, request: ServerNameEditOptions
) -> ValueChange | FileOutcome:
    """Plan the change to a registry value's server list, or return why there is none."""
    if not isinstance(value, str):
        reason = "its type is neither REG_SZ nor REG_EXPAND_SZ"
        return FileOutcome(path=path, status=Status.FAILED, why=Why.UNUSABLE, reason=reason)
    try:
        servers = find_server_entries(value)
    except ValueError as error:
        return FileOutcome(
            path=path, status=Status.FAILED, why=Why.UNUSABLE, reason=str(error), old=value
        )
    in_old_lists = set(_find_old_lists(servers, request.old_values))
    selected = {
        index: entry
        for index, entry in servers.items()
        if request.matches(entry, is_in_old_list=index in in_old_lists)
    }
    for index, entry in selected.items():
        if index not in in_old_lists and (reason := explain_partial_triad(entry, request)):
            return FileOutcome(
                path=path, status=Status.FAILED, why=Why.AMBIGUOUS, reason=reason, old=value
            )
    if selected:
        new_value = replace_entries(value, _compute_replacements(selected, request))
        if new_value == value:
            return FileOutcome(path=path, status=Status.RIGHT, old=value, new=value)
        return make_value_change(path, target, value, new_value, with_diff=request.with_diff)
    masked_value = hide_secrets(value)
    if servers:
        why = Why.OTHER_SERVERNAME
        reason = f"it is {masked_value!a}, which --from and --from-host do not name"
    else:
        why = Why.NO_SERVERNAME
        reason = f"{masked_value!a} names no server"
    return FileOutcome(path=path, status=Status.SKIPPED, why=why, reason=reason, old=value)


def make_value_change(
    path: str, target: str, old: str, new: str, *, with_diff: bool
) -> ValueChange:
    """Build the change that sets a registry value from ``old`` to ``new``."""
    before, after = (escape_unprintable(text, limit=_MAX_VALUE_LENGTH) for text in (old, new))
    return ValueChange(
        path=path,
        target=target,
        line=0,
        old=old,
        new=new,
        splices=(),
        old_sha256=hash_value(old),
        new_sha256=hash_value(new),
        diff=f"@@ -1,1 +1,1 @@\n-{before}\n+{after}\n" if with_diff else "",
    )


def hash_value(text: str) -> str:
    """Return the SHA-256 digest of a registry value, which may contain lone surrogates."""
    return sha256(text.encode("utf-8", "surrogatepass"))


def _find_old_lists(servers: dict[int, str], old_values: Iterable[str]) -> Iterator[int]:
    """Yield the indexes of the server entries that make up a ``--from`` search path."""
    indexes = list(servers)
    entries = [normalize_servername(entry) for entry in servers.values()]
    for old_value in old_values:
        # A --from value may list several servers and files. Its servers must match consecutively.
        sequence = [
            normalize_servername(entry)
            for entry in old_value.split(";")
            if entry and not is_file_entry(entry)
        ]
        for start in range(len(entries)):
            end = start + len(sequence)
            if entries[start:end] == sequence:
                yield from indexes[start:end]


def _compute_replacements(
    selected: dict[int, str], request: ServerNameEditOptions
) -> dict[int, str | None]:
    """Map the index of each selected server entry to its new text, or to None to remove it."""
    if request.port is not None:
        return {index: with_port(entry, request.port) for index, entry in selected.items()}
    # The new servers replace the first entry, and the other entries are removed.
    replacements: dict[int, str | None] = dict.fromkeys(selected)
    first_index = min(selected)
    new_entry = str(request.to)
    is_up_to_date = normalize_servername(selected[first_index]) == normalize_servername(new_entry)
    replacements[first_index] = selected[first_index] if is_up_to_date else new_entry
    return replacements

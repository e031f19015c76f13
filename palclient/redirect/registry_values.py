"""Read, write and restore the registry values that name license servers."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from palclient.errors import explain
from palclient.formats.registry_names import list_registry_keys
from palclient.platforms import registry as system
from palclient.redirect.registry_edit import hash_value, make_value_change, plan_value_change
from palclient.redirect.request import ServerNameEditOptions
from palclient.redirect.results import (
    FileChange,
    FileOutcome,
    Status,
    ValueChange,
    Why,
    make_outcome,
)


def plan_value_changes(
    variables: Sequence[str], request: ServerNameEditOptions, *, every_user: bool
) -> Iterator[ValueChange | FileOutcome]:
    """Plan the change to each registry value named in ``variables``, without writing anything."""
    registry = _get_registry()
    current_user = registry.get_user()
    users = [current_user]
    if every_user:
        users += [user for user in registry.list_users() if user != current_user]
    # Record HKU\<SID> rather than HKCU, because another user may undo the run.
    for key in list_registry_keys(rf"HKU\{user}" for user in users):
        for name in variables:
            target = rf"{key}\{name}"
            path = _to_hkcu_path(target)
            try:
                value = _read_value(path)
                if value is not None:
                    yield plan_value_change(path, target, value, request)
            except OSError as error:
                yield _make_failure_outcome(path, error)


def write_value(change: FileChange, is_wanted: Callable[[], bool]) -> FileOutcome | None:
    """Write a registry value, unless it has been modified since the change was planned.

    Returns None if ``is_wanted`` cancels the write by returning False.
    """
    try:
        path = _to_hkcu_path(change.target)
        if _read_value(path) != change.old:
            reason = "somebody else has changed the value since it was read"
            return make_outcome(change, Status.SKIPPED, Why.CHANGED_SINCE, reason)
        if not is_wanted():
            return None
        key, _, name = path.rpartition("\\")
        _get_registry().replace(key, name, change.new)
    except OSError as error:
        return replace(_make_failure_outcome(change.path, error), old=change.old, new=change.new)
    return make_outcome(change, Status.CHANGED)


def plan_value_restore(
    history: Sequence[FileChange], *, with_diff: bool
) -> ValueChange | FileOutcome:
    """Plan the change that restores a registry value, unless someone else has modified it."""
    target = history[0].target
    original = history[0].old
    try:
        path = _to_hkcu_path(target)
        current = _read_value(path)
    except OSError as error:
        return _make_failure_outcome(target, error)
    if current == original:
        return FileOutcome(path=path, status=Status.RIGHT, old=original, new=original)
    # It is only safe to restore the value if reverting our own changes leads to the original.
    reverted = current
    for change in reversed(history):
        if reverted == change.new:
            reverted = change.old
    if reverted == original:
        return make_value_change(path, target, str(current), original, with_diff=with_diff)
    if current is None and path.startswith("HKU"):
        reason = "its user is not logged on, or the value was removed"
    else:
        reason = "somebody else has changed the value since the run that is to be undone"
        reason += f"; before that run, it was {original}"
    outcome = FileOutcome(path=path, status=Status.SKIPPED, why=Why.CHANGED_SINCE, reason=reason)
    return replace(outcome, old=history[-1].new, new=original)


def read_value_digest(change: FileChange) -> str | None:
    """Return the digest of the current value, or None if it is not a string. Raises OSError."""
    value = _read_value(_to_hkcu_path(change.target))
    return hash_value(value) if isinstance(value, str) else None


def _get_registry() -> system.Registry:
    registry = system.get_registry()
    if registry is None:
        raise OSError(errno.ENOSYS, "only Windows has a registry")
    return registry


def _to_hkcu_path(target: str) -> str:
    return target.replace(f"HKU\\{_get_registry().get_user()}\\", "HKCU\\")


def _read_value(path: str) -> object:
    key, _, name = path.rpartition("\\")
    values = _get_registry().read(key)
    return next((value for value_name, value in values.items() if value_name.upper() == name), None)


def _make_failure_outcome(path: str, error: OSError) -> FileOutcome:
    advice = "; run the tool as an administrator" if isinstance(error, PermissionError) else ""
    reason = explain(error) + advice
    return FileOutcome(path=path, status=Status.FAILED, why=Why.SYSTEM, reason=reason)

"""Explain what a directory search missed: file names without a match, and skipped directories."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Iterator
from pathlib import PurePath

from palclient.formats.ini import INI_NAMES
from palclient.redirect.file_batches import BatchLimits
from palclient.redirect.request import normalize_file_name
from palclient.redirect.worker_pool import TimeoutResult, TimeoutWorkerPool
from palclient.text.excerpt import escape_unprintable, format_excerpt


def describe_missing_names(ini_names: Collection[str], paths: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each of ``ini_names`` that none of the files has."""
    if not ini_names:
        return
    file_names = set(map(normalize_file_name, paths))
    if not file_names.isdisjoint(map(normalize_file_name, ini_names)):
        # A default name is not a typo, and most sites have files with only one of the two.
        file_names.update(map(normalize_file_name, INI_NAMES))
    for name in ini_names:
        if normalize_file_name(name) not in file_names:
            yield (
                f"No file named '{format_excerpt(name)}' was found. --ini-name needs the exact"
                " name, including its extension."
            )


def describe_system_directories(skipped: Collection[str], trees: Iterable[str]) -> Iterator[str]:
    """Yield one warning for the skipped directories, except those that were also arguments."""
    if not skipped:
        return
    searched = {PurePath(os.path.abspath(tree)) for tree in trees}
    paths = [path for path in skipped if PurePath(os.path.abspath(path)) not in searched]
    if paths:
        others = f" and {len(paths) - 1} more" if len(paths) > 1 else ""
        yield escape_unprintable(
            f"Snapshot and system directories were not searched: {min(paths)}{others}. To include"
            " one, name it as an argument."
        )


def describe_outside_links(
    links: Collection[str], trees: Collection[str], limits: BatchLimits
) -> Iterator[str]:
    """Yield a warning for each link to a directory outside all of the searched ``trees``.

    Blocks while it resolves the links. Call this after the search, so that a link to an offline
    machine cannot make the files beside it time out.
    """
    if not links:
        return
    pool: TimeoutWorkerPool[str, PurePath | None] = limits.pool(
        lambda path, _: _resolve_directory(path), str
    )
    pool.add_all(dict.fromkeys([*trees, *links]))
    targets = dict(pool.results())
    searched = {targets[tree] for tree in trees}
    for link in sorted(links):
        target = targets[link]
        if isinstance(target, TimeoutResult):
            destination = "a location that does not respond"
        elif target is not None and searched.isdisjoint((target, *target.parents)):
            destination = str(target)
        else:
            continue
        yield escape_unprintable(
            f"{link} was not searched, because it is a link to {destination}. To include it, name"
            " it as an argument."
        )


def _resolve_directory(path: str) -> PurePath | None:
    """Return the real path of a directory, or None for anything else."""
    try:
        return PurePath(os.path.realpath(path)) if os.path.isdir(path or ".") else None
    except OSError:  # Some Windows file systems cannot report a real path.
        return None

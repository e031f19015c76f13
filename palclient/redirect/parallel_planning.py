"""Read many files in parallel, and plan the change to each."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Generator, Iterable, Sequence
from contextlib import closing
from operator import itemgetter
from typing import NamedTuple

from palclient.platforms.atomic_write import WriteOptions
from palclient.redirect.advisories import merge_added_key_warnings
from palclient.redirect.apply import plan_restore
from palclient.redirect.discovery import (
    CandidatePath,
    DiscoveredPath,
    OfflinePath,
    VisitResult,
    make_nothing_found_outcome,
    visit_path,
)
from palclient.redirect.file_batches import BatchLimits, ProgressCallback, run_changes
from palclient.redirect.missing_files import make_mount_point_outcome
from palclient.redirect.mount_points import find_empty_mount_points
from palclient.redirect.request import ServerNameEditOptions
from palclient.redirect.results import FileChange, FileOutcome
from palclient.redirect.search_gaps import (
    describe_missing_names,
    describe_outside_links,
    describe_system_directories,
)
from palclient.redirect.worker_pool import TimeoutResult, TimeoutWorkerPool

Result = FileChange | FileOutcome


class _PlannedFile(NamedTuple):
    argument_index: int
    result: Result
    is_discovered: bool  # found by a directory search, rather than selected by the user


class _SearchExtent:
    """The top directories of a search, and the links and subdirectories that it skipped."""

    def __init__(self) -> None:
        self.trees: set[str] = set()
        self.links: set[str] = set()
        self.system_directories: set[str] = set()
        self.possible_mount_points = defaultdict[str, list[CandidatePath]](list)

    def record_visit(self, candidate: CandidatePath, visit: VisitResult) -> None:
        self.links.update(visit.links)
        self.system_directories.update(visit.system_directories)
        if not candidate.is_tree:
            self.trees.update(child.path for child in visit.candidates if child.is_tree)
        if self._may_list_computers(candidate):
            for child in visit.candidates:
                if child.path != candidate.path:
                    self.possible_mount_points[child.path].append(child)
        elif candidate.is_explicit and not candidate.is_from_pattern and visit.candidates:
            # A shell may have expanded a pattern to one argument for each computer.
            self.possible_mount_points[candidate.path.rstrip(f"/{os.sep}")].append(candidate)

    def _may_list_computers(self, candidate: CandidatePath) -> bool:
        """Return whether a visit lists an argument, or matches a pattern's part before ``**``."""
        if candidate.is_tree:
            is_pattern_match = candidate.is_from_pattern and candidate.is_discovered
            return candidate.path in self.trees and not is_pattern_match
        is_inside_tree = candidate.is_recursive and "**" not in candidate.parts
        return bool(candidate.parts) and not is_inside_tree


class SearchResult(NamedTuple):
    """The plan for each file, and warnings about the whole run."""

    results: tuple[Result, ...]
    explicit_paths: frozenset[str]  # selected by the user, rather than by a directory search
    notes: tuple[str, ...]


def plan_files(
    paths: Iterable[str],
    request: ServerNameEditOptions,
    limits: BatchLimits,
    on_progress: ProgressCallback | None,
    *,
    is_one_computer: bool = False,
) -> SearchResult:
    """Plan the change to each file under ``paths``, without duplicates and in argument order.

    With ``is_one_computer``, empty directories are not suspected of being offline computers.
    """
    extent = _SearchExtent()
    with closing(_search_and_plan(paths, request, limits, on_progress, extent)) as search:
        files = list(search)
    if not is_one_computer:
        files = _fail_empty_mount_points(files, extent, limits)
    files.sort(key=lambda file: (file.argument_index, file.result.path))
    explicit_results = [file.result for file in files if not file.is_discovered]
    explicit_aliases = {alias for result in explicit_results for alias in _list_aliases(result)}
    results_by_real_path: dict[str, Result] = {}
    for _, result, is_discovered in files:
        # An explicit selection wins over a directory search, which might skip the same file.
        may_be_duplicate = is_discovered and bool(explicit_aliases)
        if may_be_duplicate and not explicit_aliases.isdisjoint(_list_aliases(result)):
            continue
        # A file that is reachable through several paths is only changed through the first.
        results_by_real_path.setdefault(_get_real_path(result), result)
    explicit_paths = frozenset(result.path for result in explicit_results)
    results = list(results_by_real_path.values())
    notes = merge_added_key_warnings(results)
    if files:  # There are none if nothing is left to retry.
        notes += describe_missing_names(request.ini_names, (file.result.path for file in files))
        notes += describe_system_directories(extent.system_directories, extent.trees)
        notes += describe_outside_links(extent.links, extent.trees, limits)
    return SearchResult(tuple(results), explicit_paths, tuple(notes))


def _fail_empty_mount_points(
    files: list[_PlannedFile], extent: _SearchExtent, limits: BatchLimits
) -> list[_PlannedFile]:
    """Add a failure for each offline computer, under the path that a retry must search."""
    candidates = extent.possible_mount_points
    results = [file.result for file in files]
    failures = [
        _PlannedFile(
            candidate.order,
            make_mount_point_outcome(candidate.argument, directory),
            candidate.is_discovered,
        )
        for directory in find_empty_mount_points(set(candidates), results, limits)
        for candidate in candidates[directory]
    ]
    if not failures:
        return files
    # An argument that names the directory has been skipped, because nothing was found in it.
    failed_paths = {_get_real_path(file.result) for file in failures}
    return [file for file in files if _get_real_path(file.result) not in failed_paths] + failures


def plan_restores(
    histories: Sequence[list[FileChange]],
    options: WriteOptions,
    limits: BatchLimits,
    on_progress: ProgressCallback | None,
    *,
    with_diff: bool,
) -> tuple[Result, ...]:
    """Plan in parallel how to undo each file's history of changes, keeping the input order."""
    completed = run_changes(
        [(index, history[-1], history) for index, history in enumerate(histories)],
        lambda task, _: plan_restore(task[2], options, with_diff=with_diff),
        limits,
        on_progress,
    )
    with closing(completed):
        return tuple(result for _, result in sorted(completed, key=itemgetter(0)))


def _get_real_path(result: Result) -> str:
    path = result.target if isinstance(result, FileChange) else os.path.abspath(result.path)
    return os.path.normcase(path)


def _list_aliases(result: Result) -> tuple[str, str]:
    return _get_real_path(result), os.path.normcase(os.path.abspath(result.path))


def _search_and_plan(
    paths: Iterable[str],
    request: ServerNameEditOptions,
    limits: BatchLimits,
    on_progress: ProgressCallback | None,
    extent: _SearchExtent,
) -> Generator[_PlannedFile, None, None]:
    """Walk ``paths`` on a worker pool, and yield the plan for each file as it completes."""
    pool: TimeoutWorkerPool[CandidatePath, VisitResult] = limits.pool(
        lambda candidate, _: visit_path(candidate, request), lambda candidate: candidate.path
    )
    roots = [_make_root(index, path) for index, path in enumerate(paths)]
    pool.add_all(roots)
    total = len(roots)
    roots_with_results: set[int] = set()
    for completed, (candidate, visit) in enumerate(pool.results(), start=1):
        if isinstance(visit, TimeoutResult):
            results: Iterable[Result] = [limits.make_timeout_outcome(candidate.argument, visit)]
        else:
            results = visit.results
            extent.record_visit(candidate, visit)
            pool.add_all(visit.candidates)  # the contents of a directory
            total += len(visit.candidates)
        for result in results:
            roots_with_results.add(candidate.order)
            yield _PlannedFile(candidate.order, result, candidate.is_discovered)
        if on_progress is not None:
            on_progress(completed, total)
    for root in roots:
        if root.order not in roots_with_results:
            yield _PlannedFile(
                root.order, make_nothing_found_outcome(root, request), root.is_discovered
            )


def _make_root(index: int, path: str) -> CandidatePath:
    # Slicing turns a subclass into a plain string.
    return CandidatePath(
        order=index,
        path=path[:],
        is_explicit=True,
        is_discovered=isinstance(path, DiscoveredPath),
        was_offline=isinstance(path, OfflinePath),
    )

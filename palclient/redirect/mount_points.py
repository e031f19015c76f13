"""Find the empty directories that are probably mount points of computers that are switched off.

Nothing distinguishes such a directory itself, so it is recognized by its siblings: at least two,
and more than half of those that are not empty, contain a SERVERNAME.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import filterfalse

from palclient.redirect.file_batches import BatchLimits
from palclient.redirect.missing_files import is_empty_directory
from palclient.redirect.results import FileChange, FileOutcome, Why
from palclient.redirect.worker_pool import TimeoutWorkerPool

_MIN_CLIENT_SIBLINGS = 2
# These are often empty beside the directories of several products.
_ORDINARY_NAME = re.compile(r"(?i)\..*|(?:backup|cache|log|te?mp)s?|lost\+found")


def find_empty_mount_points(
    candidates: set[str], results: Sequence[FileChange | FileOutcome], limits: BatchLimits
) -> Iterator[str]:
    """Yield each such directory among ``candidates``. Blocks while it lists them."""
    # A path with a result of its own is a file, or is already reported.
    results = [result for result in results if not _is_empty_search(result)]
    directories = candidates.difference(result.path for result in results)
    if len(directories) <= _MIN_CLIENT_SIBLINGS:
        return
    clients = directories & _collect_ancestors(filter(_has_servername, results))
    client_counts = Counter(map(os.path.dirname, clients))
    # Listing an unresponsive directory again would cost another timeout.
    nonempty = clients | (directories & _collect_ancestors(filterfalse(_has_servername, results)))
    pool: TimeoutWorkerPool[str, bool | None] = limits.pool(
        lambda path, _: is_empty_directory(path), str
    )
    pool.add_all(
        path
        for path in directories - nonempty
        if client_counts[os.path.dirname(path)] >= _MIN_CLIENT_SIBLINGS
    )
    listings = dict(pool.results())
    nonempty.update(path for path, is_empty in listings.items() if is_empty is False)
    nonempty_counts = Counter(map(os.path.dirname, nonempty))
    for path, is_empty in listings.items():
        parent, name = os.path.split(path)
        is_among_clients = client_counts[parent] * 2 > nonempty_counts[parent]
        if is_empty is True and is_among_clients and not _ORDINARY_NAME.fullmatch(name):
            yield path


def _is_empty_search(result: FileChange | FileOutcome) -> bool:
    return isinstance(result, FileOutcome) and result.why is Why.NOTHING_FOUND


def _has_servername(result: FileChange | FileOutcome) -> bool:
    return isinstance(result, FileChange) or (bool(result.old) and result.why is not Why.UNRELATED)


def _collect_ancestors(results: Iterable[FileChange | FileOutcome]) -> set[str]:
    """Return all directories that contain one of the files, at any depth."""
    ancestors: set[str] = set()
    for result in results:
        path = result.path
        while (path := os.path.dirname(path)) not in ancestors:
            ancestors.add(path)
    return ancestors

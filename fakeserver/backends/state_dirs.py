"""Find the state of a node that is started alone, also after a server of its triad was replaced."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from fakeserver.runtime.journal import read_entries
from fakeserver.runtime.storage import BALLOT

SERVERS = "servers.txt"
"""The ``port@host`` of the node, then those of its triad, as of its last start."""


def find_folder(usual: Path, node: str, triad: Collection[str], license_file: str | None) -> Path:
    """Return the folder that the node used last with two of these servers, or else ``usual``.

    ``usual`` is ``HOME/ID/ROLE``. Version 0.1 noted no servers; such a folder counts if it was used
    with ``license_file``.
    """
    if (usual / BALLOT).exists():
        return usual
    ballots = sorted(usual.parents[1].glob(f"*/*/{BALLOT}"), key=lambda path: -path.stat().st_mtime)
    for folder in (ballot.parent for ballot in ballots):
        with suppress(OSError, ValueError, TypeError):
            if (folder / SERVERS).exists():
                own, *servers = (folder / SERVERS).read_text("utf-8").split()
                if own == node and len({*servers} & {*triad}) >= 2:
                    return folder
            elif license_file and folder.name == usual.name and _license(folder) == license_file:
                return folder
    return usual


def note_servers(folder: Path, node: str, triad: Collection[str]) -> None:
    """Write what `find_folder` reads. The node itself reports a folder that it cannot use."""
    with suppress(OSError):
        folder.mkdir(parents=True, exist_ok=True)
        (folder / SERVERS).write_text("\n".join([node, *triad, ""]), "utf-8")


def _license(folder: Path) -> object:
    entries = [each for each in read_entries(folder, node=folder.name) if each.name == "license"]
    return entries[-1].facts.get("file") if entries else None

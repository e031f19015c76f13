"""Find the state of a node that is started alone, also after a server of its triad was replaced."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from fakeserver.runtime.journal import read_entries
from fakeserver.runtime.storage import BALLOT_FILE

SERVERS_FILE = "servers.txt"
"""The ``port@host`` of the node, then those of its triad, as of its last start."""


def find_state_dir(
    usual: Path, node: str, triad: Collection[str], license_file: str | None
) -> Path:
    """Return the folder that the node used last with two of these servers, or else ``usual``.

    ``usual`` is ``HOME/ID/ROLE``. Version 0.1 noted no servers; such a folder counts if it was used
    with ``license_file``.
    """
    if (usual / BALLOT_FILE).exists():
        return usual
    ballots = sorted(
        usual.parents[1].glob(f"*/*/{BALLOT_FILE}"), key=lambda path: -path.stat().st_mtime
    )
    for folder in (ballot.parent for ballot in ballots):
        with suppress(OSError, ValueError, TypeError):
            if (folder / SERVERS_FILE).exists():
                own, *servers = (folder / SERVERS_FILE).read_text("utf-8").split()
                if own == node and len({*servers} & {*triad}) >= 2:
                    return folder
            elif (
                license_file
                and folder.name == usual.name
                and _read_last_license_path(folder) == license_file
            ):
                return folder
    return usual


def record_servers(folder: Path, node: str, triad: Collection[str]) -> None:
    """Write what `find_state_dir` reads. The node itself reports a folder that it cannot use."""
    with suppress(OSError):
        folder.mkdir(parents=True, exist_ok=True)
        (folder / SERVERS_FILE).write_text("\n".join([node, *triad, ""]), "utf-8")


def _read_last_license_path(folder: Path) -> object:
    entries = [each for each in read_entries(folder, node=folder.name) if each.name == "license"]
    return entries[-1].facts.get("file") if entries else None

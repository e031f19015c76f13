"""Find the state directory of an individually started node, even after a peer is replaced."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from fakeserver.runtime.journal import read_entries
from fakeserver.runtime.storage import BALLOT_FILE

SERVERS_FILE = "servers.txt"
"""Lists the ``port@host`` of the node and then of all three servers, as of its last start."""


def find_state_dir(
    default: Path, node: str, servers: Collection[str], license_file: str | None
) -> Path:
    """Find the state from a node's previous run, or return ``default`` if there is none.

    ``default`` is ``ROOT/CLUSTER_HASH/ROLE``, which changes when a server is replaced. So also
    accept the most recent directory in which this node had at least two of the same three servers.
    """
    # A node stores its election state in BALLOT_FILE, so that file marks a used directory.
    if (default / BALLOT_FILE).exists():
        return default
    root = default.parents[1]
    newest_first = sorted(root.glob(f"*/*/{BALLOT_FILE}"), key=lambda path: -path.stat().st_mtime)
    for state_dir in (path.parent for path in newest_first):
        with suppress(OSError, ValueError, TypeError):
            if (state_dir / SERVERS_FILE).exists():
                if _matches_recorded_servers(state_dir, node, servers):
                    return state_dir
            elif (
                license_file
                and state_dir.name == default.name
                and _read_last_license_path(state_dir) == license_file
            ):
                # Release 0.1 did not record the servers, so match by role and license file.
                return state_dir
    return default


def record_servers(state_dir: Path, node: str, servers: Collection[str]) -> None:
    """Save the server list for `find_state_dir`. The node reports any I/O problem later."""
    with suppress(OSError):
        state_dir.mkdir(parents=True, exist_ok=True)
        (state_dir / SERVERS_FILE).write_text("\n".join([node, *servers, ""]), "utf-8")


def _matches_recorded_servers(state_dir: Path, node: str, servers: Collection[str]) -> bool:
    stored_node, *stored_servers = (state_dir / SERVERS_FILE).read_text("utf-8").split()
    common_servers = set(stored_servers) & set(servers)
    return stored_node == node and len(common_servers) >= 2


def _read_last_license_path(state_dir: Path) -> object:
    entries = [
        entry for entry in read_entries(state_dir, node=state_dir.name) if entry.name == "license"
    ]
    return entries[-1].facts.get("file") if entries else None

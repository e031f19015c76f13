"""Find out with which servers a state folder has served, before a start changes it. Calls block.

Releases up to 0.5.0 wrote no ``servers.json``. Their partners are taken from the traces that they
have left: the seat table, the configuration of the etcd member, and the log. A wrong guess does no
harm, since a server counts only if it answers with the seats of this folder.

Releases up to 0.6.0 wrote no ``waits.json``. Whether a wait has ended then follows from the SERVER
lines that were last served. ``servers.json`` cannot tell, since a waiting server writes it too.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sqlite3
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import unquote, urlsplit

from palserver.config.changes.config_history import ConfigHistory
from palserver.config.etcd_mode import MANAGED_ETCD_DIR, SEATS_FILE
from palserver.config.files.loader import LoadedFiles
from palserver.config.split_brain.server_history import (
    ServerHistory,
    list_server_identities,
    list_server_ids,
    read_server_history,
)
from palserver.model.addresses import format_server_name
from palserver.model.matched_text import LOG_LISTENING, LOG_MASTER, LOG_PEER_CONNECTED
from palserver.state_dir.json_file import read_json
from palserver.store import seat_file

_UNREADABLE = (OSError, sqlite3.Error, ValueError, LookupError, TypeError, AttributeError)

_LOG_LINE = r"(?m)^[\d:]{8} \(\S+\) "
_find_partners = re.compile(_LOG_LINE + rf"{LOG_PEER_CONNECTED} (\S+)$").findall
_find_own_hosts = re.compile(_LOG_LINE + rf"{LOG_MASTER} (\S+)$").findall
_find_own_ports = re.compile(_LOG_LINE + rf"palserver/\S+ {LOG_LISTENING} (\d+)@").findall
_match_hostid = re.compile(r"(?:[0-9a-f]{8,}|any|.*[= ].*)").fullmatch


def recall_servers(folder: Path, files: LoadedFiles, wall_s: float) -> ServerHistory:
    """Return what the folder remembers after a start with these files. Writes nothing."""
    stored = read_server_history(folder, partial(_infer_awaited, folder, files))
    lines = list_server_identities(files.license.servers, files.server)
    was_single = len(stored.lines) == 1 and not stored.awaited
    if [*stored.lines] == lines and not was_single:
        return stored
    meta = _read_table_facts(folder / SEATS_FILE)
    memory = stored.with_current_servers(lines, wall_s)
    # After a downgrade to 0.5.0, the site may have grown or shrunk without updating servers.json.
    has_grown = was_single and meta
    has_shrunk = len(stored.lines) > 1 and not meta and _read_single_cluster(folder)
    if has_shrunk and [stored.lines[0].address] == [each.address for each in lines]:
        memory = memory.with_waits_cleared()
    elif has_grown or not stored.lines:
        memory = _add_traces(memory, folder, meta, wall_s)
        if _is_table_of(meta, files):
            memory = memory.with_waits_cleared()
    if memory is stored or not memory.former:
        return memory
    cluster = meta.get("cluster") or _read_single_cluster(folder)
    return replace(memory, cluster=str(cluster or stored.cluster))


def read_triad_cluster(folder: Path) -> str:
    """Return the cluster ID in a triad member's state folder; empty if it has none."""
    return str(_read_table_facts(folder / SEATS_FILE).get("cluster", ""))


def _read_single_cluster(folder: Path) -> str:
    return str(_query(folder / seat_file.SEATS_FILE, "SELECT id FROM cluster") or "")


def _infer_awaited(folder: Path, files: LoadedFiles, stored: ServerHistory) -> set[str]:
    """Return the former servers in a folder of 0.6.0 whose wait has not ended."""
    meta = _read_table_facts(folder / SEATS_FILE)
    served = _list_last_served(folder)
    # A forced reread writes served.json even during a wait. But a single server that has really
    # served has also taken over the triad's table.
    is_table_pending = len(stored.lines) == 1 and meta
    has_served = served == {each.address for each in stored.lines} and not is_table_pending
    left = served.intersection(stored.former)
    if _is_table_of(meta, files):
        return set()
    if left or has_served:
        return left
    return {*stored.former} - {*stored.only_as_triad}


def _list_last_served(folder: Path) -> set[str]:
    """Return the ``port@host`` of each SERVER line in ``served.json``."""
    last = ConfigHistory(folder).last
    if last is None:
        return set()
    names = last.config.servers.lower()
    if "@this_host" in names and (hosts := _find_own_hosts(_read_log(folder))):
        names = names.replace("@this_host", f"@{hosts[-1].lower()}")
    return {*names.split(",")}


def _is_table_of(meta: dict[str, Any], files: LoadedFiles) -> bool:
    """Whether the last master of a triad's table had the SERVER lines of these files."""
    return {*meta.get("servers", ())} == {*list_server_ids(files.license.servers)}


def _read_log(folder: Path) -> str:
    log = ""
    for name in ("debug.log.1", "debug.log"):
        with suppress(OSError):
            log += (folder / name).read_text("utf-8", "replace")
    return log


def _add_traces(
    memory: ServerHistory, folder: Path, meta: dict[str, Any], wall_s: float
) -> ServerHistory:
    log = _read_log(folder)
    found = set[str]()
    doubtful = set[str]()
    if meta:
        found = _guess_triad(folder, meta, log)
    else:
        for host, port in zip(_find_own_hosts(log)[-1:], _find_own_ports(log)[-1:], strict=False):
            found.add(format_server_name((host.lower(), int(port))))
        # This server has left a triad under an earlier release. A partner may since have served a
        # license of its own, which is no reason for a warning.
        doubtful = _guess_triad(folder, _read_table_facts(folder / f"{SEATS_FILE}.old"), log)
    former = [each for each in sorted(found | doubtful) if not _is_named(each, memory)]
    return replace(
        memory,
        former={**dict.fromkeys(former, wall_s), **memory.former},
        only_as_triad=tuple(each for each in former if each not in found),
    ).with_awaited(found)


def _is_named(address: str, memory: ServerHistory) -> bool:
    """Whether the present license names this server. Its line may leave the port open."""
    wanted = {address, f"@{address.partition('@')[2]}"}
    return any(each.address in wanted for each in memory.lines)


def _guess_triad(folder: Path, meta: dict[str, Any], log: str) -> set[str]:
    """Return each host that the folder knows of, with each port of the table's SERVER lines."""
    hosts = set[str]()
    ports = set[int]()
    with suppress(*_UNREADABLE):
        for server in meta["servers"]:
            # Each is a port and a host ID; or a port and a host, if the lines share a host ID.
            port, _, machine = unquote(server.rstrip("+")).partition("@")
            ports.add(int(port))
            if not _match_hostid(host := machine.removeprefix("hostname=")):
                hosts.add(host)
        masters = sorted(meta["masters"].values(), key=lambda each: each[1] or float("inf"))
        hosts.update(name.partition("@")[2] for name, _ in masters[-3:])
    # The first master of a triad finds its partners only in these two places.
    with suppress(*_UNREADABLE):
        members = read_json(folder / MANAGED_ETCD_DIR / "etcd.yaml")["initial-cluster"].split(",")
        hosts.update(urlsplit(each.partition("=")[2]).hostname or "" for each in members)
    hosts.update([*dict.fromkeys(reversed(_find_partners(log)))][:2])
    return {
        format_server_name((host.strip("[]").lower(), port))
        for host in hosts - {""}
        for port in ports
    }


def _read_table_facts(path: Path) -> dict[str, Any]:
    """Return the members of the `TableMeta` in a triad's copy of the seats; none without a copy."""
    with suppress(*_UNREADABLE):
        return dict(json.loads(_query(path, "SELECT value FROM rows WHERE key = 'table/meta'")))
    return {}


def _query(path: Path, query: str) -> Any:
    """Return the first value that a query finds; None if it finds none, or fails.

    It reads a copy. SQLite would leave files beside the original, or find it locked by its server.
    """
    if not os.path.isfile(path):  # noqa: PTH113 - that of Path raises in a closed folder
        return None
    with suppress(*_UNREADABLE), TemporaryDirectory() as folder:
        copy = shutil.copyfile(path, Path(folder, "copy.db"))
        with suppress(FileNotFoundError):
            shutil.copyfile(f"{path}-wal", f"{copy}-wal")
        with closing(sqlite3.connect(copy)) as db:
            return db.execute(query).fetchone()[0]
    return None

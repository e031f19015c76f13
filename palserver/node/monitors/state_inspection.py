"""Identify a state directory's previous servers before startup modifies it. All calls block.

Releases up to 0.5.0 wrote no ``servers.json``, so their peers are inferred from the seat table, the
etcd configuration and the log. A wrong guess is harmless, because a server matters only if its
response shows that it serves the same seats.

Releases up to 0.6.0 wrote no ``waits.json``, so whether a wait has finished is inferred from the
last active SERVER lines. ``servers.json`` cannot tell, because a waiting server also writes it.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sqlite3
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import unquote, urlsplit

from palserver.config.changes.config_history import ConfigHistory
from palserver.config.etcd_mode import MANAGED_ETCD_DIR, SEATS_FILE
from palserver.config.files.loader import LoadedConfigFiles
from palserver.config.split_brain.server_history import (
    MembershipHistory,
    ServerIdentity,
    list_server_identities,
    list_server_ids,
    read_server_history,
)
from palserver.model.addresses import format_server_name
from palserver.model.matched_text import LOG_LISTENING, LOG_MASTER, LOG_PEER_CONNECTED
from palserver.state_dir.json_file import read_json
from palserver.store import seat_file

_READ_ERRORS = (OSError, sqlite3.Error, ValueError, LookupError, TypeError, AttributeError)

_LOG_LINE = r"(?m)^[\d:]{8} \(\S+\) "
_find_logged_peers = re.compile(_LOG_LINE + rf"{LOG_PEER_CONNECTED} (\S+)$").findall
_find_logged_hosts = re.compile(_LOG_LINE + rf"{LOG_MASTER} (\S+)$").findall
_find_logged_ports = re.compile(_LOG_LINE + rf"palserver/\S+ {LOG_LISTENING} (\d+)@").findall
_match_hostid = re.compile(r"(?:[0-9a-f]{8,}|any|.*[= ].*)").fullmatch


def load_server_history(
    state_dir: Path, files: LoadedConfigFiles, wall_s: float
) -> MembershipHistory:
    """Load the list of previous servers and update it for the current license, without saving.

    Servers that the license no longer lists may still be granting its seats, so startup waits for
    them to stop. Changes made by releases that kept no such list are inferred from other files.
    """
    stored = read_server_history(state_dir, partial(_infer_awaited_servers, state_dir, files))
    servers = list_server_identities(files.license.servers, files.server)
    was_standalone = stored.is_standalone and not stored.awaited
    # A "standalone" record needs verifying: an old release may have joined a cluster since.
    if [*stored.current_servers] == servers and not was_standalone:
        return stored
    cluster_metadata = _read_cluster_metadata(state_dir / SEATS_FILE)
    history = stored.with_current_servers(servers, wall_s)
    is_record_outdated = was_standalone and bool(cluster_metadata)
    if _left_cluster_while_downgraded(state_dir, stored, servers, cluster_metadata):
        history = history.with_waits_cleared()  # The takeover has already happened.
    elif not stored.current_servers or is_record_outdated:
        history = _add_inferred_servers(history, state_dir, cluster_metadata, wall_s)
        if _cluster_has_run_with_license(cluster_metadata, files):
            history = history.with_waits_cleared()
    if history is stored or not history.former:
        return history
    # Keep the cluster ID, to recognize previous servers that still serve the same seats.
    cluster = cluster_metadata.get("cluster") or _read_standalone_cluster_id(state_dir)
    return replace(history, cluster=str(cluster or stored.cluster))


def _left_cluster_while_downgraded(
    state_dir: Path,
    stored: MembershipHistory,
    servers: Sequence[ServerIdentity],
    cluster_metadata: dict[str, Any],
) -> bool:
    """Whether this server already runs standalone, although its history still lists a cluster.

    This happens if it left the cluster while downgraded to release 0.5.0, which does not update
    the history. The evidence is a standalone seat database and an unchanged address.
    """
    was_in_cluster = len(stored.current_servers) > 1
    has_cluster_database = bool(cluster_metadata)
    if not was_in_cluster or has_cluster_database or not _read_standalone_cluster_id(state_dir):
        return False
    stored_local_address = stored.current_servers[0].address
    return [server.address for server in servers] == [stored_local_address]


def read_triad_cluster_id(state_dir: Path) -> str:
    """Return the cluster ID from a triad server's state directory, or empty if there is none."""
    return str(_read_cluster_metadata(state_dir / SEATS_FILE).get("cluster", ""))


def _read_standalone_cluster_id(state_dir: Path) -> str:
    return str(_query_scalar(state_dir / seat_file.SEATS_FILE, "SELECT id FROM cluster") or "")


def _infer_awaited_servers(
    state_dir: Path, files: LoadedConfigFiles, stored: MembershipHistory
) -> set[str]:
    """Infer which previous servers must stop before this one may start granting seats.

    Release 0.6.0 did not save this, so it is derived from the last active configuration.
    """
    cluster_metadata = _read_cluster_metadata(state_dir / SEATS_FILE)
    last_active = _read_last_active_servers(state_dir)
    if _cluster_has_run_with_license(cluster_metadata, files):
        return set()  # The current servers have already taken over the seats.
    if just_replaced := last_active.intersection(stored.former):
        return just_replaced
    if _is_takeover_complete(stored, last_active, has_cluster_database=bool(cluster_metadata)):
        return set()
    # Without evidence either way, assume that they may still be granting the same seats.
    return {address for address in stored.former if not stored.may_have_own_license(address)}


def _is_takeover_complete(
    stored: MembershipHistory, last_active: set[str], *, has_cluster_database: bool
) -> bool:
    """Return whether the current servers have already gone into service in place of the old ones.

    ``last_active`` holds the server addresses from the last configuration that was applied.
    """
    # A server that leaves a cluster converts its database before serving. Until then, it has not
    # taken over, even if a forced reload has applied the new configuration.
    if stored.is_standalone and has_cluster_database:
        return False
    return last_active == {server.address for server in stored.current_servers}


def _read_last_active_servers(state_dir: Path) -> set[str]:
    """Return the ``port@host`` of each SERVER line in ``served.json``."""
    last = ConfigHistory(state_dir).last
    if last is None:
        return set()
    names = last.config.servers.lower()
    if "@this_host" in names and (hosts := _find_logged_hosts(_read_log(state_dir))):
        names = names.replace("@this_host", f"@{hosts[-1].lower()}")
    return {*names.split(",")}


def _cluster_has_run_with_license(
    cluster_metadata: dict[str, Any], files: LoadedConfigFiles
) -> bool:
    """Whether a triad's seat table was last written under this license's SERVER lines."""
    return {*cluster_metadata.get("servers", ())} == {*list_server_ids(files.license.servers)}


def _read_log(state_dir: Path) -> str:
    log = ""
    for name in ("debug.log.1", "debug.log"):
        with suppress(OSError):
            log += (state_dir / name).read_text("utf-8", "replace")
    return log


def _add_inferred_servers(
    history: MembershipHistory, state_dir: Path, cluster_metadata: dict[str, Any], wall_s: float
) -> MembershipHistory:
    """Add previous servers that an old release did not record, using its log and seat database.

    These are later probed, to make sure that they have stopped granting the same seats.
    """
    log = _read_log(state_dir)
    maybe_independent = set[str]()
    was_cluster_member = bool(cluster_metadata)
    if was_cluster_member:
        must_stop = _guess_cluster_addresses(state_dir, cluster_metadata, log)
    else:
        # A standalone server may have been moved, so check the last address that it logged.
        must_stop = _find_last_logged_address(log)
        # It may also have left a cluster earlier. Those peers may have their own licenses by now,
        # so they matter only while they still run as a three-server cluster (a triad).
        old_meta = _read_cluster_metadata(state_dir / f"{SEATS_FILE}.old")
        maybe_independent = _guess_cluster_addresses(state_dir, old_meta, log)
    candidates = sorted(must_stop | maybe_independent)
    previous = [address for address in candidates if not _is_in_current_license(address, history)]
    return replace(
        history,
        former={**dict.fromkeys(previous, wall_s), **history.former},
        only_as_triad=tuple(address for address in previous if address not in must_stop),
    ).with_servers_to_wait_for(must_stop)


def _find_last_logged_address(log: str) -> set[str]:
    """Return this server's most recently logged ``port@host``, or an empty set."""
    hosts = _find_logged_hosts(log)
    ports = _find_logged_ports(log)
    if not hosts or not ports:
        return set()
    return {format_server_name((hosts[-1].lower(), int(ports[-1])))}


def _is_in_current_license(address: str, history: MembershipHistory) -> bool:
    """Whether the current license lists this server, with or without its port."""
    forms = {address, f"@{address.partition('@')[2]}"}
    return any(server.address in forms for server in history.lines)


def _guess_cluster_addresses(
    state_dir: Path, cluster_metadata: dict[str, Any], log: str
) -> set[str]:
    """Guess the ``port@host`` addresses of the old cluster, to probe whether it is still running.

    Old releases did not save them, so every host found in the database metadata, etcd config or log
    is combined with every known port. A wrong guess only costs one more address to probe.
    """
    hosts, ports = _extract_hosts_and_ports(cluster_metadata)
    # The metadata may omit peers that were never master, so check the etcd config and log too.
    with suppress(*_READ_ERRORS):
        etcd_config = read_json(state_dir / MANAGED_ETCD_DIR / "etcd.yaml")
        for member in etcd_config["initial-cluster"].split(","):
            _, _, url = member.partition("=")
            hosts.add(urlsplit(url).hostname or "")
    peers_newest_first = list(dict.fromkeys(reversed(_find_logged_peers(log))))
    hosts.update(peers_newest_first[:2])  # Each of the three servers has two peers.
    return {
        format_server_name((host.strip("[]").lower(), port))
        for host in hosts - {""}
        for port in ports
    }


def _extract_hosts_and_ports(cluster_metadata: dict[str, Any]) -> tuple[set[str], set[int]]:
    """Collect the server hosts and ports in a cluster's stored metadata, on a best-effort basis."""
    hosts = set[str]()
    ports = set[int]()
    with suppress(*_READ_ERRORS):
        for server in cluster_metadata["servers"]:
            port, host = _parse_server_id(server)
            ports.add(port)
            if not _match_hostid(host):  # Skip hardware IDs, such as MAC addresses.
                hosts.add(host)
        # The cluster has three servers, so its last three masters are likely to be members.
        # Entries are (port@host, end time); the current master has no end time.
        masters = sorted(
            cluster_metadata["masters"].values(), key=lambda entry: entry[1] or float("inf")
        )
        hosts.update(name.partition("@")[2] for name, _ in masters[-3:])
    return hosts, ports


def _parse_server_id(server_id: str) -> tuple[int, str]:
    """Split an ID from `list_server_ids` into its port and its host name or hardware ID."""
    port, _, machine = unquote(server_id.rstrip("+")).partition("@")
    return int(port), machine.removeprefix("hostname=")


def _read_cluster_metadata(path: Path) -> dict[str, Any]:
    """Return the table metadata from a triad server's seat database, or {} if it is unreadable."""
    with suppress(*_READ_ERRORS):
        return dict(
            json.loads(_query_scalar(path, "SELECT value FROM rows WHERE key = 'table/meta'"))
        )
    return {}


def _query_scalar(path: Path, query: str) -> Any:
    """Return the first value of a SQLite query's result, or None if it is empty or fails.

    Queries a temporary copy, because the original may be locked by a running server, and SQLite
    would leave files next to it.
    """
    if not os.path.isfile(path):  # noqa: PTH113 - Path.is_file can raise PermissionError
        return None
    with suppress(*_READ_ERRORS), TemporaryDirectory() as temp_dir:
        copy = shutil.copyfile(path, Path(temp_dir, "copy.db"))
        with suppress(FileNotFoundError):
            shutil.copyfile(f"{path}-wal", f"{copy}-wal")
        with closing(sqlite3.connect(copy)) as db:
            return db.execute(query).fetchone()[0]
    return None

"""The options of ``palclient license new`` that define the SERVER lines."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from typing import Any

from palclient.cli.arguments import file_name
from palclient.errors import ConfigError
from palclient.formats.servername import parse_servername
from palclient.issuing import Server, format_server
from palclient.licenses.file.server_lines import DEFAULT_HEARTBEAT_TIMEOUT_S, ServerLine


def add_server_arguments(group: Any) -> None:
    """Add the options that define the license's SERVER lines."""
    group.add_argument(
        "--request",
        metavar="FILE",
        type=file_name,
        action="append",
        default=[],
        dest="requests",
        help="license request from `palserver init`, one per server; replaces --servers, "
        "--hostids and --server-keys",
    )
    group.add_argument(
        "--servers",
        metavar="SERVERNAME",
        help="server addresses as used by clients: port@host,port@host,port@host",
    )
    group.add_argument(
        "--hostids",
        metavar="ID,ID,ID",
        help="each server's host ID, in the same order; separate multiple IDs for one server with "
        "spaces",
    )
    group.add_argument(
        "--server-keys",
        metavar="KEY,KEY,KEY",
        help="each server's public key, in the same order, for signed responses",
    )
    group.add_argument(
        "--primary-is-master",
        action="store_true",
        help="make the primary the master again when it recovers",
    )
    group.add_argument(
        "--heartbeat-interval",
        metavar="S",
        type=int,
        help="heartbeat interval in seconds (0 to 120); a triad server is considered down after "
        f"about four missed heartbeats, or after {DEFAULT_HEARTBEAT_TIMEOUT_S} seconds by default",
    )


def format_server_lines(options: argparse.Namespace, previous: Sequence[ServerLine]) -> list[str]:
    """Return the SERVER lines. The ``previous`` order, if any, supplies what was not typed."""
    lines = _format_requests(options) if options.requests else _format_lists(options, previous)
    primary_is_master = options.primary_is_master
    interval_s = options.heartbeat_interval
    if len(previous) == len(lines):  # A triad's flags do not suit a single server.
        primary_is_master |= previous[0].primary_is_master
        if interval_s is None:
            interval_s = previous[0].heartbeat_interval_s
    if primary_is_master:
        lines[0] += " PRIMARY_IS_MASTER"
    if interval_s is not None:
        lines[0] += f" HEARTBEAT_INTERVAL={interval_s}"
    return lines


def _format_requests(options: argparse.Namespace) -> list[str]:
    if options.servers or options.hostids or options.server_keys:
        options.parser.error(
            "--request cannot be combined with --servers, --hostids or --server-keys"
        )
    return [format_server(Server.from_request(path)) for path in options.requests]


def _format_lists(options: argparse.Namespace, previous: Sequence[ServerLine]) -> list[str]:
    """Build the SERVER lines from ``--servers``, ``--hostids`` and ``--server-keys``."""
    if not previous and (options.servers is None or options.hostids is None):
        options.parser.error(
            "specify --request, --like, or both --servers and --hostids, or --trial-days for a"
            " trial"
        )
    if options.servers is None:
        # No signature covers a host name. `Server` rejects one that would add fields to the line.
        servers = [Server(name=line.host, hostid="ANY", port=line.port) for line in previous]
        addresses = [(server.name, server.port) for server in servers]
    else:
        endpoints = parse_servername(options.servers, source="--servers").endpoints
        addresses = [(endpoint.host, endpoint.port) for endpoint in endpoints]
    hostids = [line.hostid for line in previous]
    if options.hostids is not None:
        hostids = _split_list(options.hostids)
    if len(hostids) != len(addresses):
        raise ConfigError(
            f"--servers lists {len(addresses)} servers, but --hostids has {len(hostids)} host IDs.",
            advice="Specify one host ID per server, in the same order.",
        )
    lines = [
        f"SERVER {host} {_quote_hostids(hostid)} {port or ''}".rstrip()
        for (host, port), hostid in zip(addresses, hostids, strict=True)
    ]
    keys = [line.key or "" for line in previous]
    if options.server_keys is not None:
        keys = _split_list(options.server_keys)
    if not any(keys):
        return lines
    if len(keys) != len(lines):
        raise ConfigError(
            f"--servers lists {len(lines)} servers, but --server-keys has {len(keys)} keys.",
            advice="Specify one key per server, in the same order. To create a key, run"
            " palclient license keygen.",
        )
    return [f"{line} KEY={key}" if key else line for line, key in zip(lines, keys, strict=True)]


def _quote_hostids(hostids: str) -> str:
    """Format one server's host IDs as a single field, quoting them if there are several."""
    words = hostids.replace('"', " ").split()
    return words[0] if len(words) == 1 else '"' + " ".join(words) + '"'


def _split_list(text: str) -> list[str]:
    """Split at commas, dropping empty items so that a port is never read as the host ID."""
    return [part.strip() for part in text.split(",") if part.strip()]

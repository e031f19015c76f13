"""Turn a server's settings and files into its `NodeConfig` and its `RequestGuard`."""

from __future__ import annotations

import socket
from dataclasses import replace

from palclient import __version__
from palclient.text.lexical import normalize_host
from palserver.config.files.loader import LoadedFiles
from palserver.config.host.machine import get_server_host
from palserver.config.settings import DEFAULT_TTL_S, Settings
from palserver.licensing.rules.pool_lines import features_with_ignored_lines
from palserver.model.addresses import format_server_name
from palserver.model.clock_trust import ClockJumpMonitor
from palserver.model.node_config import NodeConfig
from palserver.wire.guard import RequestGuard


def with_clock_state(config: NodeConfig, trust: ClockJumpMonitor) -> NodeConfig:
    """Return the configuration with the present state of the clock."""
    if majority := trust.find_overruling_clock(trust.local.wall_s):
        ahead_s = majority.wall_s - min(majority)
        return replace(config, wall_epoch_s=majority.wall_s, clock_ahead_s=ahead_s)
    epoch_s = trust.local.wall_s
    return replace(config, wall_epoch_s=epoch_s, clock_ahead_s=epoch_s - trust.safe_epoch_s)


def build_node_config(settings: Settings, files: LoadedFiles) -> NodeConfig:
    """Return what the license service works with. `with_clock_state` adds the state of the clock."""
    read = files.license
    return NodeConfig(
        role=files.role,
        triad=tuple(
            format_server_name((get_server_host(server), server.port or 0))
            for server in read.servers
        ),
        features=files.features,
        ttl_s=settings.ttl or DEFAULT_TTL_S,
        primary_is_master=read.primary_is_master,
        heartbeat_interval_s=read.heartbeat_interval_s,
        software=f"palserver/{__version__}",
        lines=files.lines,
        features_with_unused_lines=features_with_ignored_lines(files.license),
        options=files.options,
    )


def build_request_guard(settings: Settings, files: LoadedFiles) -> RequestGuard:
    """Return what checks requests and signs replies."""
    hosts = (socket.gethostname(), *settings.alias, *map(get_server_host, files.license.servers))
    names = frozenset(map(normalize_host, hosts))
    return RequestGuard(names=names, signer=files.signer, access_keys=files.access_keys)

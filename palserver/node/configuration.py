"""Turn a server's settings and files into its `NodeConfig` and its `Guard`."""

from __future__ import annotations

import socket
from dataclasses import replace

from palclient import __version__
from palclient.text.lexical import normalize_host
from palserver.config.files.loader import Files
from palserver.config.host.machine import get_server_host
from palserver.config.settings import DEFAULT_TTL_S, Settings
from palserver.licensing.rules.pool_lines import features_with_unused_lines
from palserver.model.addresses import named
from palserver.model.clock_trust import ClockTrust
from palserver.model.node_config import NodeConfig
from palserver.wire.guard import Guard


def with_clock(config: NodeConfig, trust: ClockTrust) -> NodeConfig:
    """Return the configuration with the present state of the clock."""
    if majority := trust.majority_against(trust.own.wall_s):
        ahead_s = majority.wall_s - min(majority)
        return replace(config, wall_epoch_s=majority.wall_s, ahead_s=ahead_s)
    epoch_s = trust.own.wall_s
    return replace(config, wall_epoch_s=epoch_s, ahead_s=epoch_s - trust.safe_epoch_s)


def node_config(settings: Settings, files: Files) -> NodeConfig:
    """Return what the license service works with. `with_clock` adds the state of the clock."""
    read = files.license
    return NodeConfig(
        role=files.role,
        triad=tuple(named((get_server_host(server), server.port or 0)) for server in read.servers),
        features=files.features,
        ttl_s=settings.ttl or DEFAULT_TTL_S,
        primary_is_master=read.primary_is_master,
        heartbeat_interval_s=read.heartbeat_interval_s,
        software=f"palserver/{__version__}",
        lines=files.lines,
        with_unused_lines=features_with_unused_lines(files.license),
        options=files.options,
    )


def guard_of(settings: Settings, files: Files) -> Guard:
    """Return what checks requests and signs replies."""
    hosts = (socket.gethostname(), *settings.alias, *map(get_server_host, files.license.servers))
    names = frozenset(map(normalize_host, hosts))
    return Guard(names=names, signer=files.signer, access_keys=files.access_keys)

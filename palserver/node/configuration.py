"""Build a server's `NodeConfig` and `RequestAuthorizer` from its settings and files."""

from __future__ import annotations

import socket
from dataclasses import replace

from palclient import __version__
from palclient.licenses.server_host import get_server_host
from palclient.text.lexical import normalize_host
from palserver.config.files.loader import LoadedConfigFiles
from palserver.config.settings import DEFAULT_TTL_S, Settings
from palserver.licensing.rules.pool_lines import features_with_ignored_lines
from palserver.model.addresses import format_server_name
from palserver.model.clock_trust import ClockJumpMonitor
from palserver.model.node_config import NodeConfig
from palserver.wire.guard import RequestAuthorizer


def with_clock_state(config: NodeConfig, monitor: ClockJumpMonitor) -> NodeConfig:
    """Return a copy of the configuration with the current clock offsets."""
    if majority := monitor.find_overruling_clock(monitor.local.wall_s):
        ahead_s = majority.wall_s - min(majority)
        return replace(config, wall_epoch_s=majority.wall_s, clock_ahead_s=ahead_s)
    epoch_s = monitor.local.wall_s
    return replace(config, wall_epoch_s=epoch_s, clock_ahead_s=epoch_s - monitor.safe_epoch_s)


def build_node_config(settings: Settings, files: LoadedConfigFiles) -> NodeConfig:
    """Build the license service's configuration from the settings and loaded files.

    The clock offsets are added separately by `with_clock_state`.
    """
    license_file = files.license
    return NodeConfig(
        role=files.role,
        triad=tuple(
            format_server_name((get_server_host(server), server.port or 0))
            for server in license_file.servers
        ),
        features=files.features,
        ttl_s=settings.ttl or DEFAULT_TTL_S,
        primary_is_master=license_file.primary_is_master,
        heartbeat_interval_s=license_file.heartbeat_interval_s,
        software=f"palserver/{__version__}",
        lines=files.lines,
        features_with_unused_lines=features_with_ignored_lines(files.license),
        options=files.options,
    )


def build_request_guard(settings: Settings, files: LoadedConfigFiles) -> RequestAuthorizer:
    """Build the guard that authorizes requests and signs responses."""
    hosts = (socket.gethostname(), *settings.alias, *map(get_server_host, files.license.servers))
    names = frozenset(map(normalize_host, hosts))
    return RequestAuthorizer(names=names, signer=files.signer, access_keys=files.access_keys)

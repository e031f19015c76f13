"""Merge identical messages from several servers."""

from __future__ import annotations

from collections.abc import Iterable


def group_by_message(reports: Iterable[tuple[object, str]]) -> list[str]:
    """Turn ``(server, message)`` pairs into one ``server, server: message`` line per message."""
    servers_by_message: dict[str, list[str]] = {}
    for server, message in dict.fromkeys(reports):
        servers_by_message.setdefault(message, []).append(str(server))
    return [f"{', '.join(servers)}: {message}" for message, servers in servers_by_message.items()]

"""Probe servers over HTTP that are listed in the license but not registered in etcd.

During a migration to a triad, the original server may still be running standalone, or be unable to
reach etcd. The new servers must detect this to avoid granting its seats twice. The same applies to
a server that leaves the triad later; see `split_brain`.

Probes do not verify TLS certificates. A forged response can only cause a warning, delay an
election, or raise the next term number. The warning includes the responding address, so that the
administrator can check it.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any

import httpx
from prometheus_client.parser import text_string_to_metric_families

from palclient.licenses.file.server_lines import ServerLine
from palclient.text.excerpt import escape_unprintable
from palserver import clock
from palserver.config.host.machine import get_server_host
from palserver.config.split_brain.status_probe import (
    PROBE_ERRORS,
    PROBE_TIMEOUT_S,
    fetch_status,
    fetch_unverified,
    parse_status,
    parse_unexpired_features,
)
from palserver.model.addresses import DEFAULT_PORTS
from palserver.store.seat_file import MAX_CLOCK_TERM
from palserver.triad.election.split_brain import StandaloneServerTracker, is_unrelated_server


class MissingServerProber:
    """Probes servers that are missing from etcd, in case they grant the same seats standalone.

    All collections are keyed by server ID.
    """

    def __init__(self) -> None:
        # What to probe, and whether to try HTTPS first. Set by `TriadNode`.
        self.server_lines: Mapping[str, ServerLine] = {}
        self.features: Collection[str] = ()
        self.has_tls = False
        # The results of the last round of probes.
        self.serving_standalone: set[str] = set()
        self.blocked_standalone: set[str] = set()  # Suspended by their split-brain protection.
        self.unrelated: set[str] = set()  # A different license server responds at their address.
        # The standalone servers that block elections, including any that may be restarting.
        self.standalone_tracker = StandaloneServerTracker()
        self.max_standalone_term = 0
        self.standalone_cluster_and_term = "", 0  # From the most recent response.
        # Servers that may have granted seats. Never removed, since they may only be restarting.
        self.previous_masters: set[str] = set()
        self.response_summaries: dict[str, str] = {}  # Identifies them in warnings.
        # Whether a round has completed since this server last gained a quorum.
        self.has_probed = False

    async def probe(self, servers: Sequence[str], cluster_id: str = "") -> None:
        """Query the status of ``servers`` concurrently, to find any that are running standalone.

        ``cluster_id`` is the triad's ID, if it has one, and is used to rule out unrelated servers.
        """
        unrelated: set[str] = set()
        singles: dict[str, str] = {}
        holding_back: set[str] = set()

        async def ask_one(server: str, line: ServerLine, port: int) -> None:
            with suppress(*PROBE_ERRORS):
                async with asyncio.timeout(PROBE_TIMEOUT_S):
                    url, status = await self._fetch_status(line, port)
                    if is_unrelated_server(parse_status("", status), line, cluster_id):
                        unrelated.add(server)
                        return
                    if (term := int(status["term"])) > 0:
                        self.previous_masters.add(server)
                        self.response_summaries[server] = _summarize_response(url, status)
                    if len(status["triad"]) > 1:
                        self.standalone_tracker.discard(server)
                    elif _is_blocked_standalone(status):
                        holding_back.add(server)
                    elif await self._has_same_features(url):
                        singles[server] = escape_unprintable(status["node"], limit=300)
                        self.standalone_cluster_and_term = (
                            escape_unprintable(status["cluster"], limit=300),
                            term,
                        )
                        if self.max_standalone_term < term <= 2 * MAX_CLOCK_TERM:
                            self.max_standalone_term = term

        async with asyncio.TaskGroup() as group:
            for server, line in self.server_lines.items():
                ports = [line.port] if line.port else DEFAULT_PORTS
                for port in ports if server in servers else ():
                    group.create_task(ask_one(server, line, port))
        self.serving_standalone = {*singles}
        self.blocked_standalone = holding_back
        self.unrelated = unrelated
        self.standalone_tracker.update(singles, clock.elapsed_s())
        self.has_probed = True

    async def _fetch_status(self, line: ServerLine, port: int) -> tuple[httpx.URL, Any]:
        """Query the host of a SERVER line at ``port``, and return the URL and its status."""
        url, status = await fetch_status(get_server_host(line), port, has_tls=self.has_tls)
        # Other vendors' servers also use the default ports.
        if not line.port and (await self._fetch_features(url, status)).isdisjoint(self.features):
            raise LookupError("it serves other features")
        return url, status

    async def _has_same_features(self, url: httpx.URL) -> bool:
        """Whether the server at ``url`` has an unexpired license for any of the triad's features.

        If not, it cannot grant the same seats, and must not block the triad's elections. Returns
        True if its metrics are inconclusive.
        """
        valid = parse_unexpired_features(
            (await fetch_unverified(url, "/metrics")).decode(), clock.wall_s()
        )
        return valid is None or not valid.isdisjoint(self.features)

    async def _fetch_features(self, url: httpx.URL, status: Any) -> set[str]:
        try:
            return {
                pool["feature"]
                for pool in json.loads(await fetch_unverified(url, "/v1/usage"))["features"]
            }
        except httpx.HTTPStatusError as error:
            # A server that holds back refuses to tell its usage, and would be taken for down.
            if (
                error.response.status_code != httpx.codes.UNAUTHORIZED
                and not _is_blocked_standalone(status)
            ):
                raise
        # No access key goes to a server that may be a stranger's. Its metrics need none.
        families = text_string_to_metric_families(
            (await fetch_unverified(url, "/metrics")).decode()
        )
        return {each.labels.get("feature", "") for family in families for each in family.samples}


def _is_blocked_standalone(status: Any) -> bool:
    """Whether ``status`` is from a standalone server that split-brain protection has suspended.

    That is the only case in which a standalone server reports no quorum.
    """
    return len(status["triad"]) == 1 and not status["quorum"]


def _summarize_response(url: httpx.URL, status: Any) -> str:
    node, software, term = (
        escape_unprintable(str(status.get(name, "?")), limit=60)
        for name in ("node", "software", "term")
    )
    return f"{url} responded as {node} ({software}, term {term})"

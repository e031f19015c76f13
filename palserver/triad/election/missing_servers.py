"""Ask servers that are named in the license, but missing from etcd, for their status over HTTP.

When a site grows from one server to three, the old server may still run alone, or be unable to
reach etcd. The new servers must learn of that, or they would grant its seats a second time. The
same holds later for a server that has left the triad; see `lone_servers`.

The TLS certificate of the answering server is not checked. A forged answer could only cause a
warning, delay an election, or make the next term's number higher. The warning names the address
that has answered, so that the administrator can tell whether it is the right machine.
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
    """Asks the triad's servers that have not appeared in etcd for their status over HTTP.

    Such a server may still run as a single server, and grant the same seats as the triad. Servers
    are named by their ids. `TriadNode` sets the first three attributes.

    Attributes:
        lines: The SERVER line of each server, which has the address to ask.
        features: The licensed features. When a SERVER line has no port, all default ports are
            tried, and an answer counts only if that server has one of these features.
        has_tls: Whether HTTPS is tried before HTTP.
        singles: The servers that served the triad's features as single servers when they were last
            asked.
        holding_back: The servers that ran with a license for one server when they were last asked,
            but granted nothing, because they held back for their former servers.
        unrelated: The servers at whose address an unrelated server last responded.
        lone: The servers for which the triad elects no master. They are the servers in ``singles``,
            and any that has left ``singles`` in the last 10 s and may only be restarting.
        lone_term: The highest term that a server in ``singles`` has ever reported.
        lone_table: The cluster id and the term in the latest answer from a server in ``singles``.
        with_table: The servers whose status has shown a term above 0, so that they may have granted
            seats. They stay in this set when they stop answering, since they may be restarting.
        answers: For each server in ``with_table``, a text for warnings. It gives the URL that has
            answered, and the name and release in the answer.
        has_asked: Whether `ask` has been completed since this server last gained a quorum.
    """

    def __init__(self) -> None:
        self.server_lines: Mapping[str, ServerLine] = {}
        self.features: Collection[str] = ()
        self.has_tls = False
        self.serving_standalone: set[str] = set()
        self.blocked_standalone: set[str] = set()
        self.unrelated: set[str] = set()
        self.standalone_tracker = StandaloneServerTracker()
        self.max_standalone_term = 0
        self.standalone_cluster_and_term = "", 0
        self.previous_masters: set[str] = set()
        self.response_summaries: dict[str, str] = {}
        self.has_probed = False

    async def probe(self, servers: Sequence[str], cluster_id: str = "") -> None:
        """Ask the servers with these ids for their status over HTTP, and note what they answer.

        ``cluster`` is the triad's cluster ID, if it has one.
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
        """Ask the host of a SERVER line for its status at ``port``, with or without TLS.

        Returns the URL that has answered, and the status reply.
        """
        url, status = await fetch_status(get_server_host(line), port, has_tls=self.has_tls)
        # The default ports are shared with the servers of other vendors.
        if not line.port and (await self._fetch_features(url, status)).isdisjoint(self.features):
            raise LookupError("it serves other features")
        return url, status

    async def _has_same_features(self, url: httpx.URL) -> bool:
        """Whether the server at ``url`` has a valid license for one of the triad's features.

        A triad elects no master while one of its machines grants the same seats as a single server.
        If that machine's license has ended or is for another product, it grants none of them, and
        the triad must serve. The result is also True if the answer does not tell.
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
    """Whether this is the status of a single server that holds back. Only then has it no quorum."""
    return len(status["triad"]) == 1 and not status["quorum"]


def _summarize_response(url: httpx.URL, status: Any) -> str:
    node, software, term = (
        escape_unprintable(str(status.get(name, "?")), limit=60)
        for name in ("node", "software", "term")
    )
    return f"{url} has answered as {node} ({software}, term {term})"

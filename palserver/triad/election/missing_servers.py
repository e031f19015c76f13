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
    ANSWER_S,
    NO_ANSWER,
    get,
    get_status,
    read_status,
    read_valid_features,
)
from palserver.model.addresses import DEFAULT_PORTS
from palserver.store.seat_file import CLOCK_TERMS_LIMIT
from palserver.triad.election.split_brain import LoneServers, is_unrelated


class AbsentServers:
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
        self.lines: Mapping[str, ServerLine] = {}
        self.features: Collection[str] = ()
        self.has_tls = False
        self.singles: set[str] = set()
        self.holding_back: set[str] = set()
        self.unrelated: set[str] = set()
        self.lone = LoneServers()
        self.lone_term = 0
        self.lone_table = "", 0
        self.with_table: set[str] = set()
        self.answers: dict[str, str] = {}
        self.has_asked = False

    async def ask(self, servers: Sequence[str], cluster: str = "") -> None:
        """Ask the servers with these ids for their status over HTTP, and note what they answer.

        ``cluster`` is the triad's cluster ID, if it has one.
        """
        unrelated: set[str] = set()
        singles: dict[str, str] = {}
        holding_back: set[str] = set()

        async def ask_one(server: str, line: ServerLine, port: int) -> None:
            with suppress(*NO_ANSWER):
                async with asyncio.timeout(ANSWER_S):
                    url, status = await self._status(line, port)
                    if is_unrelated(read_status("", status), line, cluster):
                        unrelated.add(server)
                        return
                    if (term := int(status["term"])) > 0:
                        self.with_table.add(server)
                        self.answers[server] = _describe(url, status)
                    if len(status["triad"]) > 1:
                        self.lone.forget(server)
                    elif _holds_back(status):
                        holding_back.add(server)
                    elif await self._has_same_features(url):
                        singles[server] = escape_unprintable(status["node"], limit=300)
                        self.lone_table = escape_unprintable(status["cluster"], limit=300), term
                        if self.lone_term < term <= 2 * CLOCK_TERMS_LIMIT:
                            self.lone_term = term

        async with asyncio.TaskGroup() as group:
            for server, line in self.lines.items():
                ports = [line.port] if line.port else DEFAULT_PORTS
                for port in ports if server in servers else ():
                    group.create_task(ask_one(server, line, port))
        self.singles = {*singles}
        self.holding_back = holding_back
        self.unrelated = unrelated
        self.lone.update(singles, clock.elapsed_s())
        self.has_asked = True

    async def _status(self, line: ServerLine, port: int) -> tuple[httpx.URL, Any]:
        """Ask the host of a SERVER line for its status at ``port``, with or without TLS.

        Returns the URL that has answered, and the status reply.
        """
        url, status = await get_status(get_server_host(line), port, has_tls=self.has_tls)
        # The default ports are shared with the servers of other vendors.
        if not line.port and (await self._list_features(url, status)).isdisjoint(self.features):
            raise LookupError("it serves other features")
        return url, status

    async def _has_same_features(self, url: httpx.URL) -> bool:
        """Whether the server at ``url`` has a valid license for one of the triad's features.

        A triad elects no master while one of its machines grants the same seats as a single server.
        If that machine's license has ended or is for another product, it grants none of them, and
        the triad must serve. The result is also True if the answer does not tell.
        """
        valid = read_valid_features((await get(url, "/metrics")).decode(), clock.wall_s())
        return valid is None or not valid.isdisjoint(self.features)

    async def _list_features(self, url: httpx.URL, status: Any) -> set[str]:
        try:
            return {pool["feature"] for pool in json.loads(await get(url, "/v1/usage"))["features"]}
        except httpx.HTTPStatusError as error:
            # A server that holds back refuses to tell its usage, and would be taken for down.
            if error.response.status_code != httpx.codes.UNAUTHORIZED and not _holds_back(status):
                raise
        # No access key goes to a server that may be a stranger's. Its metrics need none.
        families = text_string_to_metric_families((await get(url, "/metrics")).decode())
        return {each.labels.get("feature", "") for family in families for each in family.samples}


def _holds_back(status: Any) -> bool:
    """Whether this is the status of a single server that holds back. Only then has it no quorum."""
    return len(status["triad"]) == 1 and not status["quorum"]


def _describe(url: httpx.URL, status: Any) -> str:
    node, software, term = (
        escape_unprintable(str(status.get(name, "?")), limit=60)
        for name in ("node", "software", "term")
    )
    return f"{url} has answered as {node} ({software}, term {term})"

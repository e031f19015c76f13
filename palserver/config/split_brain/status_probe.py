"""Ask another server for its status over HTTP.

Its TLS certificate is not checked, and no access key is sent.
"""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

import httpx
from prometheus_client.parser import text_string_to_metric_families

from palclient.errors import LicenseFileError
from palclient.licenses.file.reader import read_license_file
from palclient.text.excerpt import escape_unprintable
from palserver import clock
from palserver.config.split_brain.startup_gate import ServerStatus
from palserver.model.addresses import DEFAULT_PORTS
from palserver.model.roles import ROLES
from palserver.wire.guard import CLIENT_HEADER

PROBE_TIMEOUT_S = 5.0
MAX_RESPONSE_BYTES = 8_000_000
MAX_FAILOVER_S = 600.0
MAX_SERVER_LINE_LENGTH = 2_000

PROBE_ERRORS = (
    *(httpx.HTTPError, httpx.InvalidURL, OSError, LicenseFileError),
    *(ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError),
)
"""What a request raises if nobody answers, or if the answer is not that of a license server."""

# With `CLIENT_HEADER`, a server answers under any host name. With a nonce, a server that signs its
# responses includes its license.
_HEADERS = {CLIENT_HEADER: b"1", b"accept-encoding": b"identity", b"nonce": b"0"}


async def probe_servers(addresses: Iterable[str], *, has_tls: bool) -> list[ServerStatus]:
    """Ask the servers at ``addresses`` for their status, all at once, and return their answers.

    An address is ``port@host``, or ``@host`` to try all default ports. ``has_tls`` says whether
    HTTPS is tried before HTTP. A server that does not answer within `PROBE_TIMEOUT_S` seconds is left out.
    """
    async with asyncio.TaskGroup() as group:
        tasks = [
            group.create_task(_ask(address, str(port), has_tls=has_tls))
            for address in addresses
            for port in (DEFAULT_PORTS if address[:1] == "@" else [address.partition("@")[0]])
        ]
    return [status for task in tasks if (status := task.result())]


async def _ask(address: str, port: str, *, has_tls: bool) -> ServerStatus | None:
    status = None
    with suppress(*PROBE_ERRORS):
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            host = address.partition("@")[2].strip("[]")
            url, reply = await fetch_status(host, int(port), has_tls=has_tls)
            status = parse_status(address, reply)
            metrics = (await fetch_unverified(url, "/metrics")).decode()
            status = replace(status, features=parse_unexpired_features(metrics, clock.wall_s()))
    return status


def parse_status(address: str, reply: Mapping[str, Any]) -> ServerStatus:
    """Parse the JSON status ``reply`` of the server at ``address``, which may run any release.

    Raises one of the exceptions in `PROBE_ERRORS` if the reply is not a license server's status.
    """

    def name(text: str) -> str:
        return escape_unprintable(text.lower(), limit=300)

    node = name(reply["node"])
    triad = [name(each) for each in reply["triad"]]
    master = triad[ROLES.index(reply["master"])] if reply["master"] else ""
    hostid, key = _read_identity(reply) if len(triad) == 1 else ("", "")
    return ServerStatus(
        address=address,
        node=node,
        incarnation=int(reply["incarnation"]),
        triad=triad,
        cluster=str(reply["cluster"]),
        term=int(reply["term"]),
        master=node if reply["state"] == "master" else master,
        quorum=bool(reply["quorum"]),
        failover_s=min(MAX_FAILOVER_S, float(reply["failover_s"])),
        defers_to=[name(each) for each in reply.get("gives_way_to", ())],
        hostid=hostid,
        key=key,
    )


def _read_identity(reply: Mapping[str, Any]) -> tuple[str, str]:
    """Return the host ID and the key on a single server's SERVER line; each is empty if unknown.

    A server of any release that signs its responses sends that line first in ``license``. Others
    report their host ID since 0.7.0.
    """
    line = escape_unprintable(
        reply.get("license", "").partition("\n")[0], limit=MAX_SERVER_LINE_LENGTH
    )
    servers = read_license_file(line.encode()).servers if line else ()
    if servers:
        return servers[0].hostid, servers[0].key or ""
    return escape_unprintable(reply.get("hostid", ""), limit=MAX_SERVER_LINE_LENGTH), ""


def parse_unexpired_features(metrics: str, wall_s: float) -> set[str] | None:
    """Return the features whose license has not ended, from the text of a server's metrics.

    The result is None if the metrics have no end dates.
    """
    for family in text_string_to_metric_families(metrics):
        if family.name == "palserver_license_expiry_timestamp_seconds":
            return {each.labels["feature"] for each in family.samples if each.value > wall_s}
    return None


async def fetch_status(host: str, port: int, *, has_tls: bool) -> tuple[httpx.URL, Any]:
    """Ask a server for its status, and return the URL that has answered and the JSON reply.

    Raises one of the exceptions in `PROBE_ERRORS` if no license server answers.

    Both HTTP and HTTPS are tried; ``has_tls`` says which comes first.
    """
    url = httpx.URL(scheme="https" if has_tls else "http", host=host, port=port)
    try:
        return url, json.loads(await fetch_unverified(url, "/v1/status"))
    except PROBE_ERRORS:
        url = url.copy_with(scheme="http" if has_tls else "https", port=port)
        return url, json.loads(await fetch_unverified(url, "/v1/status"))


async def fetch_unverified(url: httpx.URL, path: str) -> bytearray:
    """GET ``path`` from the server at ``url``, without checking its certificate.

    Returns the body of the reply. Any failure raises one of the exceptions in `PROBE_ERRORS`.
    """
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    async with (
        httpx.AsyncClient(verify=tls, trust_env=False, timeout=PROBE_TIMEOUT_S) as http,
        http.stream("GET", url.join(path), headers=_HEADERS) as response,
    ):
        content = bytearray()
        async for part in response.raise_for_status().aiter_raw():
            content += part
            if len(content) > MAX_RESPONSE_BYTES:
                raise ValueError("the answer is too long")
    return content

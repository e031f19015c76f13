"""Query another server's status over HTTP.

Its TLS certificate is not verified, and no access key is sent.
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
"""The errors raised if a probe gets no response, or one that is not from a license server."""

# With `CLIENT_HEADER`, a server accepts any host name. With a nonce, a server that signs its
# responses includes its license.
_HEADERS = {CLIENT_HEADER: b"1", b"accept-encoding": b"identity", b"nonce": b"0"}


async def probe_servers(addresses: Iterable[str], *, has_tls: bool) -> list[ServerStatus]:
    """Query the status of several servers concurrently, omitting those that fail or time out.

    An address is ``port@host``, or ``@host`` to try all default ports. If ``has_tls`` is true,
    HTTPS is tried before HTTP.
    """
    async with asyncio.TaskGroup() as group:
        tasks = [
            group.create_task(_probe_server(address, str(port), has_tls=has_tls))
            for address in addresses
            for port in (DEFAULT_PORTS if address[:1] == "@" else [address.partition("@")[0]])
        ]
    return [status for task in tasks if (status := task.result())]


async def _probe_server(address: str, port: str, *, has_tls: bool) -> ServerStatus | None:
    """Fetch a server's status and, if available, its licensed features. Return None on failure."""
    status = None
    with suppress(*PROBE_ERRORS):
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            host = address.partition("@")[2].strip("[]")
            url, response = await fetch_status(host, int(port), has_tls=has_tls)
            status = parse_status(address, response)
            metrics = (await fetch_unverified(url, "/metrics")).decode()
            status = replace(status, features=parse_unexpired_features(metrics, clock.wall_s()))
    return status


def parse_status(address: str, response: Mapping[str, Any]) -> ServerStatus:
    """Parse the untrusted JSON status of the server at ``address``, which may run any release.

    Raises one of `PROBE_ERRORS` if the response is not a license server's status.
    """

    def sanitize(text: str) -> str:
        return escape_unprintable(text.lower(), limit=300)

    node = sanitize(response["node"])
    triad = [sanitize(name) for name in response["triad"]]
    master = triad[ROLES.index(response["master"])] if response["master"] else ""
    hostid, key = _parse_identity(response) if len(triad) == 1 else ("", "")
    return ServerStatus(
        address=address,
        node=node,
        incarnation=int(response["incarnation"]),
        triad=triad,
        cluster=str(response["cluster"]),
        term=int(response["term"]),
        master=node if response["state"] == "master" else master,
        quorum=bool(response["quorum"]),
        failover_s=min(MAX_FAILOVER_S, float(response["failover_s"])),
        defers_to=[sanitize(name) for name in response.get("gives_way_to", ())],
        hostid=hostid,
        key=key,
    )


def _parse_identity(response: Mapping[str, Any]) -> tuple[str, str]:
    """Extract a standalone server's host ID and public key from its status; "" where unknown.

    Servers that sign responses include their license, whose first line has both values. Other
    servers report at most ``hostid``.
    """
    first_line = response.get("license", "").partition("\n")[0]
    line = escape_unprintable(first_line, limit=MAX_SERVER_LINE_LENGTH)
    servers = read_license_file(line.encode()).servers if line else ()
    if servers:
        return servers[0].hostid, servers[0].key or ""
    return escape_unprintable(response.get("hostid", ""), limit=MAX_SERVER_LINE_LENGTH), ""


def parse_unexpired_features(metrics: str, wall_s: float) -> set[str] | None:
    """Return the unexpired features in a server's metrics, or None if they have no expiry dates."""
    for family in text_string_to_metric_families(metrics):
        if family.name == "palserver_license_expiry_timestamp_seconds":
            return {sample.labels["feature"] for sample in family.samples if sample.value > wall_s}
    return None


async def fetch_status(host: str, port: int, *, has_tls: bool) -> tuple[httpx.URL, Any]:
    """Fetch a server's status, and return the base URL that worked and the parsed JSON.

    Both schemes are tried, HTTPS first if ``has_tls`` is true. Raises one of `PROBE_ERRORS`.
    """
    url = httpx.URL(scheme="https" if has_tls else "http", host=host, port=port)
    try:
        return url, json.loads(await fetch_unverified(url, "/v1/status"))
    except PROBE_ERRORS:
        url = url.copy_with(scheme="http" if has_tls else "https", port=port)
        return url, json.loads(await fetch_unverified(url, "/v1/status"))


async def fetch_unverified(url: httpx.URL, path: str) -> bytearray:
    """GET ``path`` for a status probe, and return the size-limited response body.

    No credentials are sent, and the certificate is not verified. Raises one of `PROBE_ERRORS`.
    """
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    async with (
        httpx.AsyncClient(verify=tls, trust_env=False, timeout=PROBE_TIMEOUT_S) as http,
        http.stream("GET", url.join(path), headers=_HEADERS) as response,
    ):
        content = bytearray()
        async for chunk in response.raise_for_status().aiter_raw():
            content += chunk
            if len(content) > MAX_RESPONSE_BYTES:
                raise ValueError("the response is too large")
    return content

"""Find out by a TLS handshake whether two members of etcd trust each other, and say why not.

etcd's own log says only "bad certificate", which does not tell the administrator what to correct.
The handshake goes to the port that etcd members use among themselves, because that port answers
even while etcd has no quorum.
"""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress
from enum import Enum, auto
from typing import Any

import httpx

from palserver.triad.etcd.gateway import tls_extensions
from palserver.triad.etcd.member_config import CA_FILE, EtcdMember

REQUEST_TIMEOUT_S = 2.0
CONNECT_TIMEOUT_S = 3.0
TLS_ALERT_TIMEOUT_S = 0.5
"""How long to wait for a refusal. With TLS 1.3 it comes only after the handshake seems done."""

# Results of OpenSSL's check of a chain (X509_V_ERR_...).
_UNKNOWN_ROOT = 19
_UNKNOWN_ISSUER = 20


class HandshakeResult(Enum):
    """The result of a TLS handshake that tests whether another etcd member trusts this server."""

    TRUSTED = auto()
    REJECTED_BY_PEER = (
        auto()
    )  #: this server trusts the member, but the member does not trust this server
    UNTRUSTED_KEY = auto()  #: the member's chain ends in a key that this server does not trust
    UNKNOWN_CA = auto()  #: the member has a certificate file of an unknown authority
    UNKNOWN = auto()  #: no answer, or a failure that `Health` reports


async def probe_tls(member: EtcdMember, tls: ssl.SSLContext) -> HandshakeResult:
    """Test by a TLS handshake whether this server and the etcd ``member`` trust each other.

    The connection goes to the port that etcd members use among themselves, and no data is sent.
    ``tls`` has this server's certificate and the certificates that it trusts.
    """
    name = member.host.removesuffix(".")
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(
                member.host, member.port + 1, ssl=tls, server_hostname=name
            )
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(TLS_ALERT_TIMEOUT_S):
                    await reader.read(1)
        finally:
            writer.transport.abort()
    except ssl.SSLCertVerificationError as error:
        known = {
            _UNKNOWN_ROOT: HandshakeResult.UNTRUSTED_KEY,
            _UNKNOWN_ISSUER: HandshakeResult.UNKNOWN_CA,
        }
        return known.get(error.verify_code, HandshakeResult.UNKNOWN)
    except (OSError, UnicodeError) as error:
        is_refusal = any(each in str(error) for each in ("BAD_CERTIFICATE", "UNKNOWN_CA"))
        return HandshakeResult.REJECTED_BY_PEER if is_refusal else HandshakeResult.UNKNOWN
    return HandshakeResult.TRUSTED


async def query_peer_port(
    member: EtcdMember, path: str, tls: ssl.SSLContext, body: Any = None
) -> Any:
    """Send an HTTP GET for ``path`` to an etcd ``member``, and return the JSON of its answer.

    The request goes to the port that etcd members use among themselves, which answers even while
    etcd has no quorum. The result is None if the member does not answer. ``body`` is sent as JSON.
    """
    url = httpx.URL(f"{member.url(for_peers=True)}/{path}")
    with suppress(httpx.HTTPError, OSError, ValueError):
        async with httpx.AsyncClient(
            verify=tls, trust_env=False, timeout=REQUEST_TIMEOUT_S
        ) as http:
            response = await http.request("GET", url, json=body, extensions=tls_extensions(url))
            return response.json()
    return None


def explain_trust_failure(own: EtcdMember, other: EtcdMember, outcome: HandshakeResult) -> str:
    """Return a warning that says why two etcd members do not trust each other, with the remedy.

    ``own`` is this server's member, and ``outcome`` is from its handshake with ``other``. The
    result is empty if the handshake has shown no such fault.
    """
    same_license = "Give all three servers the same license, and run `palserver reread`."
    if own.public_key and outcome is HandshakeResult.UNKNOWN_CA:
        return (
            f"{own.host} lacks the certificate files for etcd that {other.host} uses. Put {CA_FILE}"
            f" and {own.certificate_file} of `palserver etcd-certificates` beside its license, and"
            f" restart it. If {other.host} has the setting etcd, {own.host} needs that too."
        )
    if own.public_key and outcome is HandshakeResult.UNTRUSTED_KEY:
        return (
            f"The etcd member of {other.host} does not have the key of its SERVER line in the"
            f" license of {own.host}. {same_license} If it uses certificate files for etcd,"
            f" {own.host} needs them too."
        )
    if own.public_key and outcome is HandshakeResult.REJECTED_BY_PEER:
        return (
            f"The etcd member of {other.host} refuses the key of {own.host}, which its license"
            f" lacks. {same_license} If {own.host} has been replaced, stop it."
        )
    if outcome is HandshakeResult.UNTRUSTED_KEY:
        return (
            f"{other.host} lacks the certificate files for etcd that {own.host} uses. Put {CA_FILE}"
            f" and {other.certificate_file} beside its license, and restart it."
        )
    return ""

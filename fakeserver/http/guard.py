"""Extends palserver's request guard with peer authentication and faulty signatures.

Peers authenticate with either a shared secret or mutual TLS.
"""

from __future__ import annotations

import hmac
from collections.abc import Collection
from dataclasses import dataclass, field

from palclient.text.lexical import normalize_host
from palserver.wire.codec import Headers, Refused, Reply
from palserver.wire.guard import RequestAuthorizer, ResponseSigner

SECRET_HEADER = b"triad-secret"
MAX_PEER_MESSAGE_BYTES = 16 * 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRequestAuthorizer(RequestAuthorizer):
    """A request guard that also authenticates peers.

    Attributes:
        secret: The shared secret that peer requests must include.
        peers: Without a secret, the hosts that a peer's certificate may be issued for. If neither
            is set, peer requests are not authenticated.
    """

    secret: str = field(default="", repr=False)
    peers: Collection[str] = ()

    def check_peer(self, headers: Headers, cert_names: Collection[str]) -> None:
        """Raise Refused unless the request comes from a peer."""
        if not self.is_peer(headers, cert_names):
            raise Refused("This endpoint is restricted to the nodes of this triad.", status=403)

    def is_peer(self, headers: Headers, cert_names: Collection[str] = ()) -> bool:
        """Authenticate a peer by the shared secret, or by its certificate if there is no secret.

        ``cert_names`` are the host names in the sender's verified TLS certificate.
        """
        if self.peers and not self.secret:
            names = [normalize_host(name) for name in cert_names]
            return any(_matches_host(name, host) for name in names for host in self.peers)
        provided_secret = dict(headers).get(SECRET_HEADER, b"")
        return not self.secret or hmac.compare_digest(provided_secret, self.secret.encode("ascii"))


def _matches_host(name: str, host: str) -> bool:
    """Whether a certificate name, which may be a wildcard, matches a host (RFC 6125, 6.4.3)."""
    return name == host or (name[:2] == "*." and name[2:] == host.partition(".")[2])


@dataclass(frozen=True, slots=True, kw_only=True)
class _ReplaySigner(ResponseSigner):
    subject: bytes

    def _add_signature(self, subject: bytes, digest: bytes, reply: Reply) -> Reply:  # noqa: ARG002
        return ResponseSigner._add_signature(self, self.subject, digest, reply)  # noqa: SLF001 - slots break super()


def create_signer(seed: str, license_text: str, subject: bytes = b"") -> ResponseSigner:
    """Create a response signer from an Ed25519 private key, given as 64 hexadecimal digits.

    To simulate a replayed response, pass a fixed ``subject`` to sign instead of the request digest.
    """
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    key = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(seed))
    if subject:
        return _ReplaySigner(key=key, license_text=license_text, subject=subject)
    return ResponseSigner(key=key, license_text=license_text)

"""What a fake node adds to the guard of palserver: its peers, and a signer that can play a fault.

Nodes prove by a shared secret that they belong to the triad, or by the certificates of their hosts.
"""

from __future__ import annotations

import hmac
from collections.abc import Collection
from dataclasses import dataclass, field

from palclient.text.lexical import normalize_host
from palserver.wire.codec import Headers, Refused, Reply
from palserver.wire.guard import RequestGuard, ResponseSigner

SECRET_HEADER = b"triad-secret"
MAX_PEER_MESSAGE_BYTES = 16 * 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeRequestGuard(RequestGuard):
    """The guard of a node that has peers.

    Attributes:
        secret: what the messages of peers must contain.
        peers: without a secret, the hosts for which a peer must have a certificate. A node with
            neither has no peers.
    """

    secret: str = field(default="", repr=False)
    peers: Collection[str] = ()

    def check_peer(self, headers: Headers, cert_names: Collection[str]) -> None:
        """Raise Refused unless ``is_peer``."""
        if not self.is_peer(headers, cert_names):
            raise Refused("Only the other nodes of this triad may send this.", status=403)

    def is_peer(self, headers: Headers, cert_names: Collection[str] = ()) -> bool:
        """Return whether a message proves that another node of the triad has sent it.

        ``certified`` has the names in the certificate of the sender, which TLS has verified.
        """
        if self.peers and not self.secret:
            names = [normalize_host(name) for name in cert_names]
            return any(_is_for(name, host) for name in names for host in self.peers)
        given = dict(headers).get(SECRET_HEADER, b"")
        return not self.secret or hmac.compare_digest(given, self.secret.encode("ascii"))


def _is_for(name: str, host: str) -> bool:
    """Return whether the name in a certificate covers a host (RFC 6125, 6.4.3)."""
    return name == host or (name[:2] == "*." and name[2:] == host.partition(".")[2])


@dataclass(frozen=True, slots=True, kw_only=True)
class _ReplaySigner(ResponseSigner):
    subject: bytes

    def _add_signature(self, subject: bytes, digest: bytes, reply: Reply) -> Reply:  # noqa: ARG002
        return ResponseSigner._add_signature(self, self.subject, digest, reply)  # noqa: SLF001 - slots break super()


def create_signer(seed: str, license_text: str, subject: bytes = b"") -> ResponseSigner:
    """Return a signer for a private key, given as 64 hexadecimal digits.

    A fault can pass ``subject``, which is then signed instead of the digest of the request.
    """
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    key = Ed25519PrivateKey.from_private_bytes(bytes.fromhex(seed))
    if subject:
        return _ReplaySigner(key=key, license_text=license_text, subject=subject)
    return ResponseSigner(key=key, license_text=license_text)

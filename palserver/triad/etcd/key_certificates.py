"""Derive etcd's TLS certificates from a server's signing key and the license. No I/O.

Each server is the CA for its local etcd member, and trusts the three public keys on the SERVER
lines. TLS needs each of them wrapped in a certificate, a trust anchor. A server does not have its
peers' private keys, so it signs all three anchors itself. This works because neither Go nor OpenSSL
verifies an anchor's signature: only its name and public key matter (RFC 5280, 6.1.1).

The certificates are deterministic and never expire, so they need no backup or renewal, and remain
valid on a machine whose clock is wrong.

A server signs responses and certificates with the same key. An attacker cannot reuse a response's
signature to forge a certificate, because the two kinds of signed data always start with different
bytes.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.x509.oid import NameOID

from palserver.triad.etcd.certificates import (
    PEM,
    add_ca_extensions,
    add_member_extensions,
    build_subject,
    private_pem,
)

_NOT_BEFORE = datetime(1970, 1, 1, tzinfo=UTC)
_NO_EXPIRY = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)  # RFC 5280, 4.1.2.5


class MemberCredentials(NamedTuple):
    """An etcd member's trusted certificates (in PEM), certificate chain and private key."""

    trust_anchors: bytes
    chain: list[x509.Certificate]
    key: Ed25519PrivateKey

    @property
    def identity_pem(self) -> bytes:
        """The certificate chain and private key as a single PEM file."""
        chain_pem = b"".join(certificate.public_bytes(PEM) for certificate in self.chain)
        return chain_pem + private_pem(self.key)


def derive_member_credentials(
    server_key: Ed25519PrivateKey, host: str, trusted: Iterable[str]
) -> MemberCredentials:
    """Derive an etcd member's TLS credentials, so that no certificate files need distributing.

    ``server_key``, this server's signing key, acts as the CA. ``trusted`` has the hex-encoded
    public keys of all three servers.
    """
    # Derive a separate key, so that etcd never sees the server's signing key.
    seed = HKDF(SHA256(), 32, None, b"palserver etcd member").derive(server_key.private_bytes_raw())
    key = Ed25519PrivateKey.from_private_bytes(seed)
    ca = _build_trust_anchor(server_key.public_key(), server_key)
    subject = build_subject("palserver etcd member")
    builder = _new_builder(subject, key.public_key(), ca.subject, serial=2)
    builder = add_member_extensions(builder, host, server_key.public_key())
    certificate = builder.sign(server_key, None)
    anchors = b""
    for hex_key in sorted({*trusted}):
        public_key = Ed25519PublicKey.from_public_bytes(bytes.fromhex(hex_key))
        anchors += _build_trust_anchor(public_key, server_key).public_bytes(PEM)
    # Include the CA in the chain, so that a peer that rejects it can diagnose the cause.
    return MemberCredentials(anchors, [certificate, ca], key)


def _build_trust_anchor(key: Ed25519PublicKey, signer: Ed25519PrivateKey) -> x509.Certificate:
    # The name depends only on the key, because the servers may spell a host name differently.
    unit = x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, key.public_bytes_raw().hex())
    name = x509.Name([*build_subject("palserver server key"), unit])
    return add_ca_extensions(_new_builder(name, key, name, serial=1)).sign(signer, None)


def _new_builder(
    subject: x509.Name, key: Ed25519PublicKey, issuer: x509.Name, *, serial: int
) -> x509.CertificateBuilder:
    builder = x509.CertificateBuilder(issuer, subject, key, serial)
    builder = builder.not_valid_before(_NOT_BEFORE).not_valid_after(_NO_EXPIRY)
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)

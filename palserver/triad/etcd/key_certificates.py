"""Derive etcd's TLS certificates from a server's signing key and the license. No I/O.

Each server acts as the certificate authority of its own etcd member, and trusts the three public
keys on the SERVER lines. TLS needs each trusted public key in the form of a certificate, a *trust
anchor*. A server lacks the private keys of the other two, so it signs all three anchors with its
own. That works because neither Go nor OpenSSL checks the signature of an anchor (RFC 5280, 6.1.1:
only its name and its public key count).

The same private key and license always give the same certificates, and these never expire. So they
need no backup and no renewal, and they stay valid on a machine whose clock is wrong.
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
    """What an etcd member needs for TLS.

    ``anchors`` are the certificates that it trusts, as PEM. ``chain`` and ``key`` are its own
    certificates and its private key.
    """

    trust_anchors: bytes
    chain: list[x509.Certificate]
    key: Ed25519PrivateKey

    @property
    def identity_pem(self) -> bytes:
        """The etcd member's certificate chain and private key, as the content of one PEM file."""
        return b"".join(each.public_bytes(PEM) for each in self.chain) + private_pem(self.key)


def derive_member_credentials(
    server_key: Ed25519PrivateKey, host: str, trusted: Iterable[str]
) -> MemberCredentials:
    """Return the TLS certificates and the TLS private key for the etcd member on ``host``.

    They are computed from two inputs. ``server_key`` is the private key with which this server
    signs its answers. ``trusted`` has the public keys of the three SERVER lines, in hexadecimal
    digits.
    """
    # The member gets a key of its own, so that etcd never has the key that signs the answers.
    seed = HKDF(SHA256(), 32, None, b"palserver etcd member").derive(server_key.private_bytes_raw())
    key = Ed25519PrivateKey.from_private_bytes(seed)
    own = _build_trust_anchor(server_key.public_key(), server_key)
    builder = _builder(
        build_subject("palserver etcd member"), key.public_key(), own.subject, serial=2
    )
    certificate = add_member_extensions(builder, host, server_key.public_key()).sign(
        server_key, None
    )
    keys = [Ed25519PublicKey.from_public_bytes(bytes.fromhex(each)) for each in sorted({*trusted})]
    anchors = b"".join(_build_trust_anchor(each, server_key).public_bytes(PEM) for each in keys)
    # By the anchor in the chain, `handshakes` tells a wrong key from certificate files.
    return MemberCredentials(anchors, [certificate, own], key)


def _build_trust_anchor(key: Ed25519PublicKey, signer: Ed25519PrivateKey) -> x509.Certificate:
    # The name depends on the key alone, since the servers may spell a host differently.
    unit = x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, key.public_bytes_raw().hex())
    name = x509.Name([*build_subject("palserver server key"), unit])
    return add_ca_extensions(_builder(name, key, name, serial=1)).sign(signer, None)


def _builder(
    subject: x509.Name, key: Ed25519PublicKey, issuer: x509.Name, *, serial: int
) -> x509.CertificateBuilder:
    builder = x509.CertificateBuilder(issuer, subject, key, serial)
    builder = builder.not_valid_before(_NOT_BEFORE).not_valid_after(_NO_EXPIRY)
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)

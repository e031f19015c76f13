"""Generate TLS certificates for the etcd members, and the CA that signs them.

The CA must sign nothing else: any certificate that it issues grants write access to the seat table.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from palclient.platforms.files import make_private_directory, open_private
from palserver.model.addresses import is_loopback
from palserver.triad.etcd.member_config import CA_FILE, EtcdMember

LIFETIME = timedelta(days=20 * 365)
CA_KEY_FILE = "etcd-ca.key"
PEM = serialization.Encoding.PEM

Key = ec.EllipticCurvePrivateKey


def write_missing_certificates(directory: Path, members: Sequence[EtcdMember]) -> Iterator[Path]:
    """Create the etcd CA and member certificates that do not exist yet, yielding each new path.

    Raises OSError, or ValueError if the existing CA files are invalid.
    """
    make_private_directory(directory)
    if not (directory / CA_FILE).exists():
        key = ec.generate_private_key(ec.SECP256R1())
        yield _write_private_file(directory / CA_KEY_FILE, private_pem(key))
        yield _write_private_file(directory / CA_FILE, _create_ca_certificate(key))
    issuer = x509.load_pem_x509_certificate((directory / CA_FILE).read_bytes())
    ca_key = serialization.load_pem_private_key((directory / CA_KEY_FILE).read_bytes(), None)
    if not isinstance(ca_key, Key) or ca_key.public_key() != issuer.public_key():
        raise ValueError(f"the key in {CA_KEY_FILE} does not match {CA_FILE}")
    for member in members:
        path = directory / member.certificate_file
        if not path.exists():
            yield _write_private_file(path, _issue_certificate(member.host, issuer.subject, ca_key))


def _create_ca_certificate(key: Key) -> bytes:
    name = build_subject("palserver etcd authority")
    return (
        add_ca_extensions(_new_builder(name, key, name))
        .sign(key, hashes.SHA256())
        .public_bytes(PEM)
    )


def _issue_certificate(host: str, issuer: x509.Name, ca_key: Key) -> bytes:
    key = ec.generate_private_key(ec.SECP256R1())
    builder = _new_builder(build_subject("palserver etcd member"), key, issuer)
    builder = add_member_extensions(builder, host, ca_key.public_key())
    return builder.sign(ca_key, hashes.SHA256()).public_bytes(PEM) + private_pem(key)


def add_ca_extensions(builder: x509.CertificateBuilder) -> x509.CertificateBuilder:
    """Add the X.509 extensions for a CA that signs etcd member certificates."""
    # Only key_cert_sign and crl_sign are set.
    usage = x509.KeyUsage(False, False, False, False, False, True, True, False, False)
    builder = builder.add_extension(usage, critical=True)
    return builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)


def add_member_extensions(
    builder: x509.CertificateBuilder,
    host: str,
    issuer: ec.EllipticCurvePublicKey | Ed25519PublicKey,
) -> x509.CertificateBuilder:
    """Add the X.509 extensions that let the etcd member on ``host`` be a TLS server and client."""
    # etcd checks a peer's source address against its certificate. On loopback, that is 127.0.0.1.
    hosts = dict.fromkeys([host, "127.0.0.1"] if is_loopback(host) else [host])
    for extension in (
        x509.SubjectAlternativeName(map(_alternative_name, hosts)),
        x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer),
    ):
        builder = builder.add_extension(extension, critical=False)
    return builder


def _new_builder(subject: x509.Name, key: Key, issuer: x509.Name) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    public = key.public_key()
    builder = x509.CertificateBuilder(issuer, subject, public, x509.random_serial_number())
    builder = builder.not_valid_before(now - timedelta(days=1)).not_valid_after(now + LIFETIME)
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)


def build_subject(organization: str) -> x509.Name:
    """Return a certificate subject that consists of an organization name."""
    # With authentication enabled, etcd's gateway rejects certificates that have a common name.
    return x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization)])


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host.rstrip("."))


def private_pem(key: Key | Ed25519PrivateKey) -> bytes:
    """Serialize a private key as unencrypted PKCS #8 in PEM, which etcd can read."""
    return key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


def _write_private_file(path: Path, content: bytes) -> Path:
    with open(path, "xb", opener=open_private) as file:
        file.write(content)
    return path

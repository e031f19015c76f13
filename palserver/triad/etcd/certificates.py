"""Make the TLS certificates for etcd's members, and the certificate authority that signs them.

That authority must sign nothing else, since whoever has a certificate from it can connect to etcd
and change the seat table.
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


def write_missing_certificates(folder: Path, members: Sequence[EtcdMember]) -> Iterator[Path]:
    """Write the certificate files for etcd that ``folder`` lacks, and yield each new path.

    These are the certificate authority's certificate and private key, and one file for each of the
    etcd ``members``. Raises OSError or ValueError.
    """
    make_private_directory(folder)
    if not (folder / CA_FILE).exists():
        key = ec.generate_private_key(ec.SECP256R1())
        yield _write(folder / CA_KEY_FILE, private_pem(key))
        yield _write(folder / CA_FILE, _create_ca_certificate(key))
    issuer = x509.load_pem_x509_certificate((folder / CA_FILE).read_bytes())
    signer = serialization.load_pem_private_key((folder / CA_KEY_FILE).read_bytes(), None)
    if not isinstance(signer, Key) or signer.public_key() != issuer.public_key():
        raise ValueError(f"{CA_KEY_FILE} is not the key that was made with {CA_FILE}")
    for member in members:
        path = folder / member.certificate_file
        if not path.exists():
            yield _write(path, _issue(member.host, issuer.subject, signer))


def _create_ca_certificate(key: Key) -> bytes:
    name = build_subject("palserver etcd authority")
    return add_ca_extensions(_builder(name, key, name)).sign(key, hashes.SHA256()).public_bytes(PEM)


def _issue(host: str, issuer: x509.Name, signer: Key) -> bytes:
    key = ec.generate_private_key(ec.SECP256R1())
    builder = _builder(build_subject("palserver etcd member"), key, issuer)
    builder = add_member_extensions(builder, host, signer.public_key())
    return builder.sign(signer, hashes.SHA256()).public_bytes(PEM) + private_pem(key)


def add_ca_extensions(builder: x509.CertificateBuilder) -> x509.CertificateBuilder:
    """Add the X.509 extensions of an authority that signs the certificates of etcd members."""
    # It signs only certificates and revocation lists.
    usage = x509.KeyUsage(False, False, False, False, False, True, True, False, False)
    builder = builder.add_extension(usage, critical=True)
    return builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)


def add_member_extensions(
    builder: x509.CertificateBuilder,
    host: str,
    issuer: ec.EllipticCurvePublicKey | Ed25519PublicKey,
) -> x509.CertificateBuilder:
    """Add the X.509 extensions that the certificate of the etcd member on ``host`` needs.

    They let the member act as a TLS server and as a TLS client. ``issuer`` is the public key of the
    authority that will sign the certificate.
    """
    # A member compares the source address of a peer with its certificate.
    hosts = dict.fromkeys([host, "127.0.0.1"] if is_loopback(host) else [host])
    for extension in (
        x509.SubjectAlternativeName(map(_alternative_name, hosts)),
        x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer),
    ):
        builder = builder.add_extension(extension, critical=False)
    return builder


def _builder(subject: x509.Name, key: Key, issuer: x509.Name) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    public = key.public_key()
    builder = x509.CertificateBuilder(issuer, subject, public, x509.random_serial_number())
    builder = builder.not_valid_before(now - timedelta(days=1)).not_valid_after(now + LIFETIME)
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)


def build_subject(text: str) -> x509.Name:
    """Return an X.509 name with ``text`` as its organization, for the subject of a certificate."""
    # No common name: with users enabled, etcd's gateway refuses a certificate that has one.
    return x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, text)])


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host.rstrip("."))


def private_pem(key: Key | Ed25519PrivateKey) -> bytes:
    """Return a private key in the form that etcd reads: unencrypted PKCS #8 in PEM."""
    return key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


def _write(path: Path, content: bytes) -> Path:
    with open(path, "xb", opener=open_private) as file:
        file.write(content)
    return path

"""A test certificate authority, and servers that use its certificates."""

from __future__ import annotations

import ssl
from contextlib import suppress
from datetime import UTC, datetime

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.support.stubs import faulty_servers

CA = trustme.CA()


def server_context(certificate: trustme.LeafCert) -> ssl.SSLContext:
    """Return the context of a server with this certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    certificate.configure_cert(context)
    return context


def trusted_server_context() -> ssl.SSLContext:
    """Return a server context with a certificate for localhost, issued by the test CA."""
    return server_context(CA.issue_cert("127.0.0.1", "localhost"))


def with_tls(context: ssl.SSLContext, behavior: faulty_servers.Behavior) -> faulty_servers.Behavior:
    """Wrap a stub server's behavior so that it runs after a TLS handshake."""

    def serve(connection: faulty_servers.StubConnection) -> None:
        # The client may reject the certificate.
        with (
            suppress(OSError),
            context.wrap_socket(connection.sock, server_side=True) as connection.sock,
        ):
            behavior(connection)

    return serve


def create_lax_ca(*, is_ca: bool = True) -> trustme.CA:
    """Return a root like an inspection gateway's, whose basic constraints are not critical."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=Gateway Root")
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(datetime(2000, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(2100, 1, 1, tzinfo=UTC))
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    return trustme.CA.from_pem(
        certificate.public_bytes(Encoding.PEM),
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
    )

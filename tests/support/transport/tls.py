"""A test certificate authority, and servers that use its certificates."""

from __future__ import annotations

import ssl
from contextlib import suppress

import trustme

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

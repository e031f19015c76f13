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


def good() -> ssl.SSLContext:
    """Return the context of a server that the tests' authority vouches for."""
    return server_context(CA.issue_cert("127.0.0.1", "localhost"))


def encrypted(
    context: ssl.SSLContext, behave: faulty_servers.Behaviour
) -> faulty_servers.Behaviour:
    """Return the same behavior behind TLS."""

    def serve(visit: faulty_servers.Visit) -> None:
        # The client may refuse the server.
        with suppress(OSError), context.wrap_socket(visit.sock, server_side=True) as visit.sock:
            behave(visit)

    return serve

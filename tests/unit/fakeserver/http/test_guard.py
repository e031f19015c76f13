"""The Host and Origin checks that a node's request guard inherits from palserver."""

from __future__ import annotations

import pytest

from palclient.text.lexical import normalize_host
from palserver.wire.codec import Refused
from palserver.wire.guard import RequestAuthorizer


@pytest.mark.parametrize(
    "local_host",
    [
        "10.77.0.1",
        "lic1",
        "localhost",
        "lic1.corp.example",
        "LIC1.corp.example.",
        "[2001:db8:0::7]",
        "192.0.2.9",  # behind NAT
    ],
)
def test_foreign_host_header_is_rejected_unless_sent_by_client(local_host: str) -> None:
    """This prevents DNS rebinding: a web page cannot set the Sec-Palclient header."""
    server_names = ("10.77.0.1", "Lic1.corp.example", "2001:db8::7")
    authorizer = RequestAuthorizer(names=frozenset(map(normalize_host, server_names)))
    authorizer.check_host_and_origin([(b"host", f"{local_host}:27000".encode())])

    for foreign_host in ("10.77.0.2.web.example", "lic1.web.example", "wiki"):
        authorizer.check_host_and_origin(
            [(b"host", foreign_host.encode()), (b"sec-palclient", b"1")]
        )
        with pytest.raises(Refused, match="is not this license server"):
            authorizer.check_host_and_origin([(b"host", foreign_host.encode())])


@pytest.mark.parametrize("origin", [b"null", b"file://", b"http://wiki", b"http://localhost:3000"])
def test_cross_origin_request_is_rejected(origin: bytes) -> None:
    host = b"host", b"localhost:27000"
    RequestAuthorizer().check_host_and_origin([host, (b"origin", b"http://localhost:27000")])
    with pytest.raises(Refused, match="Origin"):
        RequestAuthorizer().check_host_and_origin([host, (b"origin", origin)])

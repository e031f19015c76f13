"""A master with fixed replies, until the test sets a fault."""

from __future__ import annotations

from collections.abc import Callable

from tests.support.stubs import faulty_servers
from tests.support.stubs.null_node import NullLicenseServer, build_response


class StubMaster:
    """A ``StubServer`` behavior that accepts every checkout, renewal and check-in, and logs them.

    ``request_log`` holds ``(connection number, method, target)`` tuples. A test can replace
    ``respond``, which maps a raw request to a raw response, or set ``fault``, a behavior that takes
    over the connection after a request whose target starts with ``fault_prefix``.
    ``id_returned_response`` rejects a checkout whose ID was already checked in.
    """

    def __init__(self, ttl_s: bytes = b"180") -> None:
        """``ttl_s`` must have three characters, so that the Content-Length stays correct."""
        # Only the node's responses are needed, not its socket.
        node = NullLicenseServer()
        node._listener.close()
        node._selector.close()
        self.respond: Callable[[bytes], bytes] = node.respond
        problem = (
            '"type":"urn:palclient:problem:id-returned","title":"returned","status":410,"code":-41'
        )
        body = f"{{{node._identity},{problem}}}"
        self.id_returned_response = build_response(b"410 Gone", body)
        self._ttl_field = b'"ttl_s":' + ttl_s
        self.fault: Callable[[faulty_servers.StubConnection], None] | None = None
        self.fault_prefix = "/"
        self.request_log: list[tuple[int, str, str]] = []

    def __call__(self, connection: faulty_servers.StubConnection) -> None:
        """Log and respond to each request, until one triggers the injected fault."""
        while request := connection.read_request():
            method, target, _ = request.decode("ascii").split(" ", 2)
            self.request_log.append((connection.number, method, target))
            if self.fault is not None and target.startswith(self.fault_prefix):
                self.fault(connection)
                return
            connection.send(self.respond(request).replace(b'"ttl_s":180', self._ttl_field))

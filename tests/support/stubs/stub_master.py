"""A master with fixed replies, until the test sets a fault."""

from __future__ import annotations

from collections.abc import Callable

from tests.support.stubs import faulty_servers
from tests.support.stubs.null_node import NullNode, reply


class CannedMaster:
    """Behaviour of a ``faulty_servers.Server`` that grants, renews and takes back seats.

    ``fault`` handles each connection whose request has a target that starts with ``fault_prefix``.
    ``ttl_s`` has three characters and replaces the canned node's 180. ``asked`` has the connection
    number, method and target of each request. ``answer`` returns the reply to a request;
    ``refusal`` is the reply to a checkout whose id was already returned.
    """

    def __init__(self, ttl_s: bytes = b"180") -> None:
        node = NullNode()
        node._listener.close()
        node._selector.close()
        self.answer: Callable[[bytes], bytes] = node.answer
        problem = (
            '"type":"urn:palclient:problem:id-returned","title":"returned","status":410,"code":-41'
        )
        about = f"{{{node._about},{problem}}}"
        self.refusal = reply(b"410 Gone", about)
        self._ttl = b'"ttl_s":' + ttl_s
        self.fault: Callable[[faulty_servers.Visit], None] | None = None
        self.fault_prefix = "/"
        self.asked: list[tuple[int, str, str]] = []

    def __call__(self, visit: faulty_servers.Visit) -> None:
        """Serve one connection."""
        while request := visit.read_request():
            method, target, _ = request.decode("ascii").split(" ", 2)
            self.asked.append((visit.number, method, target))
            if self.fault is not None and target.startswith(self.fault_prefix):
                self.fault(visit)
                return
            visit.send(self.answer(request).replace(b'"ttl_s":180', self._ttl))

"""Behaviors that make a ``StubServer`` respond like a license server."""

from __future__ import annotations

import gzip
import json
from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus

from tests.support.stubs import faulty_servers
from tests.support.stubs.null_node import NullLicenseServer, build_response

TTL_S = 60.0
# Problem type: (HTTP status, FLEXnet error number)
PROBLEM_CODES = {
    "not-master": (421, -23),
    "no-quorum": (503, -97),
    "electing": (503, -23),
    "overloaded": (503, -106),
    "unsupported-version": (400, -83),
}

ResponseTransform = Callable[[bytes], bytes]


@dataclass(slots=True, kw_only=True)
class ScriptedNode:
    """A ``StubServer`` behavior that imitates one node of a triad.

    It acts as the master unless ``problem`` is set. Then it rejects all but status requests with
    that problem, and names ``master`` as the node to use.

    A test may change the attributes at any time. ``transform`` rewrites each raw response. The node
    ignores ``Prefer`` and never long-polls, so clients retry at their highest rate.
    """

    role: str
    term: int = 1
    cluster: str = "c1"
    problem: str = ""
    master: str | None = None
    retry_after_s: float | None = None
    ttl_s: float = TTL_S
    transform: ResponseTransform | None = None
    keep_alive: bool = True

    def __call__(self, connection: faulty_servers.StubConnection) -> None:
        """Serve one connection."""
        while request := connection.read_request():
            response = self.respond(request)
            connection.send(self.transform(response) if self.transform else response)
            if not self.keep_alive:
                return

    def respond(self, request: bytes) -> bytes:
        """Return the raw HTTP response to a status, checkout, check-in or renewal request."""
        head, _, content = request.partition(b"\r\n\r\n")
        method, target, _ = head.decode("ascii").split(" ", 2)
        identity: dict[str, object] = {
            "node": self.role,
            "role": self.role,
            "cluster": self.cluster,
            "term": self.term,
        }

        # A status request succeeds even if the node is set to reject all others with a problem.
        if method == "GET":
            state = "standby" if self.problem else "master"
            return json_response(
                200,
                identity
                | {
                    "state": state,
                    "quorum": not self.problem,
                    "master": self.master or self.role,
                },
            )
        if self.problem:
            status, code = PROBLEM_CODES[self.problem]
            problem = {
                "type": f"urn:palclient:problem:{self.problem}",
                "status": status,
                "code": code,
                "title": self.problem.replace("-", " "),
            }
            return json_response(
                status,
                identity | problem | {"master": self.master, "retry_after_s": self.retry_after_s},
                retry_after_s=self.retry_after_s,
            )

        # Otherwise, accept the checkout (PUT), check-in (DELETE), or batch of returns or renewals.
        request_body = json.loads(content or b"{}")
        if method == "PUT":
            echoed_fields = {
                name: request_body[name] for name in ("feature", "version", "count", "nonce")
            }
            return json_response(
                201,
                identity
                | echoed_fields
                | {
                    "id": target.rpartition("/")[2],
                    "seq": 1,
                    "ttl_s": self.ttl_s,
                    "waited_s": 0.0,
                },
            )
        if method == "DELETE":
            return json_response(200, identity | {"returned": True})
        result: object = True if target == "/v1/returns" else {"ttl_s": self.ttl_s}
        return json_response(
            200, identity | {"results": dict.fromkeys(request_body["ids"], result)}
        )


class StubMaster:
    """A ``StubServer`` behavior that accepts every checkout, renewal and check-in, and logs them.

    ``request_log`` holds ``(connection number, method, target)`` tuples. A test can replace
    ``respond``, which maps a raw request to a raw response, or set ``fault``, a behavior that takes
    over the connection after a request whose target starts with ``fault_prefix``.
    ``id_returned_response`` rejects a checkout whose ID was already checked in.
    """

    def __init__(self, ttl_s: bytes = b"180") -> None:
        """Prepare the responses of a master that grants every request with this TTL.

        ``ttl_s`` must have three characters, so that the Content-Length stays correct.
        """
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
        # If set, `fault` handles the requests whose target starts with `fault_prefix`.
        self.fault: faulty_servers.Behavior | None = None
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


def json_response(status: int, body: object, *, retry_after_s: float | None = None) -> bytes:
    """Build a raw HTTP response with a JSON body."""
    content = json.dumps(body).encode()
    retry_header = "" if retry_after_s is None else f"Retry-After: {retry_after_s:.0f}\r\n"
    head = (
        f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\nContent-Type:"
        f" application/json\r\n{retry_header}Content-Length: {len(content)}\r\n\r\n"
    )
    return head.encode("ascii") + content


# ------------------------------------------------------------------------------ response transforms


def as_http_1_0(response: bytes) -> bytes:
    return response.replace(b"HTTP/1.1", b"HTTP/1.0", 1)


def without_content_length(response: bytes) -> bytes:
    """Convert a response to HTTP/1.0, where closing the connection marks the end of the body."""
    head, _, content = as_http_1_0(response).partition(b"\r\n\r\n")
    return head.partition(b"\r\nContent-Length")[0] + b"\r\n\r\n" + content


def with_interim_responses(response: bytes) -> bytes:
    """Prepend unrequested 100 and 103 responses, which a client must skip."""
    return b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </>\r\n\r\n" + response


def with_chunked_body(response: bytes) -> bytes:
    """Re-encode a response's body as two chunks."""
    head, _, content = response.partition(b"\r\n\r\n")
    chunks = b"".join(
        b"%x\r\n%s\r\n" % (len(part), part) for part in (content[:7], content[7:], b"")
    )
    return (
        head.partition(b"\r\nContent-Length")[0]
        + b"\r\nTransfer-Encoding: chunked\r\n\r\n"
        + chunks
    )


def with_wrong_content_length(error_bytes: int) -> ResponseTransform:
    """Return a transform that adds ``error_bytes`` to a response's Content-Length."""

    def falsify_content_length(response: bytes) -> bytes:
        head, _, content = response.partition(b"\r\n\r\n")
        return (
            head.replace(
                b"Content-Length: %d" % len(content),
                b"Content-Length: %d" % (len(content) + error_bytes),
            )
            + b"\r\n\r\n"
            + content
        )

    return falsify_content_length


def with_gzip_body(response: bytes) -> bytes:
    """Compress the body although the request does not allow it."""
    head, _, content = response.partition(b"\r\n\r\n")
    compressed = gzip.compress(content)
    return (
        head.replace(
            b"Content-Length: %d" % len(content),
            b"Content-Encoding: gzip\r\nContent-Length: %d" % len(compressed),
        )
        + b"\r\n\r\n"
        + compressed
    )


def with_large_headers(response: bytes) -> bytes:
    """Add eight thousand bytes of headers, as a chain of proxies may."""
    return response.replace(
        b"\r\n", b"\r\n" + b"X-Via: a proxy and its proxies and theirs\r\n" * 190, 1
    )

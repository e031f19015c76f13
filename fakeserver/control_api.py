"""An HTTP API for controlling a fake triad from any language.

See docs/reference/fault-injection.md. The API has its own port on the loopback interface, and
serves a dashboard at ``/``. Cross-origin browser requests are rejected, even from local pages.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from email.message import Message
from functools import partial
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any, Self
from urllib.parse import parse_qsl, unquote

from fakeserver import page
from fakeserver.fake_node import FakeNode
from fakeserver.faults.catalog import describe_faults
from fakeserver.model.errors import FakeTriadError
from fakeserver.page.snapshot import describe_node, read_holders_page
from fakeserver.page.updates import DashboardBroadcaster
from fakeserver.runtime.clock import wall_s
from fakeserver.triad import FakeTriad
from palserver.model.roles import ROLES

MAX_BODY_BYTES = 64 * 1024  # A typical fault needs about 50 bytes.
IDLE_TIMEOUT_S = 60.0
SEND_TIMEOUT_S = 5.0  # Disconnects dashboards that stop reading events.
LOOPBACK_HOSTS = frozenset({"127.0.0.1", "localhost", "[::1]"})
PROCESS_ACTIONS = ("kill", "stop", "restart", "pause", "resume")


class ControlRefused(Exception):
    """A control request was rejected. ``status`` is the HTTP status code."""

    def __init__(self, status: int, detail: str) -> None:
        super().__init__(detail)
        self.status = status


class _ControlServer(ThreadingTCPServer):
    """Like ``ThreadingHTTPServer``, but without its reverse DNS lookup, which can hang on macOS."""

    allow_reuse_address = True
    daemon_threads = True


class Control:
    """Serve the HTTP control API for ``triad`` inside a ``with`` block.

    ``port=0`` picks a free port. ``acts`` executes the same requests without HTTP. Raises
    FakeTriadError if the port cannot be bound.
    """

    def __init__(self, triad: FakeTriad, *, port: int = 0) -> None:
        """Bind the HTTP server that controls a test cluster. ``__enter__`` starts its thread."""
        self.acts = ControlActions(triad)
        self._updates = DashboardBroadcaster(triad)
        try:
            handler = partial(ControlRequestHandler, self.acts, self._updates)
            self._server = _ControlServer(("127.0.0.1", port), handler)
        except OSError as error:
            reason = error.strerror or error
            raise FakeTriadError(f"Cannot bind control port {port}: {reason}.") from error
        self._thread = threading.Thread(
            target=self._server.serve_forever,
            kwargs={"poll_interval": 0.05},
            name="fakeserver control",
            daemon=True,
        )

    @property
    def port(self) -> int:
        """The port that the server listens on."""
        return int(self._server.server_address[1])

    @property
    def address(self) -> str:
        """The base URL of all requests."""
        return f"http://127.0.0.1:{self.port}/control"

    @property
    def page(self) -> str:
        """The dashboard URL."""
        return f"http://127.0.0.1:{self.port}/"

    def wait_for_page(self, timeout: float) -> bool:
        """Block for up to ``timeout`` seconds, and return whether the dashboard was opened."""
        return self._updates.was_opened.wait(timeout)

    def __enter__(self) -> Self:
        self._updates.start()
        self._thread.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self._updates.close()
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()


class ControlActions:
    """Routes control API requests to the triad, and executes them one at a time."""

    def __init__(self, triad: FakeTriad) -> None:
        self._triad = triad
        self._lock = threading.Lock()

    def answer(self, method: str, path: str, body: Mapping[str, Any]) -> dict[str, Any]:
        """Execute a control API request and return the response body.

        Failures are raised as ControlRefused, with the appropriate HTTP status.
        """
        parts = [unquote(part) for part in path.strip("/").split("/")]
        if parts[0] != "control":
            detail = f"The path {path!r:.200} was not found. All API paths start with /control."
            raise ControlRefused(404, detail)
        with self._lock:
            try:
                return self._dispatch(method, *parts[1:], body=body)
            except (ValueError, TypeError) as error:
                raise ControlRefused(400, str(error)) from error
            except NotImplementedError as error:
                raise ControlRefused(501, str(error)) from error
            except FakeTriadError as error:
                raise ControlRefused(409, str(error)) from error

    def _dispatch(self, method: str, *parts: str, body: Mapping[str, Any]) -> dict[str, Any]:
        """Route a control API request. Cluster-wide actions return the cluster's new state."""
        match method, *parts:
            case _, "nodes", role, *rest if role in ROLES:
                return self._dispatch_node(method, self._triad.node(role), rest, body)
            case "GET", *resource:
                return self._dispatch_get(resource, body)
            case "POST", "reset":
                self._triad.reset()
            case "POST", "reread":
                self._triad.reread()  # Reload the options file.
            case "POST", "heal":
                self._triad.heal()  # Clear all injected faults.
            case "PUT", "faults", name:
                # Inject the fault on every node.
                self._triad.play(name, **body)
            case "DELETE", "faults", name:
                for node in self._triad.nodes:
                    node.heal(name, body.get("target", ""))
            case (("PUT" | "DELETE"), "links", role, peer_role):
                self._update_link(method, role, peer_role, body)  # Partition or reconnect them.
            case _:
                raise _not_found_error(method, parts)
        return self._describe_triad()

    def _dispatch_get(self, parts: list[str], body: Mapping[str, Any]) -> dict[str, Any]:
        """Serve the read-only endpoints directly under ``/control``."""
        match parts:
            case []:
                return self._describe_triad()
            case ["journal"]:
                return {"journal": [asdict(entry) for entry in self._triad.journal]}
            case ["report"]:
                return {"report": list(self._triad.report())}
            case ["faults"]:
                return {"faults": describe_faults()}
            case ["holders"]:
                return read_holders_page(
                    self._triad, body.get("feature", ""), body.get("after", "")
                )
            case _:
                raise _not_found_error("GET", parts)

    def _dispatch_node(
        self, method: str, node: FakeNode, subpath: list[str], body: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Route a request under ``/control/nodes/ROLE``. Actions return the node's new state."""
        match method, *subpath:
            case ("GET",):
                pass
            case "GET", "log":
                return {"log": list(node.log_lines())}
            case "GET", "report":
                return {"report": list(node.report())}
            case "POST", verb if verb in PROCESS_ACTIONS:
                getattr(node, verb)()
            case "PUT", "isolated":
                self._triad.isolate(node.role)
            case "DELETE", "faults":
                node.heal()  # Clear all faults.
            case "GET", "holders":
                return read_holders_page(
                    self._triad, body.get("feature", ""), body.get("after", "")
                )
            case "PUT", "faults", name:
                node.play(name, **body)  # Inject the fault.
            case "DELETE", "faults", name:
                node.heal(name, body.get("target", ""))
            case _:
                detail = f"Unknown node endpoint: {method} {'/'.join(subpath)}".rstrip()
                raise ControlRefused(404, f"{detail}.")
        return _describe_node(node)

    def _update_link(self, method: str, a: str, b: str, body: Mapping[str, Any]) -> None:
        if method == "DELETE":
            self._triad.mend(a, b)
            return
        one_way = body.get("one_way", False)
        if not isinstance(one_way, bool) or set(body) - {"one_way"}:
            raise ControlRefused(
                400, "The only link setting is 'one_way', which must be a boolean."
            )
        self._triad.partition(a, b, one_way=one_way)

    def _describe_triad(self) -> dict[str, Any]:
        nodes = {node.role: _describe_node(node) for node in self._triad.nodes}
        return {"servername": self._triad.servername, "nodes": nodes}


def _not_found_error(method: str, parts: Sequence[str]) -> ControlRefused:
    return ControlRefused(404, f"Unknown endpoint: {method} /control/{'/'.join(parts)}.")


def _describe_node(node: FakeNode) -> dict[str, Any]:
    requested_at_s = wall_s()
    return describe_node(node, node.inside("/v1/status"), requested_at_s=requested_at_s)


class ControlRequestHandler(BaseHTTPRequestHandler):
    """Handles one HTTP connection to the control API."""

    timeout = IDLE_TIMEOUT_S
    protocol_version = "HTTP/1.1"

    def __init__(
        self, actions: ControlActions, updates: DashboardBroadcaster, *arguments: Any
    ) -> None:
        self._actions = actions
        self._updates = updates
        super().__init__(*arguments)

    def log_message(self, *_arguments: object) -> None:
        """Disable the access log, since the journal already records each action."""

    def handle(self) -> None:
        """Serve the connection until it is closed or times out."""
        with suppress(ConnectionError):
            super().handle()

    def _handle_request(self) -> None:
        """Serve the dashboard, its event stream or an API call. Errors are sent as JSON."""
        try:
            _check_origin(self.headers, is_page=self.path == "/")
            if (self.command, self.path) == ("GET", "/"):
                self._respond(200, "text/html; charset=utf-8", page.read_html())
            elif (self.command, self.path) == ("GET", "/control/events"):
                self._stream_events()
            else:
                path, _, query = self.path.partition("?")
                params = {**_read_json_body(self), **dict(parse_qsl(query))}
                response = self._actions.answer(self.command, path, params)
                self._respond(200, "application/json", _encode_json(response))
        except ControlRefused as error:
            self.close_connection = True  # The request body may still be unread.
            problem = {"status": error.status, "detail": str(error)}
            self._respond(error.status, "application/problem+json", _encode_json(problem))

    def _respond(self, status: int, content_type: str, content: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(content)))
        if self.close_connection:
            self.send_header("Connection", "close")
        self._end_headers()
        self.wfile.write(content)

    def _end_headers(self) -> None:
        self.send_header("Content-Security-Policy", page.content_security_policy())
        self.send_header("X-Content-Type-Options", "nosniff")
        self.send_header("Cache-Control", "no-store")
        self.end_headers()

    def _stream_events(self) -> None:
        """Stream server-sent events to a dashboard until it disconnects or stops reading."""
        with self._updates.subscribe() as stream:
            if stream is None:
                raise ControlRefused(503, "Too many dashboards are open. Close one and try again.")
            self.close_connection = True
            self.connection.settimeout(SEND_TIMEOUT_S)
            self.send_response(200)
            self.send_header("Content-Type", "text/event-stream")
            self.send_header("Connection", "close")
            self._end_headers()
            for event in stream:
                self.wfile.write(event)

    # Method names that http.server expects.
    do_GET = do_PUT = do_POST = do_DELETE = _handle_request  # noqa: N815


def _encode_json(body: Mapping[str, Any]) -> bytes:
    return json.dumps(body, default=str).encode("ascii") + b"\n"


def _check_origin(headers: Message, *, is_page: bool) -> None:
    """Reject requests from other websites, to prevent CSRF and DNS rebinding.

    Browsers omit ``Origin`` when they only load a resource, so check ``Sec-Fetch-Site`` too. The
    dashboard itself (``is_page``) is exempt from that check, so that any site can link to it.
    """
    host = headers.get("Host", "")
    hostname = host.rpartition(":")[0] or host
    fetch_site = "none" if is_page else headers.get("Sec-Fetch-Site", "none")
    if (
        hostname.lower() not in LOOPBACK_HOSTS
        or headers.get("Origin", f"http://{host}") != f"http://{host}"
        or fetch_site not in {"none", "same-origin"}
    ):
        raise ControlRefused(403, "The control API only accepts same-origin requests to localhost.")


def _read_json_body(request: BaseHTTPRequestHandler) -> dict[str, Any]:
    """Parse a size-limited request body as a JSON object. An empty body is treated as ``{}``."""
    # Only the first digits are compared with the limit, so they must be significant.
    length = request.headers.get("Content-Length", "0").lstrip("0") or "0"
    if (
        not length.isascii()
        or not length.isdecimal()
        or int(length[:20]) > MAX_BODY_BYTES
        or "Transfer-Encoding" in request.headers
    ):
        raise ControlRefused(413, f"Content-Length must be at most {MAX_BODY_BYTES} bytes.")
    content = request.rfile.read(int(length))
    try:
        body = json.loads(content or b"{}")
    except (ValueError, RecursionError) as error:
        raise ControlRefused(400, f"The body is not valid JSON: {error}.") from error
    if not isinstance(body, dict):
        raise ControlRefused(400, "The body is not a JSON object.")
    return body

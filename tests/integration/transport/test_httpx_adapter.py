"""Test calls through a transport that the user injects."""

from __future__ import annotations

import asyncio
import errno
import json
import logging
import subprocess
import sys
import threading
from collections.abc import Iterator
from typing import Any

import httpx
import httpx2
import pytest

import fakeserver
from palclient import AsyncClient, Client, ConfigError, Lost, PalError
from palclient.core.flow import FailureKind, HttpResponse, RequestFailure
from palclient.events import Event
from palclient.platforms.clock import monotonic
from palclient.transport.httpx_adapter import HttpxTransport
from tests.support.processes.children import wait_until
from tests.support.stubs.scripted_nodes import StubMaster
from tests.support.transport.httpx_calls import (
    LONG_TIMEOUT_S,
    Handler,
    send_through_adapter,
    send_to_mock,
)


def test_a_mock_gets_the_request_and_its_reply_is_returned() -> None:
    """API: an injected ``transport=`` replaces the built-in transport."""
    seen: list[httpx.Request] = []

    def handler(request: httpx.Request) -> httpx.Response:
        seen.append(request)
        return httpx.Response(201, json={"good": True})

    end = send_to_mock(handler)
    assert isinstance(end, HttpResponse)
    assert end.request_id == 7
    assert end.status == 201
    assert end.content_type == "application/json"
    assert end.body.replace(b" ", b"") == b'{"good":true}'
    [request] = seen
    assert request.method == "PUT"
    assert str(request.url) == "http://lic1.example:27000/v1/checkouts/x"
    assert request.content == b"{}"
    assert request.headers["after-term"] == "7"
    assert request.headers.get_list("host") == ["lic1.example:27000"]
    assert request.headers["user-agent"].startswith("palclient/")


def test_a_hanging_mock_is_abandoned_at_the_deadline() -> None:
    """The deadline holds although an injected transport cannot be interrupted."""
    gate = threading.Event()

    def handler(_request: httpx.Request) -> httpx.Response:
        gate.wait(30)
        return httpx.Response(200)

    end = send_to_mock(handler, response_timeout_s=0.1)
    gate.set()
    assert isinstance(end, RequestFailure)
    assert end.kind == FailureKind.TIMED_OUT
    assert end.sent is True


def refused(request: httpx.Request) -> httpx.Response:
    """Raise like httpx: its own error, caused by the system's."""
    error = httpx.ConnectError("Connection refused", request=request)
    error.__cause__ = ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
    raise error


def raising(kind: type[httpx.TransportError]) -> Handler:
    """Build a handler that raises this error."""

    def handler(request: httpx.Request) -> httpx.Response:
        raise kind("in its own words", request=request)

    return handler


FAILURES: list[tuple[Handler, FailureKind, bool]] = [
    (refused, FailureKind.REFUSED, False),
    (raising(httpx.ConnectError), FailureKind.UNREACHABLE, False),
    (raising(httpx.ConnectTimeout), FailureKind.TIMED_OUT, False),
    (raising(httpx.ReadTimeout), FailureKind.TIMED_OUT, True),
    (raising(httpx.ReadError), FailureKind.RESET, True),
    (raising(httpx.RemoteProtocolError), FailureKind.CUT_SHORT, True),
]


@pytest.mark.parametrize("handler,outcome,sent", FAILURES)
def test_httpx_errors_become_outcomes(
    handler: Handler,
    outcome: FailureKind,
    sent: bool,  # noqa: FBT001 - a column of the table
) -> None:
    """Protocol page, "Problems", last row."""
    end = send_to_mock(handler)
    assert isinstance(end, RequestFailure)
    assert end.kind == outcome
    assert end.sent == sent
    assert end.detail


def test_an_os_error_counts_as_a_network_error() -> None:
    """``httpx.TransportError`` and ``OSError`` are network errors."""

    def handler(_request: httpx.Request) -> httpx.Response:
        raise ConnectionResetError(errno.ECONNRESET, "reset")

    end = send_to_mock(handler)
    assert isinstance(end, RequestFailure)
    assert end.kind == FailureKind.RESET
    assert end.sent is True


class Mistaken:
    """Reply like a master, but raise an error of the test's own for one kind of request.

    The error is raised a limited number of times.
    """

    def __init__(self, method: str, times: int) -> None:
        self.method = method
        self.left = times
        self.methods: list[str] = []
        self._master = StubMaster()

    def __call__(self, request: httpx.Request) -> httpx.Response:
        """Handle a request of the mock."""
        self.methods.append(request.method)
        if request.method == self.method and self.left:
            self.left -= 1
            raise ZeroDivisionError("mine")
        head = (
            f"{request.method} {request.url.raw_path.decode()} HTTP/1.1\r\nContent-Length:"
            f" {len(request.content)}\r\n\r\n"
        )
        answer = self._master.respond(head.encode() + request.content)
        status, _, body = answer.partition(b"\r\n\r\n")
        headers = {"Content-Type": "application/json"}
        return httpx.Response(int(status.split()[1]), headers=headers, content=body)


def test_an_unexpected_error_of_the_users_transport_reaches_the_caller_unchanged() -> None:
    """Such an error is no sign of a silent node.

    No other node is asked, and the seat that may be taken is returned.
    """
    mistaken = Mistaken("PUT", 1)
    with Client("1@a,2@b,3@c", transport=httpx.MockTransport(mistaken)) as client:
        with pytest.raises(ZeroDivisionError, match="mine"):
            client.checkout("X")
        wait_until(lambda: "DELETE" in mistaken.methods, "it is given back")
        assert mistaken.methods == ["PUT", "DELETE"]


def test_an_unexpected_error_reaches_the_caller_on_an_event_loop() -> None:
    """The same as on threads."""
    mistaken = Mistaken("PUT", 1)

    async def main() -> None:
        async with AsyncClient("1@a,2@b,3@c", transport=httpx.MockTransport(mistaken)) as client:
            with pytest.raises(ZeroDivisionError, match="mine"):
                await client.checkout("X")
        # ``aclose`` may repeat what the renewal thread is just returning; that is harmless.
        assert mistaken.methods[0] == "PUT"
        assert set(mistaken.methods[1:]) == {"DELETE"}

    asyncio.run(main())


def test_an_unexpected_error_on_the_renewal_thread_is_logged_and_ends_no_lease(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The thread has no caller to raise to, and all renewals depend on it."""
    mistaken = Mistaken("POST", 1)
    heard: list[Event] = []
    with (
        caplog.at_level(logging.ERROR, logger="palclient"),
        Client("1@a", transport=httpx.MockTransport(mistaken)) as client,
        client.checkout("X", on_event=heard.append) as lease,
    ):
        lease._session.leases.make_all_due(monotonic())
        wait_until(lambda: client.counters.renewals == 1, "it is renewed all the same")
        lease.ensure_held()
    assert not [event for event in heard if isinstance(event, Lost)]
    assert "ZeroDivisionError" in caplog.text


def test_an_httpx_client_is_used_unchanged_and_left_open() -> None:
    """An injected httpx transport or client.

    We do not close it, never follow redirects, and apply our own deadline.
    """
    seen: list[httpx.Request] = []

    def handler(request: httpx.Request) -> httpx.Response:
        seen.append(request)
        return httpx.Response(307, headers={"Location": "http://elsewhere/"})

    def note(request: httpx.Request) -> None:
        request.headers["X-Test"] = "1"

    with httpx.Client(
        transport=httpx.MockTransport(handler),
        event_hooks={"request": [note]},
        follow_redirects=True,
    ) as owners:
        transport = HttpxTransport(owners)
        end = send_through_adapter(transport)
        transport.close()
        assert not owners.is_closed
    assert isinstance(end, HttpResponse)
    assert end.status == 307
    assert [(str(request.url), request.headers["X-Test"]) for request in seen] == [
        ("http://lic1.example:27000/v1/checkouts/x", "1")
    ]
    assert seen[0].extensions["timeout"]["read"] > LONG_TIMEOUT_S - 5


def test_a_transport_is_closed_with_the_client() -> None:
    """API: ``transport``."""
    closed: list[bool] = []

    class Noted(httpx.MockTransport):
        def close(self) -> None:
            closed.append(True)

    HttpxTransport(Noted(lambda _: httpx.Response(200))).close()
    assert closed == [True]


def test_an_endless_body_is_cut_off_at_the_limit() -> None:
    """Protocol page: replies have at most 4 MiB."""

    class Endless(httpx.SyncByteStream):
        def __iter__(self) -> Iterator[bytes]:
            while True:
                yield b"x" * 65536

    end = send_to_mock(lambda _request: httpx.Response(200, stream=Endless()))
    assert isinstance(end, RequestFailure)
    assert end.kind is FailureKind.NOT_OURS


@pytest.mark.parametrize("library", [httpx, httpx2])
def test_transports_and_clients_of_both_libraries_are_accepted(library: Any) -> None:
    """httpx2 continues httpx, and programs move to it."""
    mock = library.MockTransport(fakeserver.answer({"X": 1}))

    async def awaited() -> None:
        async with library.AsyncClient(transport=mock) as http:
            for transport in (mock, http):
                async with (
                    AsyncClient("1@a", transport=transport) as client,
                    client.checkout("X") as lease,
                ):
                    assert lease.valid

    with library.Client(transport=mock) as http:
        for transport in (mock, http):
            with Client("1@a", transport=transport) as client, client.checkout("X") as lease:
                assert lease.valid
    asyncio.run(awaited())


def test_errors_of_both_libraries_are_network_errors() -> None:
    """A mock may raise the errors of the library that its author knows."""

    def refuses(request: httpx2.Request) -> httpx2.Response:
        raise httpx2.ConnectError("unplugged", request=request)

    second = httpx.MockTransport(refuses)  # type: ignore[arg-type]
    for mock in (httpx2.MockTransport(refuses), second):
        end = send_through_adapter(HttpxTransport(mock))
        assert isinstance(end, RequestFailure)
        assert end.kind == FailureKind.UNREACHABLE
        assert end.sent is False
        assert end.detail == "unplugged"


def test_anything_else_is_refused_at_once() -> None:
    """The constructor names what it takes; an asynchronous client is no blocking one."""
    for transport in (httpx.AsyncClient(), "http://lic1", object()):
        with pytest.raises(ConfigError, match=r"httpx\.BaseTransport or an httpx\.Client"):
            Client("1@a", transport=transport)  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match=r"httpx\.AsyncBaseTransport or an httpx\.AsyncClient"):
        AsyncClient("1@a", transport=httpx2.Client())  # type: ignore[arg-type]


def test_no_library_is_imported_for_the_transport_of_another() -> None:
    """A program on httpx2 does not load httpx as well, and none has httpx2 without need."""
    program = """
import sys, httpx2
from palclient import Client
def answer(request):
    return httpx2.Response(200, json={"node": "1@a", "role": "primary", "cluster": "c", "term": 1,
                                      "features": []})
assert Client("1@a", transport=httpx2.MockTransport(answer)).usage() == ()
assert "httpx" not in sys.modules
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0
    assert done.stderr == ""


def test_a_grant_that_is_ignored_for_its_cluster_is_given_back() -> None:
    """Before its first election, a server of a new triad names a cluster of its own."""
    methods = []

    def answer(request: httpx.Request) -> httpx.Response:
        if request.url.host != "a":
            raise httpx.ConnectError("refused")
        methods.append(request.method)
        about = {"node": "1@a", "role": "primary", "cluster": "real", "term": 1}
        if len(methods) == 1:
            electing = {"type": "urn:palclient:problem:electing", "cluster": "none", "term": 0}
            return httpx.Response(503, json=about | electing)
        asked = json.loads(request.content or b"{}") | {"id": request.url.path.split("/")[-1]}
        grant = {"seq": 1, "ttl_s": 60, "renew_s": 20, "granted_at": "2030-01-01T00:00:00Z"}
        return httpx.Response(201, json=about | asked | grant | {"waited_s": 0})

    with Client("1@a,2@b,3@c", transport=httpx.MockTransport(answer)) as client:
        with pytest.raises(PalError):
            client.checkout("F", timeout=1)
        wait_until(lambda: set(methods) - {"PUT"}, "the seat is returned")

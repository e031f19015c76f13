"""Test requests through an httpx transport or client that the application injects."""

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


def test_adapter_passes_request_and_response_through() -> None:
    """``send_to_mock`` sends a fixed checkout request, with ID 7, to an httpx.MockTransport."""
    requests: list[httpx.Request] = []

    def handler(request: httpx.Request) -> httpx.Response:
        requests.append(request)
        return httpx.Response(201, json={"good": True})

    result = send_to_mock(handler)
    assert isinstance(result, HttpResponse)
    assert result.request_id == 7
    assert result.status == 201
    assert result.content_type == "application/json"
    assert result.body.replace(b" ", b"") == b'{"good":true}'

    [request] = requests
    assert request.method == "PUT"
    assert str(request.url) == "http://lic1.example:27000/v1/checkouts/x"
    assert request.content == b"{}"
    assert request.headers["after-term"] == "7"
    assert request.headers.get_list("host") == ["lic1.example:27000"]
    assert request.headers["user-agent"].startswith("palclient/")


def test_hanging_transport_times_out_at_deadline() -> None:
    """The deadline applies although an injected transport cannot be interrupted."""
    unblock = threading.Event()

    def handler(_request: httpx.Request) -> httpx.Response:
        unblock.wait(30)
        return httpx.Response(200)

    result = send_to_mock(handler, response_timeout_s=0.1)
    unblock.set()
    assert isinstance(result, RequestFailure)
    assert result.kind == FailureKind.TIMED_OUT
    assert result.sent is True


def raise_connection_refused(request: httpx.Request) -> httpx.Response:
    """Raise a ConnectError that is caused by ECONNREFUSED, as httpx does."""
    error = httpx.ConnectError("Connection refused", request=request)
    error.__cause__ = ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
    raise error


def make_failing_handler(error_type: type[httpx.TransportError]) -> Handler:
    """Return an ``httpx.MockTransport`` handler that raises this error."""

    def handler(request: httpx.Request) -> httpx.Response:
        raise error_type("in its own words", request=request)

    return handler


HTTPX_ERROR_CASES: list[tuple[Handler, FailureKind, bool]] = [
    (raise_connection_refused, FailureKind.REFUSED, False),
    (make_failing_handler(httpx.ConnectError), FailureKind.UNREACHABLE, False),
    (make_failing_handler(httpx.ConnectTimeout), FailureKind.TIMED_OUT, False),
    (make_failing_handler(httpx.ReadTimeout), FailureKind.TIMED_OUT, True),
    (make_failing_handler(httpx.ReadError), FailureKind.RESET, True),
    (make_failing_handler(httpx.RemoteProtocolError), FailureKind.CUT_SHORT, True),
]


@pytest.mark.parametrize("handler,expected_kind,expected_sent", HTTPX_ERROR_CASES)
def test_httpx_errors_map_to_failure_kinds(
    handler: Handler,
    expected_kind: FailureKind,
    expected_sent: bool,  # noqa: FBT001 - parametrized
) -> None:
    result = send_to_mock(handler)
    assert isinstance(result, RequestFailure)
    assert result.kind == expected_kind
    assert result.sent == expected_sent
    assert result.detail


def test_plain_os_error_is_reported_as_network_failure() -> None:
    def handler(_request: httpx.Request) -> httpx.Response:
        raise ConnectionResetError(errno.ECONNRESET, "reset")

    result = send_to_mock(handler)
    assert isinstance(result, RequestFailure)
    assert result.kind == FailureKind.RESET
    assert result.sent is True


class ExceptionRaisingStubMaster:
    """An ``httpx.MockTransport`` handler that acts as a master, but has a bug.

    It raises ZeroDivisionError for the first ``times`` requests with the HTTP method ``method``.
    """

    def __init__(self, method: str, times: int) -> None:
        self.method = method
        self.remaining_failures = times
        self.methods: list[str] = []
        self._master = StubMaster()

    def __call__(self, request: httpx.Request) -> httpx.Response:
        """Record the request, then raise the simulated bug or return the stub master's response."""
        self.methods.append(request.method)
        if request.method == self.method and self.remaining_failures:
            self.remaining_failures -= 1
            raise ZeroDivisionError("mine")
        head = (
            f"{request.method} {request.url.raw_path.decode()} HTTP/1.1\r\nContent-Length:"
            f" {len(request.content)}\r\n\r\n"
        )
        raw_response = self._master.respond(head.encode() + request.content)
        status, _, body = raw_response.partition(b"\r\n\r\n")
        headers = {"Content-Type": "application/json"}
        return httpx.Response(int(status.split()[1]), headers=headers, content=body)


def test_unexpected_transport_exception_propagates_without_failover() -> None:
    """The checkout (PUT) may have been granted, so a check-in (DELETE) must follow."""
    master = ExceptionRaisingStubMaster("PUT", times=1)
    with Client("1@a,2@b,3@c", transport=httpx.MockTransport(master)) as client:
        with pytest.raises(ZeroDivisionError, match="mine"):
            client.checkout("X")
        wait_until(lambda: "DELETE" in master.methods, "the check-in is sent")
        assert master.methods == ["PUT", "DELETE"]


def test_unexpected_transport_exception_propagates_from_async_checkout() -> None:
    """The checkout (PUT) may have been granted, so a check-in (DELETE) must follow."""
    master = ExceptionRaisingStubMaster("PUT", times=1)

    async def main() -> None:
        async with AsyncClient("1@a,2@b,3@c", transport=httpx.MockTransport(master)) as client:
            with pytest.raises(ZeroDivisionError, match="mine"):
                await client.checkout("X")
        # ``aclose`` may harmlessly repeat the renewal thread's check-in.
        assert master.methods[0] == "PUT"
        assert set(master.methods[1:]) == {"DELETE"}

    asyncio.run(main())


@pytest.mark.long(each_python=True)
def test_unexpected_exception_during_renewal_is_logged_and_retried(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The first renewal (POST) raises. The renewal thread must survive, as all leases need it."""
    master = ExceptionRaisingStubMaster("POST", times=1)
    events: list[Event] = []
    with (
        caplog.at_level(logging.ERROR, logger="palclient"),
        Client("1@a", transport=httpx.MockTransport(master)) as client,
        client.checkout("X", on_event=events.append) as lease,
    ):
        lease._session.leases.make_all_due(monotonic())  # force a renewal
        wait_until(lambda: client.counters.renewals == 1, "the lease is renewed")
        lease.ensure_held()
    assert not [event for event in events if isinstance(event, Lost)]
    assert "ZeroDivisionError" in caplog.text


def test_injected_client_keeps_hooks_ignores_redirects_and_stays_open() -> None:
    requests: list[httpx.Request] = []

    def handler(request: httpx.Request) -> httpx.Response:
        requests.append(request)
        return httpx.Response(307, headers={"Location": "http://elsewhere/"})

    def add_test_header(request: httpx.Request) -> None:
        request.headers["X-Test"] = "1"

    with httpx.Client(
        transport=httpx.MockTransport(handler),
        event_hooks={"request": [add_test_header]},
        follow_redirects=True,
    ) as http_client:
        transport = HttpxTransport(http_client)
        result = send_through_adapter(transport)
        transport.close()
        assert not http_client.is_closed
    assert isinstance(result, HttpResponse)
    assert result.status == 307
    assert [(str(request.url), request.headers["X-Test"]) for request in requests] == [
        ("http://lic1.example:27000/v1/checkouts/x", "1")
    ]
    # The request's deadline replaces httpx's default timeout.
    assert requests[0].extensions["timeout"]["read"] > LONG_TIMEOUT_S - 5


def test_closing_adapter_closes_injected_transport() -> None:
    closed: list[bool] = []

    class CloseRecordingTransport(httpx.MockTransport):
        def close(self) -> None:
            closed.append(True)

    HttpxTransport(CloseRecordingTransport(lambda _: httpx.Response(200))).close()
    assert closed == [True]


def test_endless_body_is_rejected_at_size_limit() -> None:
    """A response over 4 MiB cannot come from a license server, and is classified as NOT_OURS."""

    class EndlessStream(httpx.SyncByteStream):
        def __iter__(self) -> Iterator[bytes]:
            while True:
                yield b"x" * 65536

    result = send_to_mock(lambda _request: httpx.Response(200, stream=EndlessStream()))
    assert isinstance(result, RequestFailure)
    assert result.kind is FailureKind.NOT_OURS


@pytest.mark.parametrize("library", [httpx, httpx2])
def test_httpx_and_httpx2_transports_and_clients_are_accepted(library: Any) -> None:
    mock = library.MockTransport(fakeserver.answer({"X": 1}))

    async def check_out_async() -> None:
        async with library.AsyncClient(transport=mock) as http_client:
            for transport in (mock, http_client):
                async with (
                    AsyncClient("1@a", transport=transport) as client,
                    client.checkout("X") as lease,
                ):
                    assert lease.valid

    with library.Client(transport=mock) as http_client:
        for transport in (mock, http_client):
            with Client("1@a", transport=transport) as client, client.checkout("X") as lease:
                assert lease.valid
    asyncio.run(check_out_async())


def test_httpx2_error_is_network_failure_in_transport_of_either_library() -> None:
    def raise_httpx2_error(request: httpx2.Request) -> httpx2.Response:
        raise httpx2.ConnectError("unplugged", request=request)

    httpx_mock = httpx.MockTransport(raise_httpx2_error)  # type: ignore[arg-type]
    for mock in (httpx2.MockTransport(raise_httpx2_error), httpx_mock):
        result = send_through_adapter(HttpxTransport(mock))
        assert isinstance(result, RequestFailure)
        assert result.kind == FailureKind.UNREACHABLE
        assert result.sent is False
        assert result.detail == "unplugged"


def test_transport_of_wrong_type_raises_config_error() -> None:
    for transport in (httpx.AsyncClient(), "http://lic1", object()):
        with pytest.raises(ConfigError, match=r"httpx\.BaseTransport or an httpx\.Client"):
            Client("1@a", transport=transport)  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match=r"httpx\.AsyncBaseTransport or an httpx\.AsyncClient"):
        AsyncClient("1@a", transport=httpx2.Client())  # type: ignore[arg-type]


def test_httpx2_transport_does_not_import_httpx() -> None:
    program = """
import sys, httpx2
from palclient import Client
def handler(request):
    return httpx2.Response(200, json={"node": "1@a", "role": "primary", "cluster": "c", "term": 1,
                                      "features": []})
assert Client("1@a", transport=httpx2.MockTransport(handler)).usage() == ()
assert "httpx" not in sys.modules
"""
    result = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0
    assert result.stderr == ""


@pytest.mark.long(each_python=True)
def test_grant_rejected_for_cluster_mismatch_is_checked_in() -> None:
    """Before its first election, a server reports a provisional cluster ID.

    The client rejects its later grant, which has another ID, but must not leak that seat.
    """
    requests = []

    def respond_with_changing_cluster_id(request: httpx.Request) -> httpx.Response:
        """Act as server "a": first report an election, then grant under another cluster ID.

        All other servers refuse the connection.
        """
        if request.url.host != "a":
            raise httpx.ConnectError("refused")
        requests.append((request.method, request.url.path))
        identity = {"node": "1@a", "role": "primary", "cluster": "real", "term": 1}
        if len(requests) == 1:
            electing = {"type": "urn:palclient:problem:electing", "cluster": "none", "term": 0}
            return httpx.Response(503, json=identity | electing)

        echoed_fields = json.loads(request.content or b"{}") | {
            "id": request.url.path.split("/")[-1]
        }
        grant = {"seq": 1, "ttl_s": 60, "renew_s": 20, "granted_at": "2030-01-01T00:00:00Z"}
        return httpx.Response(201, json=identity | echoed_fields | grant | {"waited_s": 0})

    with Client(
        "1@a,2@b,3@c", transport=httpx.MockTransport(respond_with_changing_cluster_id)
    ) as client:
        with pytest.raises(PalError):
            client.checkout("F", timeout=2)
        _, checkout_path = requests[0]
        wait_until(lambda: ("DELETE", checkout_path) in requests, "the seat is checked in")

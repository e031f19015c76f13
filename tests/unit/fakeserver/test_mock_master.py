"""``fakeserver.answer``: a handler for ``httpx.MockTransport`` that responds like a master."""

from __future__ import annotations

import asyncio
import json
import socket
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import httpx
import pytest

import fakeserver
from fakeserver import FakeTriad
from palclient import AsyncClient, Client, SeatsTaken
from palserver.licensing.handlers.usage_report import MAX_PAGE_ENTRIES
from tests.support.processes.children import SLOW_HEARTBEAT_S, WAIT_TIMEOUT_S, wait_until

SERVERS = "27000@a,27001@b,27002@c"
FIRST_ID, SECOND_ID, THIRD_ID = (f"00000000-0000-4000-8000-{number:012}" for number in range(3))
CHECKOUT_BODY = {
    "feature": "X",
    "version": "0",
    "count": 2,
    "holder": {"user": "ann", "host": "pc7"},
}

REQUESTS = [
    ("GET", "/v1/status", None),
    ("PUT", f"/v1/checkouts/{FIRST_ID}", CHECKOUT_BODY),
    ("PUT", f"/v1/checkouts/{FIRST_ID}", CHECKOUT_BODY),
    ("PUT", f"/v1/checkouts/{FIRST_ID}", CHECKOUT_BODY | {"count": 1}),
    ("PUT", f"/v1/checkouts/{SECOND_ID}", CHECKOUT_BODY),
    ("PUT", f"/v1/checkouts/{SECOND_ID}", CHECKOUT_BODY | {"queue": True}),
    ("PUT", f"/v1/checkouts/{THIRD_ID}", CHECKOUT_BODY | {"feature": "Y"}),
    ("PUT", f"/v1/checkouts/{THIRD_ID}", CHECKOUT_BODY | {"count": 0}),
    ("GET", "/v1/usage", None),
    ("HEAD", "/v1/usage", None),
    ("POST", "/v1/renewals", {"ids": [FIRST_ID, THIRD_ID]}),
    ("DELETE", f"/v1/checkouts/{FIRST_ID}", None),
    ("PUT", f"/v1/checkouts/{SECOND_ID}", CHECKOUT_BODY | {"queue": True}),
    ("POST", "/v1/returns", {"ids": [FIRST_ID, SECOND_ID]}),
    ("PUT", f"/v1/checkouts/{FIRST_ID}", CHECKOUT_BODY),
    ("POST", "/v1/usage", {}),
    ("GET", "/v2/status", None),
    ("POST", "/v1/renewals", {"ids": ["x" * 70_000]}),
]
"""(method, path, body), covering queueing, retries and an error from each layer."""

VOLATILE_FIELDS = frozenset(
    "node cluster term server_time software configuration granted_at since waited_s triad"
    " seq".split()
)
"""JSON fields that differ between triads or change over time."""


def replay_requests(
    http: httpx.Client, base_url: str
) -> Iterator[tuple[int, dict[str, str], object]]:
    """Send ``REQUESTS``, and yield each response's status, headers and body for comparison."""
    for method, path, body in REQUESTS:
        response = http.request(method, base_url + path, json=body)
        headers = {
            name: value
            for name, value in response.headers.items()
            if name not in {"date", "content-length"}
        }
        yield (
            response.status_code,
            headers,
            strip_volatile_fields(response.json()) if response.content else None,
        )


def strip_volatile_fields(body: object) -> object:
    """Recursively remove JSON fields that differ between runs, such as timestamps."""
    if isinstance(body, dict):
        return {
            name: strip_volatile_fields(value)
            for name, value in body.items()
            if name not in VOLATILE_FIELDS
        }
    return [strip_volatile_fields(item) for item in body] if isinstance(body, list) else body


def test_mock_responses_match_those_of_running_master(monkeypatch: pytest.MonkeyPatch) -> None:
    """The in-memory handler from ``fakeserver.answer`` must behave like a FakeTriad over HTTP."""
    monkeypatch.setattr("fakeserver.mock_master.DEFAULT_HEARTBEAT_S", SLOW_HEARTBEAT_S)
    mock = httpx.MockTransport(fakeserver.answer({"X": 2}, ttl_s=30.0))
    with FakeTriad(
        features={"X": 2}, ttl_s=30.0, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        master = triad.wait_until_serving(WAIT_TIMEOUT_S)
        with httpx.Client() as http, httpx.Client(transport=mock) as mock_http:
            node_responses = list(replay_requests(http, f"http://{master.host}:{master.port}"))
            assert list(replay_requests(mock_http, "http://anywhere")) == node_responses

    # The requests must cover both successes and errors for the comparison to be useful.
    statuses = [status for status, _, _ in node_responses]
    assert {200, 201, 202, 400, 404, 405, 410, 413} <= set(statuses)


def test_mock_responses_are_deterministic() -> None:
    """Two mock masters from ``fakeserver.answer`` return identical bytes for the same requests."""

    def query_new_mock() -> list[bytes]:
        transport = httpx.MockTransport(fakeserver.answer({"X": 2}))
        with httpx.Client(transport=transport, base_url="http://a") as http:
            return [
                http.request(method, path, json=body).content for method, path, body in REQUESTS
            ]

    assert query_new_mock() == query_new_mock()


def test_client_checks_out_and_checks_in_through_mock() -> None:
    """``fakeserver.answer`` returns a handler that acts as a master, here with one seat of X."""
    transport = httpx.MockTransport(fakeserver.answer({"X": 1}, ttl_s=5.0))
    with Client("27000@anywhere.example", transport=transport) as client:
        lease = client.checkout("X")
        assert lease.grant.ttl_s == 5.0
        with pytest.raises(SeatsTaken):
            client.checkout("X")
        [pool] = client.usage()
        assert pool.in_use == 1
        assert pool.total == 1

        # The check-in makes the seat available again.
        lease.checkin()
        client.checkout("X", wait=5.0).checkin()


def test_servers_argument_makes_first_server_master_of_triad() -> None:
    """Given three servers, the mock from ``fakeserver.answer`` responds for all of them."""

    async def main() -> None:
        transport = httpx.MockTransport(fakeserver.answer({"X": 1}, servers=SERVERS))
        async with AsyncClient(SERVERS, transport=transport) as client:
            status = await client.status()
            assert [node.state for node in status.nodes] == ["master", "standby", "standby"]
            assert status.master is status.nodes[0]
            assert status.nodes[0].triad == tuple(SERVERS.split(","))
            async with await client.checkout("X") as lease:
                assert str(lease.master) == "27000@a"

    asyncio.run(main())


def test_standby_redirects_long_poll_to_master_immediately() -> None:
    """The mock never elects another master, so a request that waited for one would hang."""
    handler = fakeserver.answer({"X": 1}, servers=SERVERS)
    headers = {"Prefer": "wait=30", "After-Term": "9"}
    response = handler(httpx.Request("GET", "http://b:27001/v1/usage", headers=headers))
    assert response.status_code == 421
    assert response.json()["master"] == "primary"


def test_concurrent_checkouts_get_unique_sequence_numbers() -> None:
    """The mock master from ``fakeserver.answer`` must be thread-safe."""
    handler = fakeserver.answer({"X": 300})

    def check_out(number: int) -> object:
        url = f"http://a/v1/checkouts/00000000-0000-4000-8000-{number:012}"
        response = handler(httpx.Request("PUT", url, json=CHECKOUT_BODY | {"count": 1}))
        return json.loads(response.content).get("seq")

    original_interval_s = sys.getswitchinterval()
    # Switch threads as often as possible to provoke races.
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(8) as pool:
            assert sorted(map(str, pool.map(check_out, range(300)))) == sorted(
                map(str, range(1, 301))
            )
    finally:
        sys.setswitchinterval(original_interval_s)


@pytest.mark.parametrize(
    "arguments, message",
    [
        ({"features": {"X": 0}}, "positive integer"),
        ({"features": ["X"]}, "names to seat counts"),
        ({"ttl_s": 0.1}, "too short"),
        ({"servers": "27000@a"}, "three servers"),
        ({"servers": "27000@a;27000@b"}, "SERVERNAME"),
    ],
)
def test_invalid_arguments_raise_when_mock_is_created(
    arguments: dict[str, object], message: str
) -> None:
    with pytest.raises(ValueError, match=message):
        fakeserver.answer(**arguments)  # type: ignore[arg-type]


@pytest.mark.long(each_python=True)
def test_paginated_usage_report_lists_all_holders() -> None:
    """The mock must pass on the query string, which selects the page."""
    seats = MAX_PAGE_ENTRIES + 1
    transport = httpx.MockTransport(fakeserver.answer({"X": seats}))
    with Client("27000@a", transport=transport) as client:
        leases = [client.checkout("X") for _ in range(seats)]
        assert len(client.usage()[0].holders) == len(leases)


def test_borrowing_period_starts_at_current_time(monkeypatch, tmp_path):
    """The mock master from ``fakeserver.answer`` has a fixed date until a seat is borrowed.

    It must then jump to the real time, because the client checks the expiry with its own clock.
    """
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("WIN_PD_OVERRIDE_LOCAL_APPDATA", str(tmp_path))
    transport = httpx.MockTransport(fakeserver.answer({"X": 1, "Y": 1}))
    with Client("27000@a", transport=transport) as client, client.checkout("Y"):
        client.borrow("X", for_s=3600)
        with client.checkout("X", offline="prefer") as lease:
            remaining = lease.borrowed_until - datetime.now(UTC)
        assert timedelta(minutes=55) < remaining < timedelta(minutes=61)
        client.return_borrowed("X")
        # X is free again, and the jump in time has not expired the lease for Y.
        assert [pool.in_use for pool in client.usage()] == [0, 1]


def test_renewal_thread_works_when_sockets_are_forbidden(monkeypatch):
    """``pytest --disable-socket`` raises a RuntimeError for every new socket."""
    socketpair = Mock(side_effect=RuntimeError("A test tried to use socket.socket."))
    monkeypatch.setattr(socket, "socketpair", socketpair)
    # An in-memory master with one seat of X.
    transport = httpx.MockTransport(fakeserver.answer({"X": 1}, ttl_s=3600))
    with Client("27000@a", transport=transport) as client:
        lease = client.checkout("X")
        wait_until(lambda: socketpair.called, "the renewal thread waits")
        lease.checkin(wait=False)
        wait_until(lambda: client.usage()[0].in_use == 0, "the background check-in")

    # The thread does not keep trying to create sockets.
    assert socketpair.call_count == 1

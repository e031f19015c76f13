"""Test the function that answers HTTP mocks as a serving master."""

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
from tests.support.processes.children import wait_until

SERVERS = "27000@a,27001@b,27002@c"
FIRST, SECOND, THIRD = (f"00000000-0000-4000-8000-{number:012}" for number in range(3))
WANTED = {"feature": "X", "version": "0", "count": 2, "holder": {"user": "ann", "host": "pc7"}}

REQUESTS = [
    ("GET", "/v1/status", None),
    ("PUT", f"/v1/checkouts/{FIRST}", WANTED),
    ("PUT", f"/v1/checkouts/{FIRST}", WANTED),
    ("PUT", f"/v1/checkouts/{FIRST}", WANTED | {"count": 1}),
    ("PUT", f"/v1/checkouts/{SECOND}", WANTED),
    ("PUT", f"/v1/checkouts/{SECOND}", WANTED | {"queue": True}),
    ("PUT", f"/v1/checkouts/{THIRD}", WANTED | {"feature": "Y"}),
    ("PUT", f"/v1/checkouts/{THIRD}", WANTED | {"count": 0}),
    ("GET", "/v1/usage", None),
    ("HEAD", "/v1/usage", None),
    ("POST", "/v1/renewals", {"ids": [FIRST, THIRD]}),
    ("DELETE", f"/v1/checkouts/{FIRST}", None),
    ("PUT", f"/v1/checkouts/{SECOND}", WANTED | {"queue": True}),
    ("POST", "/v1/returns", {"ids": [FIRST, SECOND]}),
    ("PUT", f"/v1/checkouts/{FIRST}", WANTED),
    ("POST", "/v1/usage", {}),
    ("GET", "/v2/status", None),
    ("POST", "/v1/renewals", {"ids": ["x" * 70_000]}),
]
"""A queue, a refusal of each layer, and a request that needs its earlier answer repeated."""

OF_THE_TRIAD = frozenset(
    "node cluster term server_time software configuration granted_at since waited_s triad"
    " seq".split()
)
"""Members that tell one triad from another, or one moment."""


def replies(http: httpx.Client, at: str) -> Iterator[tuple[int, dict[str, str], object]]:
    """Send ``REQUESTS``, and yield status, headers and body without what differs by triad."""
    for method, path, body in REQUESTS:
        reply = http.request(method, at + path, json=body)
        headers = {
            name: value
            for name, value in reply.headers.items()
            if name not in {"date", "content-length"}
        }
        yield reply.status_code, headers, _common(reply.json()) if reply.content else None


def _common(body: object) -> object:
    if isinstance(body, dict):
        return {name: _common(value) for name, value in body.items() if name not in OF_THE_TRIAD}
    return [_common(each) for each in body] if isinstance(body, list) else body


def test_the_mock_answers_as_a_master_of_a_triad_does() -> None:
    """API page, ``answer``: status, headers and bodies are those of a real node."""
    mock = httpx.MockTransport(fakeserver.answer({"X": 2}, ttl_s=30.0))
    with FakeTriad(features={"X": 2}, ttl_s=30.0, in_process=True) as triad:
        master = triad.wait_until_serving()
        with httpx.Client() as http, httpx.Client(transport=mock) as mocked:
            real = list(replies(http, f"http://{master.host}:{master.port}"))
            assert list(replies(mocked, "http://anywhere")) == real
    statuses = [status for status, _, _ in real]
    assert {200, 201, 202, 400, 404, 405, 410, 413} <= set(statuses)


def test_the_same_requests_get_the_same_replies() -> None:
    """API page, ``answer``: nothing in a reply depends on time or chance."""

    def all_replies() -> list[bytes]:
        transport = httpx.MockTransport(fakeserver.answer({"X": 2}))
        with httpx.Client(transport=transport, base_url="http://a") as http:
            return [
                http.request(method, path, json=body).content for method, path, body in REQUESTS
            ]

    assert all_replies() == all_replies()


def test_a_client_checks_out_renews_waits_and_returns() -> None:
    """A program's own tests need no process and no socket."""
    transport = httpx.MockTransport(fakeserver.answer({"X": 1}, ttl_s=5.0))
    with Client("27000@anywhere.example", transport=transport) as client:
        lease = client.checkout("X")
        assert lease.grant.ttl_s == 5.0
        with pytest.raises(SeatsTaken):
            client.checkout("X")
        [pool] = client.usage()
        assert pool.in_use == 1
        assert pool.total == 1
        lease.checkin()
        client.checkout("X", wait=5.0).checkin()


def test_named_servers_are_a_triad_with_one_master() -> None:
    """API page, ``answer``: ``servers`` lets a client see who serves."""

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


def test_a_standby_names_the_master_at_once_also_when_asked_to_wait() -> None:
    """No master follows in a mock, so a request that waits for one would never end."""
    respond = fakeserver.answer({"X": 1}, servers=SERVERS)
    headers = {"Prefer": "wait=30", "After-Term": "9"}
    reply = respond(httpx.Request("GET", "http://b:27001/v1/usage", headers=headers))
    assert reply.status_code == 421
    assert reply.json()["master"] == "primary"


def test_threads_share_the_seats() -> None:
    """Clients call a blocking transport on several threads at once."""
    respond = fakeserver.answer({"X": 300})

    def take(number: int) -> object:
        url = f"http://a/v1/checkouts/00000000-0000-4000-8000-{number:012}"
        reply = respond(httpx.Request("PUT", url, json=WANTED | {"count": 1}))
        return json.loads(reply.content).get("seq")

    usual_s = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        with ThreadPoolExecutor(8) as pool:
            assert sorted(map(str, pool.map(take, range(300)))) == sorted(map(str, range(1, 301)))
    finally:
        sys.setswitchinterval(usual_s)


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
def test_wrong_arguments_are_refused(arguments: dict[str, object], message: str) -> None:
    """An error says what is wrong when the mock is made, not at the first request."""
    with pytest.raises(ValueError, match=message):
        fakeserver.answer(**arguments)  # type: ignore[arg-type]


def test_a_usage_report_of_several_pages_is_complete() -> None:
    """The number of the page is in the query, which the mock once dropped."""
    seats = MAX_PAGE_ENTRIES + 1
    transport = httpx.MockTransport(fakeserver.answer({"X": seats}))
    with Client("27000@a", transport=transport) as client:
        leases = [client.checkout("X") for _ in range(seats)]
        assert len(client.usage()[0].holders) == len(leases)


def test_borrowing_period_starts_at_current_time(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("WIN_PD_OVERRIDE_LOCAL_APPDATA", str(tmp_path))
    transport = httpx.MockTransport(fakeserver.answer({"X": 1, "Y": 1}))
    with Client("27000@a", transport=transport) as client, client.checkout("Y"):
        client.borrow("X", for_s=3600)
        with client.checkout("X", offline="prefer") as lease:
            remaining = lease.borrowed_until - datetime.now(UTC)
        assert timedelta(minutes=55) < remaining < timedelta(minutes=61)
        client.return_borrowed("X")
        # The change of date must not expire the lease for Y.
        assert [pool.in_use for pool in client.usage()] == [0, 1]


def test_renewal_thread_works_when_sockets_are_forbidden(monkeypatch):
    """``pytest --disable-socket`` raises a RuntimeError for every new socket."""
    socketpair = Mock(side_effect=RuntimeError("A test tried to use socket.socket."))
    monkeypatch.setattr(socket, "socketpair", socketpair)
    transport = httpx.MockTransport(fakeserver.answer({"X": 1}, ttl_s=3600))
    with Client("27000@a", transport=transport) as client:
        lease = client.checkout("X")
        wait_until(lambda: socketpair.called, "the renewal thread waits")
        lease.checkin(wait=False)
        wait_until(lambda: client.usage()[0].in_use == 0, "the background check-in")
    assert socketpair.call_count == 1

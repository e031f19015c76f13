"""Refusals under pressure, and connections beyond the limit, at a real server."""

import json
import select
import socket
import ssl
import time
from contextlib import ExitStack, suppress
from functools import partial
from http.client import HTTPResponse
from itertools import islice

import pytest
import trustme

from benchmarks import load, sites
from palclient import Client, PalError
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, new_checkout_id
from tests.support.systems import needs_linux

pytestmark = pytest.mark.real

STATUS = b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n\r\n"
QUEUED = new_checkout_id()


def answer(connection, request=b""):
    """Send a request, and return the next reply with its decoded body."""
    connection.sendall(request)
    reply = HTTPResponse(connection)
    reply.begin()
    return reply, json.loads(reply.read())


def start_refusing(server, *flags):
    """Take a seat and a place in the queue. Then let everything wait too long, as in overload."""
    # The clock stands still, so that the place does not end between two requests.
    server.start(*flags, clock_offset_s=0).exec_python(
        "clock.elapsed_s = lambda now=real_elapsed_s(): now"
    )
    held = server.checkout(feature="X").body["id"]
    assert server.checkout(QUEUED, feature="X", count=3, queue=True).status in {201, 202}
    server.exec_python(
        "from palserver.web import fair_queue, scheduler; scheduler.REJECTION_DELAY_S = 0;"
        "fair_queue.MAX_WAIT_S = -1; fair_queue.FairQueue.try_admit = lambda *_: False"
    )
    return held


def test_only_what_can_wait_is_refused(server):
    """Renewals are never rejected, even those of unknown IDs."""
    server.write_license(X="permanent 3")
    held = start_refusing(server)
    renew = partial(server.request, "POST", "/v1/renewals")
    refused = [
        server.checkout(feature="X"),
        *(server.request("GET", path) for path in ("/v1/usage", "/metrics", "/console/login")),
    ]
    assert {(r.status, r.problem, r.headers["retry-after"]) for r in refused} == {
        (503, "overloaded", "1")
    }
    assert renew({"ids": [new_checkout_id()]}).status == 200
    for _ in range(3):
        assert "ttl_s" in renew({"ids": [new_checkout_id(), held]}).body["results"][held]
    assert [server.request("GET", path).status for path in ("/v1/status", "/healthz")] == [200, 200]
    assert server.checkout(QUEUED, feature="X", count=3, queue=True).status == 202
    assert server.checkin(held).status == 200
    assert server.log.count("OUT:") == 1


def test_a_client_that_wants_signatures_believes_the_refusal(server, tmp_path):
    """It would take an unsigned one for no answer."""
    site = sites.SiteCredentials(tmp_path, has_tls=False)
    site.write_license([server], server.vendor)
    start_refusing(server, *site.flags)
    keys = [site.publisher.public.hex()]

    def is_believed():
        with pytest.raises(PalError) as raised:
            client.checkout("X", timeout=0)
        return [probe.outcome for probe in raised.value.probes] == ["overloaded"]

    with Client(server.servername, publisher_keys=keys) as client:
        wait_until(is_believed, "the refusal")


@pytest.mark.long
def test_a_loop_on_the_report_is_refused_while_checkouts_succeed(server):
    """With the real limits. The loop ignores ``Retry-After``."""
    server.write_license(X="permanent 600")
    server.start(discard_log=True)
    list(
        load.send_concurrently(
            server.port, [islice(load.checkout_requests(each), 50) for each in range(10)]
        )
    )
    refusals, until = 0, time.monotonic() + WAIT_TIMEOUT_S
    with ExitStack() as stack:
        loop = [stack.enter_context(server.connect()) for _ in range(200)]
        while not refusals:
            assert time.monotonic() < until
            for each in loop:
                each.sendall(load.USAGE_REQUEST * 3)
            assert server.checkin(server.checkout(feature="X").body["id"]).body["returned"]
            for each in loop:
                with each.makefile("rb") as replies:
                    refusals += sum(_read_status(replies) == 503 for _ in range(3))


def _read_status(replies):
    head = b"".join(iter(replies.readline, b"\r\n"))
    replies.read(int(head.split(b"content-length: ")[1].split(b"\r")[0]))
    return int(head.split()[1])


@pytest.mark.parametrize("has_tls", [False, True])
def test_beyond_the_limit_only_the_excess_connects_again(server, tmp_path, has_tls):
    """Desktops renew in a circle. Closing the longest idle connection would hit each of them."""
    authority, trust, pem = trustme.CA(), ssl.create_default_context(), tmp_path / "tls.pem"
    authority.configure_trust(trust)
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(pem)
    server.start("--max-connections", 5, *(["--tls-cert", pem] * has_tls))
    kept, connects = {}, []
    with ExitStack() as stack:
        for desktop in [*range(7)] * 3:
            if desktop not in kept:
                connects.append(desktop)
                connection = load.connect(server.port, trust if has_tls else None)
                kept[desktop] = stack.enter_context(connection)
            reply, _ = answer(kept[desktop], STATUS)
            assert reply.status == 200
            if reply.will_close:
                del kept[desktop]
    assert connects == [*range(7), 5, 6, 5, 6]
    server.wait_for_log("--max-connections")


def test_a_connection_that_no_lease_needs_gives_up_its_place(server):
    """It has been idle for longer than a ttl."""
    server.start("--max-connections", 1, "--ttl", 0.5)
    with server.connect() as forgotten:
        assert not answer(forgotten, STATUS)[0].will_close

        def is_kept():
            with server.connect() as new:
                return not answer(new, STATUS)[0].will_close

        wait_until(is_kept, "a place")
        with suppress(ConnectionError):
            assert forgotten.recv(1) == b""


def test_a_handshake_that_waits_is_not_lost(server, tmp_path):
    """Many more arrive at once than begin in one turn; a client that leaves stops nobody."""
    site = sites.SiteCredentials(tmp_path, has_tls=True)
    site.write_license([server], server.vendor)
    server.start(*site.flags)
    with ExitStack() as stack:
        plain = [stack.enter_context(server.connect()) for _ in range(40)]
        for each in plain[::2]:
            each.shutdown(socket.SHUT_RDWR)
        for each in plain[1::2]:
            secured = stack.enter_context(site.client_tls.wrap_socket(each, server_hostname=HOST))
            assert answer(secured, STATUS)[0].status == 200


@needs_linux("all of 127.0.0.0/8")
def test_a_new_client_does_not_wait_behind_the_handshakes_of_a_loop(server, tmp_path):
    """Its connections came first, and never get their turn."""
    site = sites.SiteCredentials(tmp_path, has_tls=True)
    site.write_license([server], server.vendor)
    server.start(*site.flags, clock_offset_s=0)
    server.exec_python(
        "import asyncio; from palserver.web.scheduler import RequestScheduler as S;"
        "wait = S.wait_for_handshake; S.wait_for_handshake = lambda s, address, is_stale:"
        " asyncio.Future() if address == '127.0.0.2' else wait(s, address, is_stale)"
    )
    with ExitStack() as stack:
        loop = [
            stack.enter_context(load.connect(server.port, None, "127.0.0.2")) for _ in range(100)
        ]
        for each in loop:
            each.sendall(b"not TLS: a handshake would close this connection\n")
        assert answer(stack.enter_context(load.connect(server.port, site.client_tls)), STATUS)[
            0
        ].status
        assert not select.select(loop, [], [], 0)[0]


def test_silent_connection_takes_neither_handshake_turn_nor_slot(server, tmp_path):
    """Handshakes that were admitted in advance could all start together."""
    site = sites.SiteCredentials(tmp_path, has_tls=True)
    site.write_license([server], server.vendor)
    server.start(*site.flags, clock_offset_s=0)
    # There is one slot and one turn, and no timeout frees the slot.
    server.exec_python(
        "import asyncio; from palserver.web import accept_queue, connections, scheduler;"
        "accept_queue.HANDSHAKE_SLOTS = 1;"
        "accept_queue.CLIENT_TIMEOUT_S = connections.REQUEST_TIMEOUT_S = 3600;"
        "turns = iter([True]); scheduler.RequestScheduler.wait_for_handshake ="
        " lambda *_: asyncio.sleep(0, next(turns, False))"
    )
    with server.connect(), load.connect(server.port, site.client_tls) as connection:
        response, _ = answer(connection, STATUS)
    assert response.status == 200


@pytest.mark.parametrize("value", ["0", "-5", "many", "1.5"])
def test_a_wrong_limit_is_refused(server, value):
    """The message names the flag."""
    assert "--max-connections: must be a positive integer" in server.start_expecting_error(
        f"--max-connections={value}"
    )

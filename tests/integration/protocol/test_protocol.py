"""Conformance of every server implementation to docs/reference/protocol.md."""

import http.client
import json
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta

import pytest

from tests.integration.protocol.server_config import TTL_S
from tests.support.processes.children import wait_until
from tests.support.processes.servers import new_checkout_id

pytestmark = pytest.mark.real


def test_status_reports_master_state_with_increasing_sequence(master):
    first = master.status()
    second = master.status()
    assert first["state"] == "master"
    assert first["quorum"] is True
    assert first["master"] == first["role"]
    assert (first["incarnation"], first["seq"]) < (second["incarnation"], second["seq"])
    required = first["configuration"].keys() - {"entitlements", "rules"}
    assert required == {"servers", "licenses", "options"}


def test_head_status_has_no_body(master):
    head = master.unchecked.request("HEAD", "/v1/status")
    assert head.status == 200
    assert head.body == ""


def test_checkout_is_idempotent(master):
    # Unknown fields are ignored.
    first = master.checkout(nonce="n", unknown=1)
    repeated = master.checkout(first.body["id"], nonce="n")
    assert first.status == 201
    assert repeated.status == 200
    assert repeated.body == first.body
    # The grant echoes the nonce, and requests a renewal every third of the TTL.
    assert [first.body[name] for name in ("nonce", "ttl_s", "renew_s")] == ["n", TTL_S, TTL_S / 3]

    # Reusing the ID for a different request is an error.
    for changed_fields in ({"count": 2}, {"user": "bob"}, {"feature": "MANY"}, {"for_s": 60}):
        assert master.checkout(first.body["id"], **changed_fields).problem == "other-request"
    assert master.pool()["in_use"] == 1


def test_returned_checkout_id_cannot_be_reused(master):
    """This also applies to an ID that was returned without ever being granted."""
    grant = master.checkout().body
    unknown_id = new_checkout_id()
    response = master.request("POST", "/v1/returns", {"ids": [grant["id"], unknown_id]})
    assert response.body["results"] == {grant["id"]: True, unknown_id: False}
    assert master.checkin(grant["id"]).body["returned"] is False
    assert {master.checkout(checkout_id).problem for checkout_id in (grant["id"], unknown_id)} == {
        "id-returned"
    }
    assert master.checkout().body["seq"] > grant["seq"]


def test_batch_renewal_has_result_for_each_id(master):
    held_id = master.checkout(ttl_s=10 * TTL_S).body["id"]
    unknown_id = new_checkout_id()
    results = master.request("POST", "/v1/renewals", {"ids": [unknown_id, held_id]}).body["results"]
    # The requested TTL is capped at the server's. The unknown ID gets a FLEXnet error code.
    assert results[held_id] == {"ttl_s": TTL_S}
    assert results[unknown_id]["code"] == -41


@pytest.mark.long(each_python=True)
def test_unrenewed_lease_expires_and_is_reclaimed_as_new_grant(master):
    grant = master.checkout(ttl_s=0.2).body
    wait_until(lambda: master.pool()["in_use"] == 0, "the lease expires")
    assert not master.renews(grant["id"])
    response = master.checkout(grant["id"], reclaim={"seq": grant["seq"]})
    assert response.status == 201
    assert response.body["seq"] > grant["seq"]


def test_concurrent_checkouts_do_not_exceed_pool_size(master):
    """Twelve clients compete for three seats."""
    with ThreadPoolExecutor(12) as executor:
        responses = sorted(
            executor.map(lambda _: master.checkout(), range(12)),
            key=lambda response: response.status,
        )
    assert [response.status for response in responses] == [201] * 3 + [409] * 9
    assert len({response.body["seq"] for response in responses[:3]}) == 3
    assert responses[-1].body["in_use"] == 3
    assert responses[-1].headers["retry-after"] == "5"


def test_queue_is_served_in_arrival_order(master):
    # Fill the pool of three seats.
    master.checkout(count=2)
    held_id = master.checkout().body["id"]
    first, second = (master.checkout(queue=True).body for _ in range(2))
    assert first["position"] == 1
    assert second["position"] == 2
    assert master.pool()["queued"] == 2

    # The freed seat goes neither to a new request nor to the second in the queue.
    master.checkin(held_id)
    assert master.checkout().status == 409
    assert master.checkout(second["id"], queue=True).status == 202
    assert master.checkout(first["id"], queue=True).status == 201


def test_borrow_is_limited_by_license_duration_and_lowwater_rule(master):
    """The license allows 24 hours, and BORROW_LOWWATER lets only one seat be borrowed."""
    grant = master.checkout(for_s=10**6).body
    since, until = (datetime.fromisoformat(grant[n]) for n in ("granted_at", "borrowed_until"))
    assert abs(until - since - timedelta(hours=24)) <= timedelta(seconds=1)

    # Neither repeating the request nor a renewal changes the expiry.
    assert master.checkout(grant["id"], for_s=60).body["borrowed_until"] == grant["borrowed_until"]
    assert not master.renews(grant["id"])

    # A second borrow is denied. The first is listed under "lingering", and can be returned early.
    assert master.checkout(for_s=60).problem == "borrow-lowwater"
    assert len(master.pool()["lingering"]) == 1
    assert master.checkin(grant["id"]).body["returned"]


DENIALS = {
    "feature-unknown": {"feature": "NONE"},
    "too-many-asked": {"count": 4},
    "version-not-covered": {"version": "1.1"},
    "expired": {"feature": "OLD"},
    "not-started": {"feature": "LATER"},
    "excluded": {"feature": "RULED", "user": "eve"},
    "not-included": {"feature": "CLOSED"},
    "over-max": {"feature": "RULED", "user": "paused"},
    "reserved": {"feature": "RULED", "count": 2, "user": "bob"},
    "not-borrowable": {"feature": "MANY", "for_s": 60},
    "bad-request": {"user": "ann\nOUT:"},
    "too-large": {"padding": "x" * 65_536},
}


@pytest.mark.parametrize("problem_type", DENIALS)
def test_denied_checkout_has_expected_problem_type(master, problem_type):
    assert master.checkout(**DENIALS[problem_type]).problem == problem_type


def test_usage_lists_each_checkout_once_without_its_id(master):
    held_id = master.checkout(feature="MANY", count=1000, user="Zoë").body["id"]
    (entry,) = master.pool("MANY")["holders"]
    assert entry["holder"]["user"] == "Zoë"
    assert entry["count"] == 1000
    assert held_id not in json.dumps(master.request("GET", "/v1/usage?after=0").body)


@pytest.mark.parametrize(
    "request_line, body, headers, status",
    [
        ("GET /", None, {}, 404),
        ("GET /v2/status", None, {}, 400),
        ("GET /v1/renewals", None, {}, 405),
        ("GET /v1/usage?after=x", None, {}, 400),
        ("GET /v1/usage", None, {"Prefer": "wait=31"}, 400),
        ("GET /v1/usage", None, {"Host": "other.example"}, 403),
        ("POST /v1/returns", {"ids": []}, {"Origin": "http://other.example"}, 403),
        ("POST /v1/returns", {"ids": [new_checkout_id()] * 1001}, {}, 400),
        ("POST /v1/returns", b"\xff", {}, 400),
        ("POST /v1/returns", [b" " * 40_000] * 2, {}, 413),
        ("DELETE /v1/checkouts/1", None, {}, 400),
    ],
)
def test_invalid_request_gets_problem_json_with_cluster_id(
    master, request_line, body, headers, status
):
    response = master.unchecked.request(*request_line.split(), body, headers)
    assert response.status == status
    assert response.headers["content-type"] == "application/problem+json"
    assert response.body["cluster"] == master.status()["cluster"]
    assert response.headers.get("allow") == ("POST" if status == 405 else None)


def test_keep_alive_connection_handles_chunked_upgrade_and_invalid_requests(master):
    request_head = b"POST /v1/renewals HTTP/1.1\r\nhost: localhost\r\n"
    status_by_request = {
        request_head + b'content-length: 10\r\n\r\n{"ids":[]}': 200,
        request_head
        + b'transfer-encoding: chunked\r\n\r\n3\r\n{"i\r\n7\r\nds":[]}\r\n0\r\n\r\n': 200,
        request_head
        + b'connection: upgrade\r\nupgrade: h2c\r\ncontent-length: 10\r\n\r\n{"ids":[]}': 200,
        b"hello\r\n\r\n": 400,
    }
    with master.connect() as connection:
        for request, status in status_by_request.items():
            connection.sendall(request)
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                assert response.status == status
                assert "cluster" in json.load(response)


def test_expect_100_continue_is_supported(master):
    """.NET clients wait for it. The final response must arrive despite ``Connection: close``."""
    with master.connect() as connection, connection.makefile("rb") as stream:
        connection.sendall(
            b"POST /v1/renewals HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n"
            b"expect: 100-continue\r\ncontent-length: 10\r\n\r\n"
        )
        assert stream.readline().startswith(b"HTTP/1.1 100")
        connection.sendall(b'{"ids":[]}')
        assert json.loads(stream.read().rpartition(b"\r\n")[2])["results"] == {}


def test_master_responds_immediately_to_long_poll(master):
    """It does not wait for a new election, even if After-Term requests a later term."""
    response = master.checkout(headers={"Prefer": "wait=30", "After-Term": 10**6})
    assert response.status == 201
    assert response.body["waited_s"] == 0


@pytest.mark.long(each_python=True)
def test_standby_refers_client_to_master_or_waits_for_election(master, standby):
    status = master.status()
    referral = standby.checkout(headers={"Prefer": "wait=30"})
    assert referral.problem == "not-master"
    assert referral.body["master"] == status["role"]
    # After-Term says that this term's master has failed the client, so the standby waits.
    long_poll = standby.checkout(headers={"Prefer": "wait=1", "After-Term": status["term"]})
    assert long_poll.problem == "electing"
    assert long_poll.body["cluster"] == status["cluster"]

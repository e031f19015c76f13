"""docs/reference/protocol.md, by plain HTTP, for every server."""

import http.client
import json
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta

import pytest

from tests.integration.protocol.site import TTL_S
from tests.support.processes.children import wait_until
from tests.support.processes.servers import new_checkout_id

pytestmark = pytest.mark.real


def test_status(master):
    """Its answers are ordered. HEAD has no body."""
    first, second = master.status(), master.status()
    assert first["state"] == "master"
    assert first["quorum"] is True
    assert first["master"] == first["role"]
    assert (first["incarnation"], first["seq"]) < (second["incarnation"], second["seq"])
    assert first["configuration"].keys() == {"servers", "licenses", "options"}
    head = master.unchecked.request("HEAD", "/v1/status")
    assert head.status == 200
    assert head.body == ""


def test_a_repeated_checkout_takes_one_seat(master):
    """Another request under its id is refused; unknown members are ignored."""
    first = master.checkout(nonce="n", unknown=1)
    again = master.checkout(first.body["id"], nonce="n")
    assert first.status == 201
    assert again.status == 200
    assert again.body == first.body
    assert [first.body[name] for name in ("nonce", "ttl_s", "renew_s")] == ["n", TTL_S, TTL_S / 3]
    for other in ({"count": 2}, {"user": "bob"}, {"feature": "MANY"}, {"for_s": 60}):
        assert master.checkout(first.body["id"], **other).problem == "other-request"
    assert master.pool()["in_use"] == 1


def test_a_returned_id_stays_dead(master):
    """Also one that was never granted. The next grant has a higher seq."""
    grant, unknown = master.checkout().body, new_checkout_id()
    returns = master.request("POST", "/v1/returns", {"ids": [grant["id"], unknown]})
    assert returns.body["results"] == {grant["id"]: True, unknown: False}
    assert master.checkin(grant["id"]).body["returned"] is False
    assert {master.checkout(each).problem for each in (grant["id"], unknown)} == {"id-returned"}
    assert master.checkout().body["seq"] > grant["seq"]


def test_each_id_of_a_renewal_has_a_result(master):
    """The server's ttl is the longest."""
    held, unknown = master.checkout(ttl_s=10 * TTL_S).body["id"], new_checkout_id()
    results = master.request("POST", "/v1/renewals", {"ids": [unknown, held]}).body["results"]
    assert results[held] == {"ttl_s": TTL_S}
    assert results[unknown]["code"] == -41


def test_a_silent_lease_ends_and_can_be_claimed(master):
    """The claim is a new grant."""
    grant = master.checkout(ttl_s=0.2).body
    wait_until(lambda: master.pool()["in_use"] == 0, "the end of the lease")
    assert not master.renews(grant["id"])
    claim = master.checkout(grant["id"], reclaim={"seq": grant["seq"]})
    assert claim.status == 201
    assert claim.body["seq"] > grant["seq"]


def test_clients_at_once_get_no_more_than_the_pool(master):
    """The others are told when to ask again."""
    with ThreadPoolExecutor(12) as pool:
        answers = sorted(
            pool.map(lambda _: master.checkout(), range(12)), key=lambda each: each.status
        )
    assert [each.status for each in answers] == [201] * 3 + [409] * 9
    assert len({each.body["seq"] for each in answers[:3]}) == 3
    assert answers[-1].body["in_use"] == 3
    assert answers[-1].headers["retry-after"] == "5"


def test_the_queue_is_served_in_order(master):
    """A newcomer does not pass it."""
    master.checkout(count=2)
    held = master.checkout().body["id"]
    first, second = (master.checkout(queue=True).body for _ in range(2))
    assert first["position"] == 1
    assert second["position"] == 2
    assert master.pool()["queued"] == 2
    master.checkin(held)
    assert master.checkout().status == 409
    assert master.checkout(second["id"], queue=True).status == 202
    assert master.checkout(first["id"], queue=True).status == 201


def test_borrowing(master):
    """The license limits the time, and the options file the seats."""
    grant = master.checkout(for_s=10**6).body
    since, until = (datetime.fromisoformat(grant[n]) for n in ("granted_at", "borrowed_until"))
    assert abs(until - since - timedelta(hours=24)) <= timedelta(seconds=1)
    assert master.checkout(grant["id"], for_s=60).body["borrowed_until"] == grant["borrowed_until"]
    assert not master.renews(grant["id"])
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
    "over-max": {"feature": "RULED", "count": 2},
    "reserved": {"feature": "RULED", "count": 2, "user": "bob"},
    "not-borrowable": {"feature": "MANY", "for_s": 60},
    "bad-request": {"user": "ann\nOUT:"},
    "too-large": {"padding": "x" * 65_536},
}


@pytest.mark.parametrize("name", DENIALS)
def test_denials(master, name):
    """Each has its problem."""
    assert master.checkout(**DENIALS[name]).problem == name


def test_usage_shows_holders_and_no_ids(master):
    """A checkout of a thousand seats is listed once."""
    held = master.checkout(feature="MANY", count=1000, user="Zoë").body["id"]
    (entry,) = master.pool("MANY")["holders"]
    assert entry["holder"]["user"] == "Zoë"
    assert entry["count"] == 1000
    assert held not in json.dumps(master.request("GET", "/v1/usage?after=0").body)


@pytest.mark.parametrize(
    "call, body, headers, status",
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
def test_wrong_requests_get_a_problem(master, call, body, headers, status):
    """It has the members of every reply."""
    answer = master.unchecked.request(*call.split(), body, headers)
    assert answer.status == status
    assert answer.headers["content-type"] == "application/problem+json"
    assert answer.body["cluster"] == master.status()["cluster"]
    assert answer.headers.get("allow") == ("POST" if status == 405 else None)


def test_one_connection_carries_many_requests(master):
    """Also a body in chunks, and one with an offer of HTTP/2. What is not HTTP gets a problem."""
    post = b"POST /v1/renewals HTTP/1.1\r\nhost: localhost\r\n"
    requests = {
        post + b'content-length: 10\r\n\r\n{"ids":[]}': 200,
        post + b'transfer-encoding: chunked\r\n\r\n3\r\n{"i\r\n7\r\nds":[]}\r\n0\r\n\r\n': 200,
        post + b'connection: upgrade\r\nupgrade: h2c\r\ncontent-length: 10\r\n\r\n{"ids":[]}': 200,
        b"hello\r\n\r\n": 400,
    }
    with master.connect() as connection:
        for request, status in requests.items():
            connection.sendall(request)
            with http.client.HTTPResponse(connection) as reply:
                reply.begin()
                assert reply.status == status
                assert "cluster" in json.load(reply)


def test_a_client_may_wait_for_100_continue(master):
    """.NET does. The reply still arrives if the connection then ends."""
    with master.connect() as connection, connection.makefile("rb") as replies:
        connection.sendall(
            b"POST /v1/renewals HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n"
            b"expect: 100-continue\r\ncontent-length: 10\r\n\r\n"
        )
        assert replies.readline().startswith(b"HTTP/1.1 100")
        connection.sendall(b'{"ids":[]}')
        assert json.loads(replies.read().rpartition(b"\r\n")[2])["results"] == {}


def test_a_master_parks_nothing(master):
    """Whatever After-Term says."""
    answer = master.checkout(headers={"Prefer": "wait=30", "After-Term": 10**6})
    assert answer.status == 201
    assert answer.body["waited_s"] == 0


def test_a_standby_refers_or_parks(master, standby):
    """It parks if its master is the one that has failed for the client."""
    status = master.status()
    referred = standby.checkout(headers={"Prefer": "wait=30"})
    assert referred.problem == "not-master"
    assert referred.body["master"] == status["role"]
    parked = standby.checkout(headers={"Prefer": "wait=1", "After-Term": status["term"]})
    assert parked.problem == "electing"
    assert parked.body["cluster"] == status["cluster"]

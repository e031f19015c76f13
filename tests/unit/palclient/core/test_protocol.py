"""Requests and replies to and from bytes; arbitrary bytes are read or refused."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from palclient.core.flow import HttpRequest
from palclient.core.json_fields import MAX_TEXT, InvalidReplyError
from palclient.core.lease_table import LeaseRecord
from palclient.core.protocol import (
    MIN_VALID_TTL_S,
    CheckinReply,
    CheckinRequest,
    CheckoutRequest,
    ErrorReply,
    GrantReply,
    LongPoll,
    QueuedReply,
    RenewReply,
    RenewRequest,
    Request,
    decode,
    encode,
)
from palclient.core.reports import StatusReply, StatusRequest, UsageReply, UsageRequest
from palclient.models import FeatureUsage, Grant, Holder, Reservation, Role, SeatHolder
from tests.support.simulated.scripted_triad import (
    grant_body,
    make_checkout_request,
    make_http_response,
    problem_body,
    sender_fields,
)

CHECKOUT = make_checkout_request()
REQUESTS: list[Request] = [
    CHECKOUT,
    RenewRequest(ids=("a", "b")),
    CheckinRequest(ids=("a", "b")),
    CheckinRequest(ids=("a",)),
    StatusRequest(),
    UsageRequest(),
]
STATUS = {
    "state": "master",
    "quorum": True,
    "master": "primary",
    "incarnation": 3,
    "seq": 812,
    "triad": ["27000@lic1", "27000@lic2", "27000@lic3"],
    "primary_is_master": True,
    "heartbeat_interval_s": 20,
    "failover_s": 79,
    "software": "fakeserver/0.1.0",
}


def read(asked: Request, body: dict[str, Any], status: int = 200) -> Any:
    """Return the decoded answer, with the sender's members added."""
    return decode(asked, make_http_response({**sender_fields(), **body}, status=status))


def refusal(asked: Request, body: dict[str, Any] | bytes, status: int = 200) -> str:
    """Return why the answer is refused."""
    with pytest.raises(InvalidReplyError) as caught:
        decode(asked, make_http_response(body, status=status))
    return str(caught.value)


# --- requests -------------------------------------------------------------------------------------


def test_a_checkout_request_is_that_of_the_protocol_page() -> None:
    """Protocol, Taking seats."""
    http = encode(
        replace(
            CHECKOUT,
            holder=Holder(user="ann", host="pc7", display=":0", pid=4711, app="risk"),
            queue=True,
        )
    )
    assert http.method == "PUT"
    assert http.target == "/v1/checkouts/id-1"
    assert http.headers == ()
    assert json.loads(http.body) == {
        "feature": "CAD",
        "version": "0",
        "count": 1,
        "holder": {"user": "ann", "host": "pc7", "display": ":0", "pid": 4711, "app": "risk"},
        "queue": True,
        "nonce": "n",
    }
    assert json.loads(encode(replace(CHECKOUT, ttl_s=2.5)).body)["ttl_s"] == 2.5


def test_a_claim_names_the_earlier_grant() -> None:
    """Protocol: ``reclaim`` holds seq, term, cluster and granted_at."""
    earlier = read(CHECKOUT, grant_body("id-1", seq=41)).grant
    assert json.loads(encode(replace(CHECKOUT, reclaim=earlier)).body)["reclaim"] == {
        "seq": 41,
        "term": 7,
        "cluster": "9f1c",
        "granted_at": "2026-11-24T03:00:00.000Z",
    }


def test_the_other_calls_are_those_of_the_table() -> None:
    """Protocol, The calls."""
    assert encode(RenewRequest(ids=("a", "b"))) == HttpRequest(
        method="POST", target="/v1/renewals", body=b'{"ids":["a","b"]}'
    )
    assert encode(CheckinRequest(ids=("a", "b"))) == HttpRequest(
        method="POST", target="/v1/returns", body=b'{"ids":["a","b"]}'
    )
    assert encode(CheckinRequest(ids=("a",))) == HttpRequest(
        method="DELETE", target="/v1/checkouts/a"
    )
    assert encode(StatusRequest()) == HttpRequest(method="GET", target="/v1/status")
    assert encode(UsageRequest()) == HttpRequest(method="GET", target="/v1/usage?after=0")
    assert [one.name for one in REQUESTS] == [
        "checkout",
        "renewal",
        "return",
        "return",
        "status",
        "usage",
    ]


def test_parking_is_two_headers() -> None:
    """Protocol, Parking."""
    assert encode(RenewRequest(ids=("a",)), LongPoll(wait_s=9, after_term=7)).headers == (
        ("Prefer", "wait=9"),
        ("After-Term", "7"),
    )


def test_a_batch_of_a_thousand_ids_fits_into_a_request() -> None:
    """Protocol: a request has at most 64 KiB and 1,000 ids."""
    ids = tuple(f"0f4e8a5e-0c53-4b2d-9a9e-{number:012x}" for number in range(1000))
    assert len(encode(RenewRequest(ids=ids)).body) <= 64 * 1024


# --- replies --------------------------------------------------------------------------------------


@pytest.mark.parametrize("status", [200, 201])
def test_all_members_of_a_grant_are_read(status: int) -> None:
    """Protocol, Taking seats."""
    reply = decode(
        CHECKOUT,
        make_http_response(
            {**sender_fields(), **grant_body("id-1", waited_s=0.25)},
            status=status,
            now=2.0,
            sent_at=1.0,
        ),
    )
    assert isinstance(reply, GrantReply)
    assert reply.grant == Grant(
        id="id-1",
        feature="CAD",
        version="1.0",
        count=1,
        seq=42,
        ttl_s=180.0,
        renew_s=60.0,
        granted_at="2026-11-24T03:00:00.000Z",
        nonce="n",
        node="27000@primary",
        role=Role.PRIMARY,
        cluster="9f1c",
        term=7,
        waited_s=0.25,
    )


def test_a_request_cannot_have_waited_for_longer_than_its_exchange_took() -> None:
    """A lease counts from sent + waited_s: a wrong number would let it outlive its seat."""
    body = {**sender_fields(), **grant_body("id-1", waited_s=1000.0)}
    reply = decode(CHECKOUT, make_http_response(body, now=12.0, sent_at=10.0))
    assert isinstance(reply, GrantReply)
    assert reply.grant.waited_s == 2.0
    renewed = decode(
        RenewRequest(ids=("a",)),
        make_http_response(
            {**sender_fields(), "results": {}, "waited_s": 1e9}, now=12.0, sent_at=10.0
        ),
    )
    assert isinstance(renewed, RenewReply)
    assert renewed.waited_s == 2.0


@pytest.mark.parametrize("changes", [{"id": "id-2"}, {"feature": "FEM"}, {"count": 2}])
def test_a_grant_of_another_feature_is_refused(changes: dict[str, Any]) -> None:
    """Otherwise the client would hold a seat that it did not request."""
    name, value = next(iter(changes.items()))
    error = refusal(CHECKOUT, {**sender_fields(), **grant_body("id-1"), **changes})
    assert error.startswith(f"{name} must be ")
    assert error.endswith(f"got {json.dumps(value)}")


@pytest.mark.parametrize(
    "asked, granted, is_lower",
    [
        ("0", "1.0", False),
        ("2.0", "1.0", True),
        ("8.2", "8.10", True),
        ("8.1", "8.10", False),
        ("2026.2", "2026.1", True),
        ("1.2.3", "1.2.10", False),
        ("1.2.10", "1.2.3", True),
        ("2026a", "1.0", False),
    ],
)
def test_a_grant_of_a_lower_version_is_a_mismatch(
    asked: str, granted: str, *, is_lower: bool
) -> None:
    """Versions compare as in a license file, if they are numbers."""
    asks = replace(CHECKOUT, version=asked)
    found = asks.describe_mismatch(read(asks, {**grant_body("id-1"), "version": granted}).grant)
    assert found == (f'version must be at least {asked}, got "{granted}"' if is_lower else "")


@pytest.mark.parametrize("nonce", ["x", ""])
def test_a_grant_with_another_nonce_is_a_mismatch(nonce: str) -> None:
    """It answers another request."""
    found = CHECKOUT.describe_mismatch(read(CHECKOUT, {**grant_body("id-1"), "nonce": nonce}).grant)
    assert found == f'nonce must be "n" as in the request, got "{nonce}"'


@pytest.mark.parametrize("ttl_s", [0, -1, MIN_VALID_TTL_S / 2, 1e10, "180", None, True])
def test_a_lease_with_an_unusable_ttl_is_refused(ttl_s: object) -> None:
    """Numbers from outside are bounded; a ttl of zero would cause a storm."""
    assert "ttl_s" in refusal(CHECKOUT, {**sender_fields(), **grant_body("id-1"), "ttl_s": ttl_s})


def test_a_queue_position_is_read() -> None:
    """Protocol: 202."""
    reply = read(CHECKOUT, {"id": "id-1", "position": 2, "of": 5, "poll_s": 5}, 202)
    assert isinstance(reply, QueuedReply)
    assert reply.position == 2
    assert reply.of == 5
    assert reply.poll_s == 5.0
    assert "position" in refusal(
        CHECKOUT, {**sender_fields(), "position": 0, "of": 5, "poll_s": 5}, 202
    )


def test_each_id_of_a_renewal_has_a_ttl_or_the_name_of_a_problem() -> None:
    """Protocol, Keeping and returning them."""
    reply = read(
        RenewRequest(ids=("a", "b")),
        {"results": {"a": {"ttl_s": 180}, "b": problem_body("lease-unknown")}, "waited_s": 0.0},
    )
    assert isinstance(reply, RenewReply)
    assert reply.results == {"a": 180.0, "b": "lease-unknown"}


def test_returns_are_read_in_both_forms() -> None:
    """Protocol: DELETE answers ``returned``, POST one word per id; False is no error."""
    assert read(CheckinRequest(ids=("a",)), {"returned": False}).results == {"a": False}
    reply = read(CheckinRequest(ids=("a", "b")), {"results": {"a": True, "b": False}})
    assert isinstance(reply, CheckinReply)
    assert reply.results == {"a": True, "b": False}


def test_all_members_of_a_status_are_read() -> None:
    """Protocol, Status."""
    reply = read(StatusRequest(), STATUS)
    assert isinstance(reply, StatusReply)
    assert reply.state == "master"
    assert reply.quorum is True
    assert reply.master == Role.PRIMARY
    assert reply.failover_s == 79.0
    assert reply.triad == ("27000@lic1", "27000@lic2", "27000@lic3")


def test_all_members_of_a_usage_report_are_read() -> None:
    """Protocol, Usage."""
    holder = {"user": "ann", "host": "pc7", "display": ":0", "pid": 4711, "app": "risk"}
    pool = {"feature": "CAD", "total": 5, "in_use": 1, "reserved": 0, "queued": 0}
    body = {
        "features": [
            {
                **pool,
                "holders": [
                    {"id": "a", "holder": holder, "count": 1, "since": "2026-11-24T03:00:00.000Z"}
                ],
            }
        ]
    }
    reply = read(UsageRequest(), body)
    assert isinstance(reply, UsageReply)
    who = Holder(user="ann", host="pc7", display=":0", pid=4711, app="risk")
    seat = SeatHolder(id="a", holder=who, count=1, since="2026-11-24T03:00:00.000Z")
    assert reply.features == (
        FeatureUsage(feature="CAD", total=5, in_use=1, reserved=0, queued=0, holders=(seat,)),
    )


def test_optional_members_of_a_usage_report_are_read() -> None:
    """Protocol, Usage: versions, dates, and who waits, lingers or has a reservation."""
    seat = {"id": "a", "holder": {"user": "ann"}, "count": 2, "version": "8.0"}
    body = {
        "features": [
            {
                "feature": "CAD",
                "total": 5,
                "in_use": 2,
                "holders": [],
                "lingering": [{**seat, "linger_s": 50, "linger_total_s": 60}],
                "queue": [seat],
                "reservations": [{"type": "USER", "name": "eve", "count": 1}],
                "version": "9.0",
                "vendor": "palisade",
                "expires": "2030-12-31",
            }
        ]
    }
    reply = read(UsageRequest(), body)
    assert isinstance(reply, UsageReply)
    ann = SeatHolder(id="a", holder=Holder(user="ann", host=""), count=2, since="", version="8.0")
    assert reply.features == (
        FeatureUsage(
            feature="CAD",
            total=5,
            in_use=2,
            reserved=0,
            queued=0,
            holders=(),
            lingering=(replace(ann, linger_s=50.0, linger_total_s=60.0),),
            queue=(ann,),
            reservations=(Reservation(type="USER", name="eve", count=1),),
            version="9.0",
            vendor="palisade",
            expires="2030-12-31",
        ),
    )


def test_all_members_of_a_problem_are_read() -> None:
    """RFC 9457 and the protocol page, Problems."""
    reply = read(
        CHECKOUT,
        problem_body(
            "seats-taken",
            detail="All 5 seats are taken.",
            in_use=5,
            total=5,
            retry_after_s=2,
            master="secondary",
        ),
        409,
    )
    assert isinstance(reply, ErrorReply)
    assert reply.name == "seats-taken"
    assert reply.status == 409
    assert reply.code == -1
    assert reply.in_use == 5
    assert reply.total == 5
    assert reply.retry_after_s == 2.0
    assert reply.master == Role.SECONDARY
    assert reply.description == "All 5 seats are taken."


def test_unknown_members_and_roles_are_skipped() -> None:
    """Protocol: members that the reader does not know are skipped."""
    reply = read(
        CHECKOUT,
        {**problem_body("not-master", master="quaternary"), "color": "blue", "role": 4},
        421,
    )
    assert reply.master is None
    assert reply.sender.role is None


def test_messages_of_a_server_are_escaped_and_shortened() -> None:
    """They are printed on terminals and in logs."""
    reply = read(
        CHECKOUT, problem_body("expired", detail="\x1b[2J\r\nok \ud800" + "x" * 10_000), 403
    )
    assert reply.description.startswith(r"\x1b[2J\r\nok \ud800xxx")
    assert len(reply.description) == MAX_TEXT
    reply.description.encode()


@pytest.mark.parametrize(
    "body, says",
    [
        (b"", "got an empty body"),
        (b"<html>", "must be JSON"),
        (b"\xff\xfe\x00\x00", "must be JSON"),
        (b"[" * 100_000, "must be JSON"),
        (b"1" * 10_000, "must be JSON"),
        (b"[]", "must be an object, got an array"),
        (b"{}", "node must be a string, got nothing"),
        (b'{"node": "n", "cluster": 1, "term": 1}', "cluster must be a string, got 1"),
        (
            b'{"node": "n", "cluster": "c", "term": true}',
            "term must be an integer of at least 0, got true",
        ),
        (
            b'{"node": "n", "cluster": "c", "term": -1}',
            "term must be an integer of at least 0, got -1",
        ),
        (
            b'{"node": "n", "cluster": "c", "term": 1e300}',
            "term must be an integer of at least 0, got 1e+300",
        ),
        (
            b'{"node": "n", "cluster": "c", "term": 9007199254740992}',
            "term must be an integer of at least 0, got 9007199254740992",
        ),
    ],
)
def test_the_error_for_an_invalid_reply_names_the_cause(body: bytes, says: str) -> None:
    """Protocol: a reply without node, cluster and term counts as no answer."""
    assert says in refusal(CHECKOUT, body)


@pytest.mark.parametrize("status", [100, 204, 301, 302, 304, 399])
@pytest.mark.parametrize("asked", REQUESTS, ids=lambda one: one.name)
def test_an_unknown_status_code_is_refused(asked: Request, status: int) -> None:
    """Protocol, The calls."""
    assert f"status {status}" in refusal(asked, {**sender_fields(), **grant_body("id-1")}, status)


def test_a_problem_of_a_foreign_type_is_refused() -> None:
    """A gateway may also use RFC 9457."""
    assert "about:blank" in refusal(CHECKOUT, {**sender_fields(), "type": "about:blank"}, 502)


# --- arbitrary bytes ------------------------------------------------------------------------------

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3)
    ),
    max_leaves=8,
)
MEMBERS = (
    "node role cluster term id feature version count seq ttl_s renew_s granted_at nonce waited_s"
    " position of poll_s results returned type code title detail master retry_after_s in_use total"
    " state quorum triad primary_is_master heartbeat_interval_s failover_s software features"
).split()
ANSWERS: list[dict[str, Any]] = [
    grant_body("id-1"),
    {"position": 1, "of": 2, "poll_s": 1},
    {"results": {"a": {"ttl_s": 1}, "b": problem_body("lease-unknown")}, "waited_s": 0},
    {"returned": True},
    STATUS,
    {
        "features": [
            {
                "feature": "CAD",
                "total": 1,
                "in_use": 0,
                "holders": [{"id": "a", "holder": {}, "count": 1}],
            }
        ]
    },
    problem_body("overloaded", retry_after_s=1),
]


def reads_or_refuses(asked: Request, body: bytes, status: int) -> None:
    """Check that an answer is either read or refused."""
    try:
        decode(asked, make_http_response(body, status=status))
    except InvalidReplyError as error:
        str(error).encode()


@given(st.sampled_from(REQUESTS), st.binary(max_size=200), st.integers(100, 599))
def test_arbitrary_bytes_are_read_or_refused(asked: Request, body: bytes, status: int) -> None:
    """Input from outside raises no other exception."""
    reads_or_refuses(asked, body, status)


@given(
    st.sampled_from(REQUESTS),
    st.sampled_from(ANSWERS),
    st.dictionaries(st.sampled_from(MEMBERS), JSON, max_size=3),
    st.sampled_from([200, 201, 202, 404, 409, 421, 503]),
)
def test_answers_with_members_of_any_shape_are_read_or_refused(
    asked: Request, body: dict[str, Any], odd: dict[str, Any], status: int
) -> None:
    """Each member may be anything that JSON has, NaN and lone surrogates included."""
    reads_or_refuses(asked, json.dumps({**sender_fields(), **body, **odd}).encode(), status)


def test_a_list_that_is_nested_deeply_is_refused() -> None:
    """JSON allows depths that repr() does not survive."""
    for depth in (100, 900, 950, 980, 5000):
        body = json.dumps({**sender_fields(), **STATUS, "triad": ["X"]}).replace(
            '"X"', "[" * depth + "]" * depth
        )
        refusal(StatusRequest(), body.encode())


def test_a_checkout_request_is_the_same_every_time_it_is_sent() -> None:
    """Protocol: asking twice under one id takes one seat, if the request is the same."""
    assert encode(CHECKOUT) == encode(
        CheckoutRequest(
            id="id-1",
            feature="CAD",
            version="0",
            count=1,
            holder=Holder(user="ann", host="pc7"),
            nonce="n",
        )
    )


def test_the_names_of_configuration_parts_are_escaped() -> None:
    """``palclient status`` prints them when the servers differ."""
    reply = read(StatusRequest(), {**STATUS, "configuration": {"\x1b[2J": "5f0c"}})
    assert reply.configuration == ((r"\x1b[2J", "5f0c"),)


def test_a_claim_asks_for_the_ttl_of_its_checkout() -> None:
    """Otherwise a reacquired seat of a killed process stays taken for the server's longer ttl."""
    record = LeaseRecord(
        read(CHECKOUT, grant_body("id-1")).grant, replace(CHECKOUT, ttl_s=30.0), sent_at=0.0
    )
    assert json.loads(encode(record.build_claim_request()).body).get("ttl_s") == 30.0

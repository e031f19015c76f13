"""Encoding of requests and decoding of responses, including malformed ones."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from palclient.core.flow import HttpRequest
from palclient.core.leases.lease_table import LeaseRecord
from palclient.core.usage_report import UsageReply, UsageRequest
from palclient.core.wire.json_fields import MAX_TEXT, InvalidReplyError
from palclient.core.wire.protocol import (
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
from palclient.core.wire.status_request import StatusReply, StatusRequest
from palclient.models import Grant, Holder, Role
from palclient.usage import FeatureUsage, Reservation, SeatHolder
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
STATUS_BODY = {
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


def decode_body(request: Request, body: dict[str, Any], status: int = 200) -> Any:
    """Decode a response to ``request``, after adding the fields that identify its sender."""
    return decode(request, make_http_response({**sender_fields(), **body}, status=status))


def decode_error(request: Request, body: dict[str, Any] | bytes, status: int = 200) -> str:
    """Assert that decoding the response fails, and return the error message."""
    with pytest.raises(InvalidReplyError) as exc_info:
        decode(request, make_http_response(body, status=status))
    return str(exc_info.value)


# --- Requests ---


def test_checkout_request_encoding() -> None:
    http_request = encode(
        replace(
            CHECKOUT,
            holder=Holder(user="ann", host="pc7", display=":0", pid=4711, app="risk"),
            queue=True,
        )
    )
    assert http_request.method == "PUT"
    assert http_request.target == "/v1/checkouts/id-1"
    assert http_request.headers == ()
    assert json.loads(http_request.body) == {
        "feature": "CAD",
        "version": "0",
        "count": 1,
        "holder": {"user": "ann", "host": "pc7", "display": ":0", "pid": 4711, "app": "risk"},
        "queue": True,
        "nonce": "n",
    }
    assert json.loads(encode(replace(CHECKOUT, ttl_s=2.5)).body)["ttl_s"] == 2.5


def test_reclaim_request_identifies_previous_grant() -> None:
    previous_grant = decode_body(CHECKOUT, grant_body("id-1", seq=41)).grant
    assert json.loads(encode(replace(CHECKOUT, reclaim=previous_grant)).body)["reclaim"] == {
        "seq": 41,
        "term": 7,
        "cluster": "9f1c",
        "granted_at": "2026-11-24T03:00:00.000Z",
    }


def test_renewal_checkin_status_and_usage_request_encoding() -> None:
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
    # REQUESTS has a checkout followed by the five requests above.
    assert [request.name for request in REQUESTS] == [
        "checkout",
        "renewal",
        "return",
        "return",
        "status",
        "usage",
    ]


def test_long_poll_adds_prefer_and_after_term_headers() -> None:
    assert encode(RenewRequest(ids=("a",)), LongPoll(wait_s=9, after_term=7)).headers == (
        ("Prefer", "wait=9"),
        ("After-Term", "7"),
    )


def test_batch_of_1000_ids_fits_64_kib_request_limit() -> None:
    ids = tuple(f"0f4e8a5e-0c53-4b2d-9a9e-{number:012x}" for number in range(1000))
    assert len(encode(RenewRequest(ids=ids)).body) <= 64 * 1024


# --- Responses ---


@pytest.mark.parametrize("status", [200, 201])
def test_all_grant_fields_are_decoded(status: int) -> None:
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


def test_reported_wait_is_capped_at_request_duration() -> None:
    """``waited_s`` extends a lease, so an inflated value would let it outlive its seat."""
    body = {**sender_fields(), **grant_body("id-1", waited_s=1000.0)}
    reply = decode(CHECKOUT, make_http_response(body, now=12.0, sent_at=10.0))
    assert isinstance(reply, GrantReply)
    assert reply.grant.waited_s == 2.0

    renew_reply = decode(
        RenewRequest(ids=("a",)),
        make_http_response(
            {**sender_fields(), "results": {}, "waited_s": 1e9}, now=12.0, sent_at=10.0
        ),
    )
    assert isinstance(renew_reply, RenewReply)
    assert renew_reply.waited_s == 2.0


@pytest.mark.parametrize("changes", [{"id": "id-2"}, {"feature": "FEM"}, {"count": 2}])
def test_grant_with_other_id_feature_or_count_is_rejected(changes: dict[str, Any]) -> None:
    """Otherwise the client would hold a seat that it did not request."""
    name, value = next(iter(changes.items()))
    error = decode_error(CHECKOUT, {**sender_fields(), **grant_body("id-1"), **changes})
    assert error.startswith(f"{name} must be ")
    assert error.endswith(f"got {json.dumps(value)}")


@pytest.mark.parametrize(
    "requested, granted_version, is_lower",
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
def test_grant_of_lower_version_is_mismatch(
    requested: str, granted_version: str, *, is_lower: bool
) -> None:
    """Numeric versions compare as in a license file, where 8.10 is lower than 8.2."""
    request = replace(CHECKOUT, version=requested)
    mismatch = request.describe_mismatch(
        decode_body(request, {**grant_body("id-1"), "version": granted_version}).grant
    )
    assert mismatch == (
        f'version must be at least {requested}, got "{granted_version}"' if is_lower else ""
    )


@pytest.mark.parametrize("nonce", ["x", ""])
def test_grant_with_other_nonce_is_mismatch(nonce: str) -> None:
    mismatch = CHECKOUT.describe_mismatch(
        decode_body(CHECKOUT, {**grant_body("id-1"), "nonce": nonce}).grant
    )
    assert mismatch == f'nonce must be "n" as in the request, got "{nonce}"'


@pytest.mark.parametrize("ttl_s", [0, -1, MIN_VALID_TTL_S / 2, 1e10, "180", None, True])
def test_grant_with_invalid_ttl_is_rejected(ttl_s: object) -> None:
    """A TTL near zero, for example, would cause a storm of renewals."""
    assert "ttl_s" in decode_error(
        CHECKOUT, {**sender_fields(), **grant_body("id-1"), "ttl_s": ttl_s}
    )


def test_queue_position_is_decoded_and_must_be_positive() -> None:
    reply = decode_body(CHECKOUT, {"id": "id-1", "position": 2, "of": 5, "poll_s": 5}, 202)
    assert isinstance(reply, QueuedReply)
    assert reply.position == 2
    assert reply.of == 5
    assert reply.poll_s == 5.0
    assert "position" in decode_error(
        CHECKOUT, {**sender_fields(), "position": 0, "of": 5, "poll_s": 5}, 202
    )


def test_renewal_result_is_ttl_or_problem_name_per_lease() -> None:
    reply = decode_body(
        RenewRequest(ids=("a", "b")),
        {"results": {"a": {"ttl_s": 180}, "b": problem_body("lease-unknown")}, "waited_s": 0.0},
    )
    assert isinstance(reply, RenewReply)
    assert reply.results == {"a": 180.0, "b": "lease-unknown"}


def test_single_and_batch_checkin_responses_are_decoded() -> None:
    assert decode_body(CheckinRequest(ids=("a",)), {"returned": False}).results == {"a": False}
    reply = decode_body(CheckinRequest(ids=("a", "b")), {"results": {"a": True, "b": False}})
    assert isinstance(reply, CheckinReply)
    assert reply.results == {"a": True, "b": False}


def test_status_fields_are_decoded() -> None:
    reply = decode_body(StatusRequest(), STATUS_BODY)
    assert isinstance(reply, StatusReply)
    assert reply.state == "master"
    assert reply.quorum is True
    assert reply.master == Role.PRIMARY
    assert reply.failover_s == 79.0
    assert reply.triad == ("27000@lic1", "27000@lic2", "27000@lic3")


def test_usage_report_fields_are_decoded() -> None:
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
    reply = decode_body(UsageRequest(), body)

    assert isinstance(reply, UsageReply)

    expected_holder = Holder(user="ann", host="pc7", display=":0", pid=4711, app="risk")
    seat = SeatHolder(id="a", holder=expected_holder, count=1, since="2026-11-24T03:00:00.000Z")
    assert reply.features == (
        FeatureUsage(feature="CAD", total=5, in_use=1, reserved=0, queued=0, holders=(seat,)),
    )


def test_optional_usage_report_fields_are_decoded() -> None:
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
    reply = decode_body(UsageRequest(), body)

    assert isinstance(reply, UsageReply)

    expected_seat = SeatHolder(
        id="a", holder=Holder(user="ann", host=""), count=2, since="", version="8.0"
    )
    assert reply.features == (
        FeatureUsage(
            feature="CAD",
            total=5,
            in_use=2,
            reserved=0,
            queued=0,
            holders=(),
            lingering=(replace(expected_seat, linger_s=50.0, linger_total_s=60.0),),
            queue=(expected_seat,),
            reservations=(Reservation(type="USER", name="eve", count=1),),
            version="9.0",
            vendor="palisade",
            expires="2030-12-31",
        ),
    )


def test_error_response_fields_are_decoded() -> None:
    reply = decode_body(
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


def test_unknown_fields_and_roles_are_ignored() -> None:
    reply = decode_body(
        CHECKOUT,
        {**problem_body("not-master", master="quaternary"), "color": "blue", "role": 4},
        421,
    )
    assert reply.master is None
    assert reply.sender.role is None


def test_server_message_is_escaped_and_truncated() -> None:
    """It is printed on terminals and in logs."""
    reply = decode_body(
        CHECKOUT, problem_body("expired", detail="\x1b[2J\r\nok \ud800" + "x" * 10_000), 403
    )
    assert reply.description.startswith(r"\x1b[2J\r\nok \ud800xxx")
    assert len(reply.description) == MAX_TEXT
    # Raises if the lone surrogate is still there.
    reply.description.encode()


@pytest.mark.parametrize(
    "body, expected_message",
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
def test_error_for_invalid_response_names_cause(body: bytes, expected_message: str) -> None:
    assert expected_message in decode_error(CHECKOUT, body)


@pytest.mark.parametrize("status", [100, 204, 301, 302, 304, 399])
@pytest.mark.parametrize(
    "protocol_request", REQUESTS, ids=lambda protocol_request: protocol_request.name
)
def test_unexpected_status_code_is_rejected(protocol_request: Request, status: int) -> None:
    assert f"status {status}" in decode_error(
        protocol_request, {**sender_fields(), **grant_body("id-1")}, status
    )


def test_problem_type_from_other_software_is_rejected() -> None:
    """A gateway may also send RFC 9457 problem details."""
    assert "about:blank" in decode_error(CHECKOUT, {**sender_fields(), "type": "about:blank"}, 502)


# --- Fuzzing ---

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3)
    ),
    max_leaves=8,
)
FIELD_NAMES = (
    "node role cluster term id feature version count seq ttl_s renew_s granted_at nonce waited_s"
    " position of poll_s results returned type code title detail master retry_after_s in_use total"
    " state quorum triad primary_is_master heartbeat_interval_s failover_s software features"
).split()
VALID_BODIES: list[dict[str, Any]] = [
    grant_body("id-1"),
    {"position": 1, "of": 2, "poll_s": 1},
    {"results": {"a": {"ttl_s": 1}, "b": problem_body("lease-unknown")}, "waited_s": 0},
    {"returned": True},
    STATUS_BODY,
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


def assert_decodes_or_rejects(request: Request, body: bytes, status: int) -> None:
    """Check that decoding succeeds, or raises InvalidReplyError with a message valid in UTF-8."""
    try:
        decode(request, make_http_response(body, status=status))
    except InvalidReplyError as error:
        str(error).encode()


@given(st.sampled_from(REQUESTS), st.binary(max_size=200), st.integers(100, 599))
def test_arbitrary_bytes_raise_only_invalid_reply_error(
    protocol_request: Request, body: bytes, status: int
) -> None:
    assert_decodes_or_rejects(protocol_request, body, status)


@pytest.mark.long
@given(
    st.sampled_from(REQUESTS),
    st.sampled_from(VALID_BODIES),
    st.dictionaries(st.sampled_from(FIELD_NAMES), JSON, max_size=3),
    st.sampled_from([200, 201, 202, 404, 409, 421, 503]),
)
def test_arbitrary_field_values_raise_only_invalid_reply_error(
    protocol_request: Request, body: dict[str, Any], fuzzed_fields: dict[str, Any], status: int
) -> None:
    assert_decodes_or_rejects(
        protocol_request, json.dumps({**sender_fields(), **body, **fuzzed_fields}).encode(), status
    )


def test_deeply_nested_list_is_rejected_without_recursion_error() -> None:
    """The JSON parser accepts depths at which repr() fails."""
    for depth in (100, 900, 950, 980, 5000):
        body = json.dumps({**sender_fields(), **STATUS_BODY, "triad": ["X"]}).replace(
            '"X"', "[" * depth + "]" * depth
        )
        decode_error(StatusRequest(), body.encode())


def test_equal_checkout_requests_encode_identically() -> None:
    """The server treats a retry as idempotent only if the request is the same."""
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


def test_configuration_names_in_status_are_escaped() -> None:
    """``palclient status`` prints them when the servers differ."""
    reply = decode_body(StatusRequest(), {**STATUS_BODY, "configuration": {"\x1b[2J": "5f0c"}})
    assert reply.configuration == ((r"\x1b[2J", "5f0c"),)


def test_reclaim_requests_ttl_of_original_checkout() -> None:
    """Otherwise a killed process would block its reacquired seat for the server's longer TTL."""
    record = LeaseRecord(
        decode_body(CHECKOUT, grant_body("id-1")).grant, replace(CHECKOUT, ttl_s=30.0), sent_at=0.0
    )
    assert json.loads(encode(record.build_claim_request()).body).get("ttl_s") == 30.0


@pytest.mark.parametrize(
    "name, fields, message_key",
    [
        ("over-max", {"host": "pc1"}, "named-seat-in-use"),
        ("over-max", {}, "over-max"),
        ("not-included", {"left_out": False}, "not-named"),
        ("not-included", {"left_out": True}, "not-named"),
        ("not-included", {"host": "pc1"}, "not-included"),
    ],
)
def test_named_user_denial_is_recognized_under_any_title(name, fields, message_key) -> None:
    reply = decode_body(CHECKOUT, problem_body(name, **fields) | {"title": "Reworded"}, 409)
    assert reply.message_key == message_key

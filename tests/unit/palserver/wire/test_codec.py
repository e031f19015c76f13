"""The codec of the fake server: valid requests, refusals and replies."""

from __future__ import annotations

import json
import uuid

import pytest

from palserver.model.requests import Checkout, ClientCall, Renew, Return, Status, Usage
from palserver.wire import codec

ID = "5f0c3a52-5b1e-4f8e-9a35-1f2f7f6e0001"
HOLDER = {"user": "ann", "host": "pc7", "display": ":0", "pid": 4711, "app": "risk"}
ASKED = {"feature": "RISK_IND80", "version": "0", "count": 1, "holder": HOLDER}


def read(
    method: str, path: str, body: object = b"", headers: tuple[tuple[bytes, bytes], ...] = ()
) -> ClientCall:
    """Decode a request. A body that is not bytes is encoded as JSON."""
    content = body if isinstance(body, bytes) else json.dumps(body).encode()
    return codec.decode_request(method=method, path=path, headers=headers, body=content)


def refusal(
    method: str, path: str, body: object = b"", headers: tuple[tuple[bytes, bytes], ...] = ()
) -> codec.Refused:
    """Return the refusal of an invalid request."""
    with pytest.raises(codec.Refused) as caught:
        read(method, path, body, headers)
    return caught.value


def facts(refused: codec.Refused) -> tuple[object, ...]:
    """Return the name, status and error number of a refusal."""
    body = refused.body()
    return str(body["type"]).removeprefix("urn:palclient:problem:"), body["status"], body["code"]


def checkout(**changes: object) -> dict[str, object]:
    """Return a valid checkout with ``changes``; the value ``...`` removes the member."""
    return {name: value for name, value in {**ASKED, **changes}.items() if value is not ...}


def test_all_members_of_a_checkout_are_decoded() -> None:
    """Protocol, PUT /v1/checkouts/{id}."""
    body = checkout(
        queue=True,
        ttl_s=180,
        nonce="n1",
        reclaim={"seq": 42, "cluster": "c1", "node": "x"},
        unheard_of=1,
    )
    request = read("PUT", f"/v1/checkouts/{ID}", body).request
    assert request == Checkout(
        id=ID,
        feature="RISK_IND80",
        version="0",
        count=1,
        holder=HOLDER,
        queue=True,
        ttl_s=180.0,
        nonce="n1",
        reclaim={"seq": 42, "cluster": "c1"},
    )


def test_optional_members_have_defaults() -> None:
    """Protocol, PUT /v1/checkouts/{id}: queue, ttl_s, nonce and reclaim. Null means the default."""
    plain = read("PUT", f"/v1/checkouts/{ID}", ASKED).request
    assert plain == Checkout(id=ID, feature="RISK_IND80", version="0", count=1, holder=HOLDER)
    assert (
        read("PUT", f"/v1/checkouts/{ID}", checkout(ttl_s=None, nonce=None, reclaim=None)).request
        == plain
    )


def test_a_holder_keeps_the_members_that_the_protocol_defines() -> None:
    """Protocol: unknown members are dropped, and missing members are not added."""
    sent = {"user": "ann", "host": "pc7", "display": "", "shoe_size": 43}
    request = read("PUT", f"/v1/checkouts/{ID}", checkout(holder=sent)).request
    assert isinstance(request, Checkout)
    assert request.holder == {"user": "ann", "host": "pc7", "display": ""}


@pytest.mark.parametrize(
    "changes",
    [
        {"feature": ...},
        {"feature": ""},
        {"feature": 7},
        {"feature": "X" * 101},
        {"feature": "two\nlines"},
        {"feature": "half \ud800"},
        {"version": ...},
        {"version": None},
        {"count": ...},
        {"count": 0},
        {"count": -1},
        {"count": 1.5},
        {"count": True},
        {"count": "1"},
        {"count": 2**53 + 1},
        {"holder": ...},
        {"holder": None},
        {"holder": []},
        {"holder": {"user": "ann"}},
        {"holder": {"user": "", "host": "pc7"}},
        {"holder": {**HOLDER, "pid": -1}},
        {"holder": {**HOLDER, "app": "x" * 257}},
        {"queue": None},
        {"queue": "yes"},
        {"ttl_s": 0},
        {"ttl_s": -5},
        {"ttl_s": True},
        {"ttl_s": 86_401},
        {"nonce": 5},
        {"reclaim": "grant"},
        {"reclaim": {"seq": "42"}},
        {"reclaim": {"cluster": 7}},
    ],
    ids=str,
)
def test_a_checkout_with_a_member_out_of_range_is_a_bad_request(changes: dict[str, object]) -> None:
    """Protocol, problems: bad-request, 400, -42. The detail names the member."""
    refused = refusal("PUT", f"/v1/checkouts/{ID}", checkout(**changes))
    assert facts(refused) == ("bad-request", 400, -42)
    assert next(iter(changes)) in str(refused)


def test_an_integer_may_be_written_with_a_decimal_point() -> None:
    """RFC 8259 has one type of number. In JSON Schema, 2.0 is an integer."""
    request = read("PUT", f"/v1/checkouts/{ID}", checkout(count=2.0)).request
    assert isinstance(request, Checkout)
    assert request.count == 2


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"{",
        b"[]",
        b'"text"',
        b"null",
        b"\xff\xfe{}",
        b'{"ids": NaN}',
        b'{"ids": -Infinity}',
        b'{"ids": 1e999}',
        b"[" * 30_000,
        b'{"ids":' * 5_000,
        b'{"ids": ' + b"9" * 5_000 + b"}",
    ],
    ids=lambda body: repr(body[:20]),
)
def test_a_body_that_is_not_a_json_object_is_a_bad_request(body: bytes) -> None:
    """Protocol: bodies are JSON objects in UTF-8. JSON has no NaN and no infinity."""
    assert facts(refusal("POST", "/v1/renewals", body)) == ("bad-request", 400, -42)


@pytest.mark.parametrize(
    "name", ["", "7", ID.upper(), f"{{{ID}}}", ID + "0", ID.replace("-", ""), f"{ID}/x"], ids=repr
)
def test_a_checkout_id_is_a_uuid_in_canonical_form(name: str) -> None:
    """G3: two forms of one id would be two checkouts."""
    assert refusal("DELETE", f"/v1/checkouts/{name}").status in {400, 404}
    assert refusal("POST", "/v1/returns", {"ids": [name]}).status == 400


def test_renewals_and_returns_name_up_to_a_thousand_ids() -> None:
    """Protocol: at most 1,000 ids in one request."""
    ids = tuple(str(uuid.UUID(int=number)) for number in range(1_000))
    assert read("POST", "/v1/renewals", {"ids": ids}).request == Renew(ids=ids)
    assert read("POST", "/v1/returns", {"ids": ids}).request == Return(ids=ids)
    assert "1001 IDs" in str(refusal("POST", "/v1/renewals", {"ids": [*ids, ID]}))


def test_a_delete_is_a_return_of_one() -> None:
    """Protocol, DELETE /v1/checkouts/{id}."""
    assert read("DELETE", f"/v1/checkouts/{ID}").request == Return(ids=(ID,), single=True)


def test_status_and_usage_need_no_body() -> None:
    """Protocol, GET /v1/status and GET /v1/usage."""
    assert read("GET", "/v1/status").request == Status()
    assert read("GET", "/v1/usage", b"whatever").request == Usage(shows_ids=False)


def test_wait_limits_are_decoded_from_the_headers() -> None:
    """Protocol, parking: `Prefer: wait=S` (RFC 7240) and `After-Term: N`."""
    call = read(
        "GET",
        "/v1/usage",
        headers=((b"prefer", b'respond-async, Wait="30"; x=1'), (b"after-term", b" 7 ")),
    )
    assert call.park_s == 30.0
    assert call.after_term == 7
    plain = read("GET", "/v1/usage", headers=((b"prefer", b"return=minimal"),))
    assert plain.park_s == 0.0
    assert plain.after_term == 0


@pytest.mark.parametrize(
    "header",
    [
        (b"prefer", b"wait=31"),
        (b"prefer", b"wait=1.5"),
        (b"prefer", b"wait=-1"),
        (b"prefer", b"wait"),
        (b"after-term", b"x"),
    ],
    ids=repr,
)
def test_wait_limits_out_of_range_are_a_bad_request(header: tuple[bytes, bytes]) -> None:
    """Protocol, parking: whole seconds, at most 30. A term is an integer."""
    assert facts(refusal("GET", "/v1/usage", headers=(header,))) == ("bad-request", 400, -42)


def test_a_status_request_ignores_invalid_wait_limits() -> None:
    """Protocol, GET /v1/status: always answered at once."""
    assert read("GET", "/v1/status", headers=((b"prefer", b"wait=99"),)) == ClientCall(
        request=Status()
    )


@pytest.mark.parametrize(
    "method, path, status, name, code",
    [
        ("GET", "/v2/status", 400, "unsupported-version", -83),
        ("GET", "/", 404, "bad-request", -42),
        ("GET", "/status", 404, "bad-request", -42),
        ("GET", "/v1/nothing", 404, "bad-request", -42),
        ("PUT", "/v1/checkouts", 404, "bad-request", -42),
        ("POST", "/v1/status", 405, "bad-request", -42),
        ("GET", f"/v1/checkouts/{ID}", 405, "bad-request", -42),
    ],
)
def test_an_unknown_path_or_method_is_refused(
    method: str, path: str, status: int, name: str, code: int
) -> None:
    """Protocol, problems; RFC 9110 for unknown paths and methods."""
    assert facts(refusal(method, path)) == (name, status, code)


def test_a_wrong_method_gets_the_allowed_ones() -> None:
    """RFC 9110, 15.5.6: a 405 reply lists the allowed methods."""
    assert refusal("PATCH", f"/v1/checkouts/{ID}").allow == "PUT, DELETE"
    assert refusal("POST", "/v1/status").allow == "GET, HEAD"
    assert refusal("HEAD", f"/v1/checkouts/{ID}").allow == "PUT, DELETE"
    assert (b"allow", b"PUT") in codec.write_reply(405, {}, allow="PUT").headers


def test_a_refusal_is_a_problem_with_all_its_members() -> None:
    """RFC 9457, and the protocol's `code`."""
    body = codec.body_too_large_error(65_536).body()
    assert body == {
        "type": "urn:palclient:problem:too-large",
        "title": "The request is too large",
        "status": 413,
        "detail": "The body is larger than 65536 bytes.",
        "code": -42,
    }


def test_the_content_type_tells_replies_from_problems() -> None:
    """RFC 9457: application/problem+json from status 400 on."""
    good, bad = codec.write_reply(201, {"id": ID}), codec.write_reply(409, {"status": 409})
    assert json.loads(good.body) == {"id": ID}
    assert dict(good.headers)[b"content-type"] == b"application/json"
    assert dict(bad.headers)[b"content-type"] == b"application/problem+json"
    assert dict(good.headers)[b"content-length"] == str(len(good.body)).encode()


@pytest.mark.parametrize(
    "retry_after_s, header", [(0.2, b"1"), (1, b"1"), (1.001, b"2"), (0, b"0")]
)
def test_retry_after_is_the_members_seconds_rounded_up(retry_after_s: float, header: bytes) -> None:
    """Protocol, problems: `retry_after_s`. RFC 9110: Retry-After is in whole seconds."""
    reply = codec.write_reply(503, {"retry_after_s": retry_after_s})
    assert dict(reply.headers)[b"retry-after"] == header
    assert b"retry-after" not in dict(codec.write_reply(200, {"retry_after_s": 1}).headers)

"""Test client and fake server against ``docs/reference/protocol.md`` and ``openapi.yaml``.

The client's requests and the fake server's replies are valid by the document. The client reads
every reply that the document allows. The fake server refuses every request that it does not allow.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any
from urllib.parse import parse_qsl

import pytest

from fakeserver.model import events as server_events
from fakeserver.model.node_config import FakeNodeConfig
from fakeserver.model.peer_messages import Message
from fakeserver.node.node import NodeStateMachine
from palclient.core import protocol, reports
from palclient.core.error_messages import ADVICE, CLIENT_ERRORS
from palclient.core.flow import FailureKind, HttpRequest, HttpResponse
from palclient.core.protocol import NOT_SERVING, ROLE_INDEPENDENT
from palclient.models import Grant, Holder, Role
from palserver.model import problems
from palserver.model.roles import Role as ServerRole
from palserver.wire import codec as server_wire
from tests.support.openapi import (
    REFERENCE_DIR,
    _path,
    find_operation,
    load_openapi_spec,
    response_schema_errors,
    schema_errors,
)
from tests.support.systems import skip_on_wine

ID = "0f4e8a5e-0c53-4b2d-9a9e-3d5f7c1f2b60"
OTHER_ID = "77aa1c02-6a0e-4f6f-8b07-0a3f5b9f6c11"
HOLDER = Holder(user="ann", host="pc7", display=":0", pid=4711, app="risk")
SIGNED: dict[str, Any] = {"node": "27000@lic1", "role": "primary", "cluster": "9f1c62d0", "term": 7}

# ------------------------------------------------------------------------------------- the document


@cache
def page() -> str:
    """Return the text of the protocol page."""
    return (REFERENCE_DIR / "protocol.md").read_text(encoding="utf-8")


def request_misfits(request: HttpRequest) -> list[str]:
    """Return the errors of a request under the document."""
    pointer, operation = find_operation(request.method, request.target)
    declared = {
        reference["$ref"].rpartition("/")[2]
        for reference in load_openapi_spec()["paths"][_path(request.target)].get("parameters", ())
    }
    wrong = [
        f"{name}: not in the document"
        for name, _ in request.headers
        if name.replace("-", "") not in declared
    ]
    for name, value in request.headers:
        number = int(value) if name == "After-Term" else value
        wrong += schema_errors(f"/components/parameters/{name.replace('-', '')}/schema", number)
    in_query = {
        reference["$ref"].rpartition("/")[2] for reference in operation.get("parameters", ())
    }
    for name, value in parse_qsl(request.target.partition("?")[2]):
        assert name.title() in in_query
        wrong += schema_errors(f"/components/parameters/{name.title()}/schema", int(value))
    if request.target.startswith("/v1/checkouts/"):
        wrong += schema_errors(
            "/components/schemas/CheckoutId", request.target.removeprefix("/v1/checkouts/")
        )
    if "requestBody" not in operation:
        return wrong + ["a body where there is none"] * bool(request.body)
    return wrong + schema_errors(
        f"{pointer}/requestBody/content/application~1json/schema", json.loads(request.body)
    )


def problem_table() -> dict[str, tuple[frozenset[int], int]]:
    """Return the page's table of problems: statuses and number by name."""
    rows = re.findall(r"^\| `([a-z-]+)` \| ([0-9, ]+) \| (-[0-9]+) \|", page(), flags=re.MULTILINE)
    return {
        name: (frozenset(int(status) for status in statuses.split(",")), int(code))
        for name, statuses, code in rows
    }


def problems_of(node: object) -> Iterator[tuple[int, str]]:
    """Return all pairs of status and problem in a part of the document."""
    if isinstance(node, Mapping):
        properties = node.get("properties")
        if (
            isinstance(properties, Mapping)
            and {"status", "type"} <= properties.keys()
            and "enum" in properties["status"]
        ):
            (status,) = properties["status"]["enum"]
            for kind in properties["type"]["enum"]:
                yield status, kind.removeprefix(protocol.PROBLEM_PREFIX)
        for child in node.values():
            yield from problems_of(child)
    elif isinstance(node, list):
        for child in node:
            yield from problems_of(child)


@skip_on_wine("pydantic, built with a recent Rust, does not load")
def test_the_document_is_valid() -> None:
    """OpenAPI 3.1: references lead somewhere, schemas are schemas, parameters are declared."""
    # Imported here because it takes a second.
    from openapi_spec_validator import validate

    validate(load_openapi_spec())
    assert load_openapi_spec()["openapi"].startswith("3.1")


def test_the_document_and_the_page_list_the_same_calls() -> None:
    """protocol.md, The calls."""
    described = {
        f"{method.upper()} {path}"
        for path, item in load_openapi_spec()["paths"].items()
        for method in item
        if method in {"get", "put", "post", "delete"}
    }
    written = set(re.findall(r"`((?:GET|PUT|POST|DELETE) /v1/[a-z/{}]+)`", page()))
    assert described == written


def test_the_document_and_the_page_list_the_same_problems() -> None:
    """protocol.md, Problems: all but 404 and 405, which are for unknown calls."""
    table = {
        (status, name) for name, (statuses, _) in problem_table().items() for status in statuses
    }
    assert set(problems_of(load_openapi_spec())) == table - {
        (404, "bad-request"),
        (405, "bad-request"),
    }


def test_the_examples_of_the_page_are_valid() -> None:
    """protocol.md: each reply and each body that is shown, with what its dots stand for."""
    whole = {"0f4e8a5e-...": ID, "77aa1c02-...": OTHER_ID}
    text = re.sub(
        r'"node": \.\.\., "role": \.\.\., "cluster": \.\.\., "term": 7|(?<=\{)\.\.\.',
        json.dumps(SIGNED)[1:-1],
        page(),
    )
    for short, full in whole.items():
        text = text.replace(short, full)
    seen = []
    for block in re.findall(r"^```\n(.*?)^```$", text, flags=re.MULTILINE | re.DOTALL):
        call = "GET /v1/status"
        for words, body, headers in _examples(block):
            call = words if words.startswith(("GET", "PUT", "POST", "DELETE")) else call
            method, target = call.split(" ")
            if words == call:
                shown = body or (GOOD_BODY if method == "PUT" else None)
                wrong = request_misfits(
                    HttpRequest(
                        method=method,
                        target=target,
                        body=json.dumps(shown).encode() if shown else b"",
                        headers=headers,
                    )
                )
            else:
                method, target = (
                    ("PUT", f"/v1/checkouts/{ID}") if words in {"202", "409"} else (method, target)
                )
                kind = "application/problem+json" if int(words) >= 400 else "application/json"
                wrong = response_schema_errors(method, target, int(words), kind, body)
            assert not wrong, (words, wrong)
            seen.append(words)
    assert {
        "200",
        "201",
        "202",
        "409",
        "GET /v1/status",
        "POST /v1/renewals",
        "POST /v1/returns",
    } <= set(seen)


def _examples(block: str) -> Iterator[tuple[str, Any, tuple[tuple[str, str], ...]]]:
    """Return request lines and statuses, each with the JSON and headers that follow it."""
    heads = list(
        re.finditer(
            r"(?:^|(?<=  ))((?:GET|PUT|POST|DELETE) /v1/\S+|\d{3}(?= ))", block, flags=re.MULTILINE
        )
    )
    for head, following in zip(heads, [*heads[1:], None], strict=True):
        rest = block[head.end() : following.start() if following else len(block)]
        start = rest.find("{")
        body = json.JSONDecoder().raw_decode(rest[start:])[0] if start >= 0 else None
        yield (
            head[1],
            body,
            tuple(re.findall(r"^(Prefer|After-Term): (.*)$", rest, flags=re.MULTILINE)),
        )


# --------------------------------------------------------------------------------------- the client

GRANT = Grant(
    id=ID,
    feature="RISK_IND80",
    version="0",
    count=1,
    seq=42,
    ttl_s=180.0,
    renew_s=60.0,
    granted_at="2026-11-24T03:00:00.000Z",
    nonce="5b1e",
    node="27000@lic1",
    role=Role.PRIMARY,
    cluster="9f1c62d0",
    term=7,
)
CHECKOUT = protocol.CheckoutRequest(
    id=ID, feature="RISK_IND80", version="0", count=1, holder=HOLDER, nonce="5b1e"
)
CLAIM = protocol.CheckoutRequest(
    id=ID,
    feature="RISK_IND80",
    version="0",
    count=1,
    holder=Holder(user="ann", host="pc7"),
    queue=True,
    reclaim=GRANT,
)
MANY = tuple(f"{number:08x}-0c53-4b2d-9a9e-3d5f7c1f2b60" for number in range(protocol.MAX_IDS))

REQUESTS: dict[str, protocol.Request] = {
    "checkout": CHECKOUT,
    "claim": CLAIM,
    "renewal": protocol.RenewRequest(ids=(ID, OTHER_ID)),
    "largest renewal": protocol.RenewRequest(ids=MANY),
    "return": protocol.CheckinRequest(ids=(ID,)),
    "returns": protocol.CheckinRequest(ids=(ID, OTHER_ID)),
    "status": reports.StatusRequest(),
    "usage": reports.UsageRequest(),
}
PARKINGS = {
    "at once": None,
    "parked": protocol.LongPoll(wait_s=9, after_term=7),
    "parked longest": protocol.LongPoll(wait_s=protocol.MAX_LONG_POLL_S, after_term=0),
}


@pytest.mark.parametrize(
    "request_, parking",
    [
        pytest.param(request, parking, id=f"{name}, {how}")
        for name, request in REQUESTS.items()
        for how, parking in PARKINGS.items()
        if parking is None or name != "status"  # status requests are never parked
    ],
)
def test_the_clients_requests_conform_to_the_document(
    request_: protocol.Request, parking: protocol.LongPoll | None
) -> None:
    """protocol.md, The calls: the client's requests are valid, and the fake server parses them."""
    encoded = protocol.encode(request_, parking)
    assert not request_misfits(encoded)
    assert len(encoded.body) <= server_wire.MAX_REQUEST_BYTES
    headers = [(name.lower().encode(), value.encode()) for name, value in encoded.headers]
    call = server_wire.decode_request(
        method=encoded.method, path=encoded.target, headers=headers, body=encoded.body
    )
    assert (call.park_s, call.after_term) == (
        (parking.wait_s, parking.after_term) if parking else (0, 0)
    )


REPLIES: dict[str, tuple[protocol.Request, int, dict[str, Any], object]] = {
    "granted": (
        CHECKOUT,
        201,
        {
            "id": ID,
            "feature": "RISK_IND80",
            "version": "0",
            "count": 1,
            "seq": 42,
            "ttl_s": 180,
            "renew_s": 60,
            "granted_at": "2026-11-24T03:00:00.000Z",
            "nonce": "5b1e",
            "waited_s": 0.0,
        },
        ("grant", GRANT),
    ),
    "in line": (CHECKOUT, 202, {"id": ID, "position": 2, "of": 5, "poll_s": 5}, ("position", 2)),
    "renewed": (
        protocol.RenewRequest(ids=(ID, OTHER_ID)),
        200,
        {
            "results": {
                ID: {"ttl_s": 180},
                OTHER_ID: {
                    "type": "urn:palclient:problem:lease-unknown",
                    "status": 404,
                    "code": -41,
                },
            },
            "waited_s": 1.5,
        },
        ("results", {ID: 180.0, OTHER_ID: "lease-unknown"}),
    ),
    "returned": (
        protocol.CheckinRequest(ids=(ID,)),
        200,
        {"returned": False},
        ("results", {ID: False}),
    ),
    "returned many": (
        protocol.CheckinRequest(ids=(ID, OTHER_ID)),
        200,
        {"results": {ID: True, OTHER_ID: False}},
        ("results", {ID: True, OTHER_ID: False}),
    ),
    "status": (
        reports.StatusRequest(),
        200,
        {
            "state": "electing",
            "quorum": True,
            "master": None,
            "incarnation": 3,
            "seq": 812,
            "triad": ["27000@lic1", "27000@lic2", "27000@lic3"],
            "primary_is_master": True,
            "heartbeat_interval_s": 20,
            "failover_s": 79,
            "server_time": "2026-11-24T03:00:00Z",
            "protocol": "1",
            "software": "fakeserver/0.1.0",
        },
        ("state", "electing"),
    ),
    "usage": (
        reports.UsageRequest(),
        200,
        {
            "features": [
                {
                    "feature": "RISK_IND80",
                    "total": 5,
                    "in_use": 1,
                    "reserved": 0,
                    "queued": 0,
                    "holders": [
                        {
                            "id": ID,
                            "holder": {"user": "ann", "host": "pc7"},
                            "count": 1,
                            "since": "2026-11-24T03:00:00Z",
                        }
                    ],
                }
            ],
        },
        None,
    ),
}


def _answered(status: int, body: Mapping[str, Any], kind: str = "application/json") -> HttpResponse:
    return HttpResponse(
        request_id=1,
        now=1.0,
        sent_at=0.5,
        status=status,
        content_type=kind,
        body=json.dumps(body).encode(),
    )


@pytest.mark.parametrize("asked, status, members, expected", REPLIES.values(), ids=REPLIES)
def test_the_client_accepts_each_documented_reply(
    asked: protocol.Request,
    status: int,
    members: dict[str, Any],
    expected: tuple[str, object] | None,
) -> None:
    """protocol.md, Members of every reply: the client reads valid replies with unknown members."""
    body = {**SIGNED, **members, "unheard_of": {"deep": [1]}}
    encoded = protocol.encode(asked)
    assert not response_schema_errors(
        encoded.method, encoded.target, status, "application/json", body
    )
    reply = protocol.decode(asked, _answered(status, body))
    assert reply.sender == protocol.NodeInfo(
        node="27000@lic1", role=Role.PRIMARY, cluster="9f1c62d0", term=7
    )
    if expected is not None:
        name, value = expected
        assert getattr(reply, name) == value


@pytest.mark.parametrize("asked, status, members, _expected", REPLIES.values(), ids=REPLIES)
def test_the_document_requires_each_mandatory_member(
    asked: protocol.Request, status: int, members: dict[str, Any], _expected: object
) -> None:
    """protocol.md: guard against a document that accepts everything."""
    encoded = protocol.encode(asked)
    for name in {**SIGNED, **members}:
        body = {key: value for key, value in {**SIGNED, **members}.items() if key != name}
        assert response_schema_errors(
            encoded.method, encoded.target, status, "application/json", body
        ), f"{name} may be left out"


@pytest.mark.parametrize("name", [name for name in problem_table() if name != "lease-unknown"])
def test_the_client_reads_every_problem_of_the_table(name: str) -> None:
    """protocol.md, Problems: the client handles each type and ignores the other members."""
    statuses, code = problem_table()[name]
    body = {
        **SIGNED,
        "type": f"urn:palclient:problem:{name}",
        "title": "Words",
        "status": min(statuses),
        "code": code,
        "retry_after_s": 2.5,
    }
    reply = protocol.decode(CHECKOUT, _answered(min(statuses), body, "application/problem+json"))
    assert isinstance(reply, protocol.ErrorReply)
    assert reply.name == name
    assert reply.code == code
    assert reply.retry_after_s == 2.5
    assert reply.description == "Words"
    assert name in NOT_SERVING | ROLE_INDEPENDENT | CLIENT_ERRORS | ADVICE.keys()


def test_each_failure_outcome_is_on_the_page() -> None:
    """protocol.md, Problems, second table."""
    assert set(re.findall(r"^\| `([A-Za-z ]+)` \| -[0-9]+ \| \w", page(), flags=re.MULTILINE)) == {
        outcome.value for outcome in FailureKind
    }


# ---------------------------------------------------------------------------------- the fake server

GOOD_BODY: dict[str, Any] = {
    "feature": "RISK_IND80",
    "version": "0",
    "count": 1,
    "holder": {"user": "ann", "host": "pc7"},
}
PASSED: dict[str, dict[str, Any]] = {
    "the least": {},
    "the longest feature": {"feature": "x" * 100},
    "another alphabet": {"feature": "ΡΙΣΚ", "holder": {"user": "Ann Ó", "host": "pc7"}},
    "all of it": {
        "queue": True,
        "ttl_s": 60.5,
        "nonce": "5b1e",
        "reclaim": {"seq": 4},
        "holder": {"user": "a", "host": "b", "pid": 0, "app": ""},
    },
    "nulls": {"ttl_s": None, "nonce": None, "reclaim": None},
    "a whole number written as a fraction": {"count": 2.0},
    "unknown members": {"color": "red"},
}
REFUSED: dict[str, dict[str, Any]] = {
    "no feature": {"feature": None},
    "an empty feature": {"feature": ""},
    "a feature that is too long": {"feature": "x" * 101},
    "a feature with a line break": {"feature": "a\nb"},
    "a version that is a number": {"version": 1},
    "no seats": {"count": 0},
    "half a seat": {"count": 1.5},
    "a count that is a flag": {"count": True},
    "a count beyond numbers": {"count": 2**53 + 1},
    "a holder that is a name": {"holder": "ann"},
    "a holder without a host": {"holder": {"user": "ann"}},
    "a holder without a name": {"holder": {"user": "", "host": "pc7"}},
    "a holder with a long name": {"holder": {"user": "ann", "host": "pc7", "app": "x" * 257}},
    "a process below zero": {"holder": {"user": "ann", "host": "pc7", "pid": -1}},
    "a queue that is a word": {"queue": "yes"},
    "a lease of no time": {"ttl_s": 0},
    "a lease of a week": {"ttl_s": 604800},
    "a nonce that is a number": {"nonce": 5},
    "a claim that is a word": {"reclaim": "mine"},
}


def _read(
    body: object,
    target: str = f"/v1/checkouts/{ID}",
    method: str = "PUT",
    headers: tuple[tuple[bytes, bytes], ...] = (),
) -> server_events.ClientCall:
    return server_wire.decode_request(
        method=method,
        path=target,
        headers=headers,
        body=json.dumps(body).encode() if body is not None else b"",
    )


@pytest.mark.parametrize("change", PASSED.values(), ids=PASSED)
def test_the_fake_server_accepts_each_documented_request(change: dict[str, Any]) -> None:
    """protocol.md, Checkout."""
    body = GOOD_BODY | change
    assert not schema_errors("/components/schemas/Checkout", body)
    request = _read(body).request
    assert isinstance(request, server_events.Checkout)
    assert request.id == ID
    assert request.feature == body["feature"]
    assert request.count == body["count"]


@pytest.mark.parametrize("change", REFUSED.values(), ids=REFUSED)
def test_the_fake_server_refuses_undocumented_requests(change: dict[str, Any]) -> None:
    """protocol.md, Checkout: the refusal is also a documented reply."""
    body = GOOD_BODY | change
    assert schema_errors("/components/schemas/Checkout", body)
    with pytest.raises(server_wire.Refused) as caught:
        _read(body)
    refused = caught.value
    assert not response_schema_errors(
        "PUT",
        f"/v1/checkouts/{ID}",
        refused.status,
        "application/problem+json",
        SIGNED | refused.body(),
    )


@pytest.mark.parametrize("missing", ["feature", "version", "count", "holder"])
def test_both_require_the_same_members(missing: str) -> None:
    """protocol.md, Checkout."""
    body = {name: value for name, value in GOOD_BODY.items() if name != missing}
    assert schema_errors("/components/schemas/Checkout", body)
    with pytest.raises(server_wire.Refused):
        _read(body)


IDS: dict[str, tuple[object, bool]] = {
    "one": ([ID], True),
    "none": ([], True),
    "as many as may be": (list(MANY), True),
    "one too many": ([*MANY, OTHER_ID], False),
    "in upper case": ([ID.upper()], False),
    "without hyphens": ([ID.replace("-", "")], False),
    "a number": ([7], False),
    "not a list": (ID, False),
}


@pytest.mark.parametrize("target", ["/v1/renewals", "/v1/returns"])
@pytest.mark.parametrize("ids, is_allowed", IDS.values(), ids=IDS)
def test_both_parse_lists_of_ids_equally(
    ids: object,
    is_allowed: bool,  # noqa: FBT001 - a column of the table
    target: str,
) -> None:
    """protocol.md, The calls: at most 1,000 ids, each a lower-case UUID."""
    assert (not schema_errors("/components/schemas/Ids", {"ids": ids})) == is_allowed
    if is_allowed:
        request = _read({"ids": ids}, target, "POST").request
        assert isinstance(request, server_events.Renew | server_events.Return)
        assert list(request.ids) == ids
    else:
        with pytest.raises(server_wire.Refused):
            _read({"ids": ids}, target, "POST")


PREFERENCES = {
    "": True,
    "respond-async": True,
    "wait=0": True,
    "wait=1": True,
    "wait=30": True,
    "wait=31": False,
    "wait=-1": False,
    "wait=1.5": False,
    "wait=": False,
}


@pytest.mark.parametrize("preference, is_allowed", PREFERENCES.items())
# A parametrized value.
def test_both_parse_preferences_equally(preference: str, is_allowed: bool) -> None:  # noqa: FBT001
    """protocol.md, Parking: whole seconds, at most 30."""
    assert (not schema_errors("/components/parameters/Prefer/schema", preference)) == is_allowed
    headers = ((b"prefer", preference.encode()),)
    if is_allowed:
        assert _read(None, "/v1/usage", "GET", headers).park_s == int(
            preference.removeprefix("wait=") if "=" in preference else 0
        )
    else:
        with pytest.raises(server_wire.Refused):
            _read(None, "/v1/usage", "GET", headers)


@pytest.mark.parametrize("name", problems.PROBLEMS)
def test_the_fake_servers_problems_match_the_table(name: str) -> None:
    """protocol.md, Problems."""
    statuses, code = problem_table()[name]
    reply = problems.problem_response(name)
    assert reply.status in statuses
    assert reply.body["code"] == code
    assert not schema_errors("/components/schemas/Problem", {**SIGNED, **reply.body})


def test_an_unknown_call_is_a_bad_request() -> None:
    """protocol.md, Problems: unknown path, wrong method or unsupported version."""
    for method, target, status, name in [
        ("GET", "/", 404, "bad-request"),
        ("GET", "/v1/borrows", 404, "bad-request"),
        ("POST", "/v1/status", 405, "bad-request"),
        ("GET", "/v2/status", 400, "unsupported-version"),
    ]:
        with pytest.raises(server_wire.Refused) as caught:
            _read(None, target, method)
        body = SIGNED | caught.value.body()
        assert caught.value.status == status
        assert body["type"] == f"urn:palclient:problem:{name}"
        statuses, code = problem_table()[name]
        assert status in statuses
        assert body["code"] == code
        assert not schema_errors("/components/schemas/Problem", body)


def test_an_oversized_body_is_refused_with_the_documented_problem() -> None:
    """protocol.md, Problems, and The calls: 64 KiB."""
    refused = server_wire.body_too_large_error(server_wire.MAX_REQUEST_BYTES)
    statuses, code = problem_table()["too-large"]
    assert refused.status in statuses
    assert refused.body()["code"] == code
    assert not response_schema_errors(
        "PUT",
        f"/v1/checkouts/{ID}",
        refused.status,
        "application/problem+json",
        SIGNED | refused.body(),
    )


def test_the_retry_after_header_is_the_body_value_rounded_up() -> None:
    """protocol.md, Problems: the header is present whenever the member is."""
    reply = problems.problem_response("seats-taken", retry_after_s=1.2)
    written = server_wire.write_reply(reply.status, {**SIGNED, **reply.body})
    assert dict(written.headers)[b"retry-after"] == b"2"
    assert b"retry-after" not in dict(
        server_wire.write_reply(
            409, {**SIGNED, **problems.problem_response("seats-taken").body}
        ).headers
    )


# ------------------------------------------------------------ the fake server's nodes, put together


class Triad:
    """Three nodes on a virtual clock, without network delay."""

    def __init__(self, *, features: Mapping[str, int]) -> None:
        self.now = 1000.0
        self.up = set(ServerRole)
        self.answers: dict[int, server_events.Answer] = {}
        self._tokens = 0
        self.nodes = {
            role: NodeStateMachine(
                self._config(role, features), server_events.DiskImage(), self.now
            )
            for role in ServerRole
        }

    def _config(self, role: ServerRole, features: Mapping[str, int]) -> FakeNodeConfig:
        return FakeNodeConfig(
            role=role,
            triad=("27000@lic1", "27000@lic2", "27000@lic3"),
            cluster="9f1c62d0",
            features=features,
            heartbeat_s=0.1,
            ttl_s=2.0,
            software="fakeserver/0.1.0",
        )

    def pass_time(self, seconds: float) -> None:
        """Advance the clock and run each node's due events."""
        until = self.now + seconds
        while (due := min(self.nodes[role].wake_at for role in self.up)) <= until:
            self.now = max(self.now, due)
            for role in self.up:
                if self.nodes[role].wake_at <= self.now:
                    self._tell(role, server_events.Tick())
        self.now = until

    def call(self, role: ServerRole, request: HttpRequest) -> int:
        """Send a client's request; return the token of its answer."""
        headers = [(name.lower().encode(), value.encode()) for name, value in request.headers]
        call = server_wire.decode_request(
            method=request.method, path=request.target, headers=headers, body=request.body
        )
        self._tokens += 1
        event = server_events.ClientCall(
            token=self._tokens, request=call.request, park_s=call.park_s, after_term=call.after_term
        )
        self._tell(role, event)
        return event.token

    def _tell(self, role: ServerRole, event: server_events.Event) -> None:
        for effect in self.nodes[role].handle(event, self.now):
            if isinstance(effect, server_events.Answer):
                self.answers[effect.token] = effect
            elif isinstance(effect, server_events.PeerSend) and effect.to in self.up:
                answer = self._ask_peer(effect)
                self._tell(role, server_events.PeerReply(message=answer))

    def _ask_peer(self, send: server_events.PeerSend) -> Message:
        effects = self.nodes[send.to].handle(
            server_events.PeerCall(token=0, message=send.message), self.now
        )
        answers = [
            effect.message for effect in effects if isinstance(effect, server_events.PeerAnswer)
        ]
        for effect in effects:
            if isinstance(effect, server_events.Answer):
                self.answers[effect.token] = effect
        return answers[0]


class Conversation:
    """Run the client's requests against the nodes and check both against the document."""

    def __init__(self, triad: Triad) -> None:
        self.triad = triad
        self.seen: set[tuple[str, int]] = set()

    def ask(
        self,
        role: ServerRole,
        request: protocol.Request,
        parking: protocol.LongPoll | None = None,
        *,
        wait_s: float = 0.0,
    ) -> protocol.Reply:
        """Return the reply to one request, at the latest after ``wait_s`` seconds."""
        encoded = protocol.encode(request, parking)
        token = self.triad.call(role, encoded)
        self.triad.pass_time(wait_s)
        answer = self.triad.answers[token]
        written = server_wire.write_reply(answer.status, answer.body)
        kind = dict(written.headers)[b"content-type"].decode()
        assert (
            response_schema_errors(
                encoded.method, encoded.target, written.status, kind, json.loads(written.body)
            )
            == []
        )
        _, operation = find_operation(encoded.method, encoded.target)
        self.seen.add((operation["operationId"], written.status))
        return protocol.decode(
            request,
            HttpResponse(
                request_id=1,
                now=1.0,
                sent_at=0.5,
                status=written.status,
                content_type=kind,
                body=written.body,
            ),
        )


def _checkout(number: int, **changes: Any) -> protocol.CheckoutRequest:
    asked: dict[str, Any] = {
        "feature": "RISK_IND80",
        "version": "0",
        "count": 1,
        "holder": HOLDER,
        "nonce": "5b1e",
    }
    return protocol.CheckoutRequest(id=MANY[number], **{**asked, **changes})


def test_each_reply_of_a_node_conforms_to_the_document() -> None:
    """Cover a new triad, a full pool, a queue, and a failover with parked requests."""
    primary, secondary, tertiary = ServerRole
    triad = Triad(features={"RISK_IND80": 2})
    talk = Conversation(triad)

    triad.up = {primary}
    early = talk.ask(primary, reports.StatusRequest())
    assert isinstance(early, reports.StatusReply)
    assert early.state == "starting"
    assert early.quorum is False
    assert _problem(talk.ask(primary, CHECKOUT)) == "no-quorum"

    triad.up = set(ServerRole)
    triad.pass_time(1.0)
    states = {role: talk.ask(role, reports.StatusRequest()) for role in ServerRole}
    assert [getattr(state, "state", None) for state in states.values()] == [
        "master",
        "standby",
        "standby",
    ]

    assert isinstance(talk.ask(primary, _checkout(1)), protocol.GrantReply)
    assert isinstance(talk.ask(primary, _checkout(1)), protocol.GrantReply)  # 200: held already
    assert _problem(talk.ask(primary, _checkout(1, count=2))) == "other-request"
    assert _problem(talk.ask(primary, _checkout(2, count=2))) == "seats-taken"
    assert _problem(talk.ask(primary, _checkout(2, count=3))) == "too-many-asked"
    assert _problem(talk.ask(primary, _checkout(2, feature="NO_SUCH"))) == "feature-unknown"
    assert isinstance(talk.ask(primary, _checkout(2)), protocol.GrantReply)
    assert isinstance(talk.ask(primary, _checkout(3, queue=True)), protocol.QueuedReply)
    assert isinstance(talk.ask(primary, reports.UsageRequest()), reports.UsageReply)
    assert isinstance(
        talk.ask(primary, protocol.RenewRequest(ids=(MANY[1], MANY[9]))), protocol.RenewReply
    )
    assert isinstance(
        talk.ask(primary, protocol.CheckinRequest(ids=(MANY[3],))), protocol.CheckinReply
    )
    assert isinstance(
        talk.ask(primary, protocol.CheckinRequest(ids=(MANY[2], MANY[8]))), protocol.CheckinReply
    )
    assert _problem(talk.ask(primary, _checkout(2))) == "id-returned"

    for request in (
        CHECKOUT,
        reports.UsageRequest(),
        protocol.RenewRequest(ids=(MANY[1],)),
        protocol.CheckinRequest(ids=(MANY[1],)),
    ):
        assert (
            _problem(talk.ask(tertiary, request, protocol.LongPoll(wait_s=9, after_term=0)))
            == "not-master"
        )
    many = protocol.CheckinRequest(ids=(MANY[1], MANY[2]))
    assert _problem(talk.ask(secondary, many)) == "not-master"

    triad.up.discard(primary)
    triad.pass_time(0.3)
    assert (
        _problem(
            talk.ask(tertiary, _checkout(4), protocol.LongPoll(wait_s=9, after_term=1), wait_s=2.0)
        )
        == "not-master"
    )  # the secondary has been elected
    assert isinstance(
        talk.ask(secondary, _checkout(4), protocol.LongPoll(wait_s=9, after_term=9)),
        protocol.GrantReply,
    )  # a master serves for any After-Term

    triad.up.discard(secondary)
    assert _problem(
        talk.ask(tertiary, _checkout(5), protocol.LongPoll(wait_s=1, after_term=9), wait_s=1.0)
    ) in {"electing", "no-quorum"}
    for request in (
        reports.UsageRequest(),
        protocol.RenewRequest(ids=(MANY[1],)),
        protocol.CheckinRequest(ids=(MANY[1],)),
        many,
    ):
        assert _problem(talk.ask(tertiary, request)) == "no-quorum"

    assert talk.seen >= {
        *(("takeSeats", status) for status in (200, 201, 202, 404, 409, 410, 421, 422, 503)),
        *(
            (name, status)
            for name in ("renewLeases", "returnSeats", "returnMany", "getUsage")
            for status in (200, 421, 503)
        ),
        ("getStatus", 200),
    }


def _problem(reply: protocol.Reply) -> str:
    assert isinstance(reply, protocol.ErrorReply), reply
    return reply.name

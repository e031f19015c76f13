"""Test the client and the fake server against ``protocol.md`` and ``openapi.yaml``.

The client's requests and the server's responses must conform to the specification. The client must
decode every valid response, and the server must reject every invalid request.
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
from palclient.core.error_messages import ADVICE, CLIENT_ERRORS
from palclient.core.flow import FailureKind, HttpRequest, HttpResponse
from palclient.core.usage_report import UsageReply, UsageRequest
from palclient.core.wire import protocol
from palclient.core.wire.protocol import NOT_SERVING, ROLE_INDEPENDENT
from palclient.core.wire.status_request import StatusReply, StatusRequest
from palclient.models import Grant, Holder, Role
from palserver.model import problems
from palserver.model.requests import Renew, Return
from palserver.model.roles import Role as ServerRole
from palserver.wire import codec as server_wire
from tests.support.openapi import (
    REFERENCE_DIR,
    _path_template,
    find_operation,
    load_openapi_spec,
    response_schema_errors,
    schema_errors,
)

ID = "0f4e8a5e-0c53-4b2d-9a9e-3d5f7c1f2b60"
OTHER_ID = "77aa1c02-6a0e-4f6f-8b07-0a3f5b9f6c11"
HOLDER = Holder(user="ann", host="pc7", display=":0", pid=4711, app="risk")
COMMON_FIELDS: dict[str, Any] = {
    "node": "27000@lic1",
    "role": "primary",
    "cluster": "9f1c62d0",
    "term": 7,
}

# -------------------------------------------------------------------------------- the specification


@cache
def protocol_page() -> str:
    return (REFERENCE_DIR / "protocol.md").read_text(encoding="utf-8")


def request_schema_errors(request: HttpRequest) -> list[str]:
    """Return the ways in which a request's headers, query, path or body violate the spec."""
    pointer, operation = find_operation(request.method, request.target)

    # Headers. Their names in the spec's components have no hyphens.
    header_names = {
        reference["$ref"].rpartition("/")[2]
        for reference in load_openapi_spec()["paths"][_path_template(request.target)].get(
            "parameters", ()
        )
    }
    errors = [
        f"{name}: not in the document"
        for name, _ in request.headers
        if name.replace("-", "") not in header_names
    ]
    for name, value in request.headers:
        typed_value = int(value) if name == "After-Term" else value
        errors += schema_errors(
            f"/components/parameters/{name.replace('-', '')}/schema", typed_value
        )

    # Query parameters, which are all integers.
    query_names = {
        reference["$ref"].rpartition("/")[2] for reference in operation.get("parameters", ())
    }
    for name, value in parse_qsl(request.target.partition("?")[2]):
        assert name.title() in query_names, f"Add the query parameter {name} to openapi.yaml."
        errors += schema_errors(f"/components/parameters/{name.title()}/schema", int(value))

    # The checkout ID in the path.
    if request.target.startswith("/v1/checkouts/"):
        errors += schema_errors(
            "/components/schemas/CheckoutId", request.target.removeprefix("/v1/checkouts/")
        )

    # The body. In a JSON pointer, "~1" stands for a slash.
    if "requestBody" not in operation:
        return [*errors, "unexpected body"] if request.body else errors
    return errors + schema_errors(
        f"{pointer}/requestBody/content/application~1json/schema", json.loads(request.body)
    )


def documented_problems() -> dict[str, tuple[frozenset[int], int]]:
    """Parse protocol.md's problem table into ``{name: (HTTP statuses, error code)}``."""
    rows = re.findall(
        r"^\| `([a-z-]+)` \| ([0-9, ]+) \| (-[0-9]+) \|", protocol_page(), flags=re.MULTILINE
    )
    return {
        name: (frozenset(int(status) for status in statuses.split(",")), int(code))
        for name, statuses, code in rows
    }


def iter_spec_problems(node: object) -> Iterator[tuple[int, str]]:
    """Yield (HTTP status, problem name) for each error schema nested in an OpenAPI node."""
    if isinstance(node, Mapping):
        properties = node.get("properties")
        if (
            isinstance(properties, Mapping)
            and {"status", "type"} <= properties.keys()
            and "enum" in properties["status"]
        ):
            (status,) = properties["status"]["enum"]
            for problem_type in properties["type"]["enum"]:
                yield status, problem_type.removeprefix(protocol.PROBLEM_PREFIX)
        for child in node.values():
            yield from iter_spec_problems(child)
    elif isinstance(node, list):
        for child in node:
            yield from iter_spec_problems(child)


@pytest.mark.long
def test_spec_is_valid_openapi_3_1() -> None:
    # Imported here because it takes a second.
    from openapi_spec_validator import validate

    validate(load_openapi_spec())
    assert load_openapi_spec()["openapi"].startswith("3.1")


def test_spec_and_protocol_page_list_same_routes() -> None:
    spec_routes = {
        f"{method.upper()} {path}"
        for path, item in load_openapi_spec()["paths"].items()
        for method in item
        if method in {"get", "put", "post", "delete"}
    }
    page_routes = set(re.findall(r"`((?:GET|PUT|POST|DELETE) /v1/[a-z/{}]+)`", protocol_page()))
    assert spec_routes == page_routes, "List the same routes in openapi.yaml and protocol.md."


def test_spec_and_protocol_page_list_same_problem_types() -> None:
    """The spec omits the 404 and 405 responses for unknown routes and methods."""
    table = {
        (status, name)
        for name, (statuses, _) in documented_problems().items()
        for status in statuses
    }
    spec_problems = set(iter_spec_problems(load_openapi_spec()))
    page_problems = table - {
        (404, "bad-request"),
        (405, "bad-request"),
    }
    assert spec_problems == page_problems, "List the same problems in openapi.yaml and protocol.md."


def test_examples_on_protocol_page_conform_to_spec() -> None:
    """Validate each sample request and response in protocol.md against openapi.yaml."""
    # Expand the IDs and common fields that the page abbreviates with "...".
    full_ids = {"0f4e8a5e-...": ID, "77aa1c02-...": OTHER_ID}
    text = re.sub(
        r'"node": \.\.\., "role": \.\.\., "cluster": \.\.\., "term": 7|(?<=\{)\.\.\.',
        json.dumps(COMMON_FIELDS)[1:-1],
        protocol_page(),
    )
    for short, full in full_ids.items():
        text = text.replace(short, full)

    checked = []
    for block in re.findall(r"^```\n(.*?)^```$", text, flags=re.MULTILINE | re.DOTALL):
        # A response belongs to the last request in its block, or else to the status request.
        request_line = "GET /v1/status"
        for start_line, body, headers in parse_http_examples(block):
            request_line = (
                start_line
                if start_line.startswith(("GET", "PUT", "POST", "DELETE"))
                else request_line
            )
            method, target = request_line.split(" ")
            if start_line == request_line:
                # This is a request. Supply a valid body if the page omits that of a PUT.
                request_body = body or (VALID_BODY if method == "PUT" else None)
                errors = request_schema_errors(
                    HttpRequest(
                        method=method,
                        target=target,
                        body=json.dumps(request_body).encode() if request_body else b"",
                        headers=headers,
                    )
                )
            else:
                # The page shows these two checkout responses without their request.
                method, target = (
                    ("PUT", f"/v1/checkouts/{ID}")
                    if start_line in {"202", "409"}
                    else (method, target)
                )
                content_type = (
                    "application/problem+json" if int(start_line) >= 400 else "application/json"
                )
                errors = response_schema_errors(method, target, int(start_line), content_type, body)
            assert not errors, f"Fix the {start_line} example in protocol.md: {errors}"
            checked.append(start_line)

    # Make sure that the parser found the main examples.
    assert {
        "200",
        "201",
        "202",
        "409",
        "GET /v1/status",
        "POST /v1/renewals",
        "POST /v1/returns",
    } <= set(checked), "Restore the missing example in protocol.md."


def parse_http_examples(block: str) -> Iterator[tuple[str, Any, tuple[tuple[str, str], ...]]]:
    """Yield (request line or status, JSON body, headers) for each HTTP message in a code block."""
    # A message starts with a request line or a status code, at the margin or after two spaces.
    start_lines = list(
        re.finditer(
            r"(?:^|(?<=  ))((?:GET|PUT|POST|DELETE) /v1/\S+|\d{3}(?= ))", block, flags=re.MULTILINE
        )
    )
    for start_line, following in zip(start_lines, [*start_lines[1:], None], strict=True):
        rest = block[start_line.end() : following.start() if following else len(block)]
        start = rest.find("{")
        body = json.JSONDecoder().raw_decode(rest[start:])[0] if start >= 0 else None
        yield (
            start_line[1],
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
CHECKOUT_IDS = tuple(
    f"{number:08x}-0c53-4b2d-9a9e-3d5f7c1f2b60" for number in range(protocol.MAX_IDS)
)

REQUESTS: dict[str, protocol.Request] = {
    "checkout": CHECKOUT,
    "claim": CLAIM,
    "renewal": protocol.RenewRequest(ids=(ID, OTHER_ID)),
    "largest renewal": protocol.RenewRequest(ids=CHECKOUT_IDS),
    "return": protocol.CheckinRequest(ids=(ID,)),
    "returns": protocol.CheckinRequest(ids=(ID, OTHER_ID)),
    "status": StatusRequest(),
    "usage": UsageRequest(),
}
LONG_POLLS = {
    "immediate": None,
    "long poll": protocol.LongPoll(wait_s=9, after_term=7),
    "longest poll": protocol.LongPoll(wait_s=protocol.MAX_LONG_POLL_S, after_term=0),
}


@pytest.mark.parametrize(
    "client_request, long_poll",
    [
        pytest.param(request, long_poll, id=f"{name}, {poll_name}")
        for name, request in REQUESTS.items()
        for poll_name, long_poll in LONG_POLLS.items()
        if long_poll is None or name != "status"  # Status requests never use long polling.
    ],
)
def test_client_request_conforms_to_spec_and_is_parsed_by_server(
    client_request: protocol.Request, long_poll: protocol.LongPoll | None
) -> None:
    encoded = protocol.encode(client_request, long_poll)
    assert not request_schema_errors(encoded), "Fix the request, or update openapi.yaml."
    assert len(encoded.body) <= server_wire.MAX_REQUEST_BYTES
    headers = [(name.lower().encode(), value.encode()) for name, value in encoded.headers]
    call = server_wire.decode_request(
        method=encoded.method, path=encoded.target, headers=headers, body=encoded.body
    )
    # The server reads the long poll's wait and term from the headers. Both default to 0.
    assert (call.park_s, call.after_term) == (
        (long_poll.wait_s, long_poll.after_term) if long_poll else (0, 0)
    )


RESPONSES: dict[str, tuple[protocol.Request, int, dict[str, Any], object]] = {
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
    "queued": (CHECKOUT, 202, {"id": ID, "position": 2, "of": 5, "poll_s": 5}, ("position", 2)),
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
        StatusRequest(),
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
        UsageRequest(),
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


def make_response(
    status: int, body: Mapping[str, Any], content_type: str = "application/json"
) -> HttpResponse:
    return HttpResponse(
        request_id=1,
        now=1.0,
        sent_at=0.5,
        status=status,
        content_type=content_type,
        body=json.dumps(body).encode(),
    )


@pytest.mark.parametrize(
    "client_request, status, fields, expected", RESPONSES.values(), ids=RESPONSES
)
def test_client_decodes_valid_response_and_ignores_unknown_fields(
    client_request: protocol.Request,
    status: int,
    fields: dict[str, Any],
    expected: tuple[str, object] | None,
) -> None:
    """``expected`` is the name and value of an attribute to check on the decoded reply, if any."""
    body = {**COMMON_FIELDS, **fields, "unheard_of": {"deep": [1]}}
    encoded = protocol.encode(client_request)
    errors = response_schema_errors(
        encoded.method, encoded.target, status, "application/json", body
    )
    assert not errors, f"Update RESPONSES or openapi.yaml: {errors}"
    reply = protocol.decode(client_request, make_response(status, body))
    # These values come from COMMON_FIELDS.
    assert reply.sender == protocol.NodeInfo(
        node="27000@lic1", role=Role.PRIMARY, cluster="9f1c62d0", term=7
    )
    if expected is not None:
        name, value = expected
        assert getattr(reply, name) == value


@pytest.mark.parametrize(
    "client_request, status, fields, _expected", RESPONSES.values(), ids=RESPONSES
)
def test_spec_rejects_response_without_required_field(
    client_request: protocol.Request, status: int, fields: dict[str, Any], _expected: object
) -> None:
    """A spec that accepted everything would make the conformance tests pointless."""
    encoded = protocol.encode(client_request)
    for name in {**COMMON_FIELDS, **fields}:
        body = {key: value for key, value in {**COMMON_FIELDS, **fields}.items() if key != name}
        errors = response_schema_errors(
            encoded.method, encoded.target, status, "application/json", body
        )
        assert errors, f"Mark {name} as required in openapi.yaml."


@pytest.mark.parametrize(
    "name", [name for name in documented_problems() if name != "lease-unknown"]
)
def test_client_decodes_and_classifies_every_documented_problem(name: str) -> None:
    statuses, code = documented_problems()[name]
    body = {
        **COMMON_FIELDS,
        "type": f"urn:palclient:problem:{name}",
        "title": "Words",
        "status": min(statuses),
        "code": code,
        "retry_after_s": 2.5,
    }
    reply = protocol.decode(
        CHECKOUT, make_response(min(statuses), body, "application/problem+json")
    )
    assert isinstance(reply, protocol.ErrorReply)
    assert reply.name == name
    assert reply.code == code
    assert reply.retry_after_s == 2.5
    assert reply.description == "Words"
    assert name in NOT_SERVING | ROLE_INDEPENDENT | CLIENT_ERRORS | ADVICE.keys(), (
        f"Add advice for {name} to palclient/core/error_messages.py."
    )


def test_every_failure_kind_is_listed_on_protocol_page() -> None:
    documented = set(
        re.findall(r"^\| `([A-Za-z ]+)` \| -[0-9]+ \| \w", protocol_page(), flags=re.MULTILINE)
    )
    actual = {outcome.value for outcome in FailureKind}
    assert documented == actual, "Update the table of failure outcomes in protocol.md."


# ---------------------------------------------------------------------------------- the fake server

VALID_BODY: dict[str, Any] = {
    "feature": "RISK_IND80",
    "version": "0",
    "count": 1,
    "holder": {"user": "ann", "host": "pc7"},
}
VALID_OVERRIDES: dict[str, dict[str, Any]] = {
    "minimal": {},
    "longest feature": {"feature": "x" * 100},
    "non-ASCII names": {"feature": "ΡΙΣΚ", "holder": {"user": "Ann Ó", "host": "pc7"}},
    "all fields": {
        "queue": True,
        "ttl_s": 60.5,
        "nonce": "5b1e",
        "reclaim": {"seq": 4},
        "holder": {"user": "a", "host": "b", "pid": 0, "app": ""},
    },
    "nulls": {"ttl_s": None, "nonce": None, "reclaim": None},
    "count as float": {"count": 2.0},
    "unknown fields": {"color": "red"},
}
INVALID_OVERRIDES: dict[str, dict[str, Any]] = {
    "no feature": {"feature": None},
    "empty feature": {"feature": ""},
    "feature too long": {"feature": "x" * 101},
    "newline in feature": {"feature": "a\nb"},
    "numeric version": {"version": 1},
    "no seats": {"count": 0},
    "fractional count": {"count": 1.5},
    "boolean count": {"count": True},
    "count too large": {"count": 2**53 + 1},
    "holder as string": {"holder": "ann"},
    "missing host": {"holder": {"user": "ann"}},
    "empty user": {"holder": {"user": "", "host": "pc7"}},
    "app too long": {"holder": {"user": "ann", "host": "pc7", "app": "x" * 257}},
    "negative pid": {"holder": {"user": "ann", "host": "pc7", "pid": -1}},
    "queue as string": {"queue": "yes"},
    "zero TTL": {"ttl_s": 0},
    "TTL too long": {"ttl_s": 604800},
    "numeric nonce": {"nonce": 5},
    "reclaim as string": {"reclaim": "mine"},
}


def decode_on_server(
    body: object,
    target: str = f"/v1/checkouts/{ID}",
    method: str = "PUT",
    headers: tuple[tuple[bytes, bytes], ...] = (),
) -> server_events.ClientCall:
    """Parse a request with the server's decoder, which raises ``Refused`` if it is invalid."""
    return server_wire.decode_request(
        method=method,
        path=target,
        headers=headers,
        body=json.dumps(body).encode() if body is not None else b"",
    )


@pytest.mark.parametrize("overrides", VALID_OVERRIDES.values(), ids=VALID_OVERRIDES)
def test_spec_and_server_both_accept_valid_checkout(overrides: dict[str, Any]) -> None:
    body = VALID_BODY | overrides
    assert not schema_errors("/components/schemas/Checkout", body)
    request = decode_on_server(body).request
    assert isinstance(request, server_events.Checkout)
    assert request.id == ID
    assert request.feature == body["feature"]
    assert request.count == body["count"]


@pytest.mark.parametrize("overrides", INVALID_OVERRIDES.values(), ids=INVALID_OVERRIDES)
def test_spec_and_server_both_reject_invalid_checkout(overrides: dict[str, Any]) -> None:
    """The error response must conform to the spec too."""
    body = VALID_BODY | overrides
    assert schema_errors("/components/schemas/Checkout", body)
    with pytest.raises(server_wire.Refused) as exc_info:
        decode_on_server(body)
    error = exc_info.value
    assert not response_schema_errors(
        "PUT",
        f"/v1/checkouts/{ID}",
        error.status,
        "application/problem+json",
        COMMON_FIELDS | error.body(),
    )


@pytest.mark.parametrize("missing", ["feature", "version", "count", "holder"])
def test_spec_and_server_both_reject_checkout_without_required_field(missing: str) -> None:
    body = {name: value for name, value in VALID_BODY.items() if name != missing}
    assert schema_errors("/components/schemas/Checkout", body)
    with pytest.raises(server_wire.Refused):
        decode_on_server(body)


ID_LISTS: dict[str, tuple[object, bool]] = {
    "one": ([ID], True),
    "none": ([], True),
    "maximum length": (list(CHECKOUT_IDS), True),
    "one too many": ([*CHECKOUT_IDS, OTHER_ID], False),
    "in upper case": ([ID.upper()], False),
    "without hyphens": ([ID.replace("-", "")], False),
    "a number": ([7], False),
    "not a list": (ID, False),
}


@pytest.mark.parametrize("target", ["/v1/renewals", "/v1/returns"])
@pytest.mark.parametrize("ids, is_allowed", ID_LISTS.values(), ids=ID_LISTS)
def test_spec_and_server_agree_on_valid_id_lists(
    ids: object,
    is_allowed: bool,  # noqa: FBT001 - parametrized
    target: str,
) -> None:
    """A list has at most 1,000 IDs, each a lowercase UUID."""
    assert (not schema_errors("/components/schemas/Ids", {"ids": ids})) == is_allowed
    if is_allowed:
        request = decode_on_server({"ids": ids}, target, "POST").request
        assert isinstance(request, Renew | Return)
        assert list(request.ids) == ids
    else:
        with pytest.raises(server_wire.Refused):
            decode_on_server({"ids": ids}, target, "POST")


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
def test_spec_and_server_agree_on_valid_prefer_headers(preference: str, is_allowed: bool) -> None:  # noqa: FBT001
    """A long poll's ``wait`` is a whole number of seconds, at most 30."""
    assert (not schema_errors("/components/parameters/Prefer/schema", preference)) == is_allowed
    headers = ((b"prefer", preference.encode()),)
    if is_allowed:
        assert decode_on_server(None, "/v1/usage", "GET", headers).park_s == int(
            preference.removeprefix("wait=") if "=" in preference else 0
        )
    else:
        with pytest.raises(server_wire.Refused):
            decode_on_server(None, "/v1/usage", "GET", headers)


@pytest.mark.parametrize("name", problems.PROBLEMS)
def test_server_problem_has_documented_status_and_code(name: str) -> None:
    statuses, code = documented_problems()[name]
    reply = problems.problem_response(name)
    assert reply.status in statuses, f"Correct the status of {name} in protocol.md."
    assert reply.body["code"] == code, f"Correct the code of {name} in protocol.md."
    assert not schema_errors("/components/schemas/Problem", {**COMMON_FIELDS, **reply.body})


def test_unknown_path_method_or_version_returns_documented_problem() -> None:
    for method, target, status, name in [
        ("GET", "/", 404, "bad-request"),
        ("GET", "/v1/borrows", 404, "bad-request"),
        ("POST", "/v1/status", 405, "bad-request"),
        ("GET", "/v2/status", 400, "unsupported-version"),
    ]:
        with pytest.raises(server_wire.Refused) as exc_info:
            decode_on_server(None, target, method)
        body = COMMON_FIELDS | exc_info.value.body()
        assert exc_info.value.status == status
        assert body["type"] == f"urn:palclient:problem:{name}"
        statuses, code = documented_problems()[name]
        assert status in statuses
        assert body["code"] == code
        assert not schema_errors("/components/schemas/Problem", body)


def test_oversized_body_returns_documented_problem() -> None:
    error = server_wire.body_too_large_error(server_wire.MAX_REQUEST_BYTES)
    statuses, code = documented_problems()["too-large"]
    assert error.status in statuses
    assert error.body()["code"] == code
    assert not response_schema_errors(
        "PUT",
        f"/v1/checkouts/{ID}",
        error.status,
        "application/problem+json",
        COMMON_FIELDS | error.body(),
    )


def test_retry_after_header_is_body_value_rounded_up() -> None:
    reply = problems.problem_response("seats-taken", retry_after_s=1.2)
    response = server_wire.write_reply(reply.status, {**COMMON_FIELDS, **reply.body})
    assert dict(response.headers)[b"retry-after"] == b"2"
    assert b"retry-after" not in dict(
        server_wire.write_reply(
            409, {**COMMON_FIELDS, **problems.problem_response("seats-taken").body}
        ).headers
    )


# ------------------------------------------------------------------------------ a simulated cluster


class SimulatedTriad:
    """Three nodes on a virtual clock, without network delay."""

    def __init__(self, *, features: Mapping[str, int]) -> None:
        self.now = 1000.0
        self.running = set(ServerRole)
        self.responses: dict[int, server_events.Answer] = {}
        self._last_token = 0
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

    def advance(self, seconds: float) -> None:
        """Advance the clock and run each node's due events."""
        until = self.now + seconds
        while (due := min(self.nodes[role].wake_at for role in self.running)) <= until:
            self.now = max(self.now, due)
            for role in self.running:
                if self.nodes[role].wake_at <= self.now:
                    self._dispatch(role, server_events.Tick())
        self.now = until

    def submit(self, role: ServerRole, request: HttpRequest) -> int:
        """Deliver a client request to a node, and return the key of its entry in ``responses``."""
        headers = [(name.lower().encode(), value.encode()) for name, value in request.headers]
        call = server_wire.decode_request(
            method=request.method, path=request.target, headers=headers, body=request.body
        )
        self._last_token += 1
        event = server_events.ClientCall(
            token=self._last_token,
            request=call.request,
            park_s=call.park_s,
            after_term=call.after_term,
        )
        self._dispatch(role, event)
        return event.token

    def _dispatch(self, role: ServerRole, event: server_events.Event) -> None:
        """Pass an event to a node, store its client responses, and deliver its peer messages."""
        for effect in self.nodes[role].handle(event, self.now):
            if isinstance(effect, server_events.Answer):
                self.responses[effect.token] = effect
            elif isinstance(effect, server_events.PeerSend) and effect.to in self.running:
                response = self._call_peer(effect)
                self._dispatch(role, server_events.PeerReply(message=response))

    def _call_peer(self, send: server_events.PeerSend) -> Message:
        """Deliver a peer message and return the reply. Store any client responses it triggers."""
        effects = self.nodes[send.to].handle(
            server_events.PeerCall(token=0, message=send.message), self.now
        )
        peer_replies = [
            effect.message for effect in effects if isinstance(effect, server_events.PeerAnswer)
        ]
        for effect in effects:
            if isinstance(effect, server_events.Answer):
                self.responses[effect.token] = effect
        return peer_replies[0]


class ValidatingClient:
    """Sends requests to a simulated triad, and validates each response against the spec."""

    def __init__(self, triad: SimulatedTriad) -> None:
        self.triad = triad
        self.observed_statuses: set[tuple[str, int]] = set()

    def send(
        self,
        role: ServerRole,
        request: protocol.Request,
        long_poll: protocol.LongPoll | None = None,
        *,
        wait_s: float = 0.0,
    ) -> protocol.Reply:
        """Send a request, advance by ``wait_s``, then validate and decode the response."""
        encoded = protocol.encode(request, long_poll)
        token = self.triad.submit(role, encoded)
        self.triad.advance(wait_s)
        response = self.triad.responses[token]
        # Serialize the node's response as HTTP, and validate that against the spec.
        wire_response = server_wire.write_reply(response.status, response.body)
        content_type = dict(wire_response.headers)[b"content-type"].decode()
        errors = response_schema_errors(
            encoded.method,
            encoded.target,
            wire_response.status,
            content_type,
            json.loads(wire_response.body),
        )
        assert errors == [], "Fix the response, or update openapi.yaml."
        # Record the status, so that the test can check which ones it has covered.
        _, operation = find_operation(encoded.method, encoded.target)
        self.observed_statuses.add((operation["operationId"], wire_response.status))
        return protocol.decode(
            request,
            HttpResponse(
                request_id=1,
                now=1.0,
                sent_at=0.5,
                status=wire_response.status,
                content_type=content_type,
                body=wire_response.body,
            ),
        )


def checkout_request(number: int, **changes: Any) -> protocol.CheckoutRequest:
    """Return a request for one seat. The same ``number`` always gives the same checkout ID."""
    defaults: dict[str, Any] = {
        "feature": "RISK_IND80",
        "version": "0",
        "count": 1,
        "holder": HOLDER,
        "nonce": "5b1e",
    }
    return protocol.CheckoutRequest(id=CHECKOUT_IDS[number], **{**defaults, **changes})


def test_triad_responses_conform_to_spec_for_each_status() -> None:
    """Provoke each kind of response. ``client.send`` validates it against the OpenAPI spec."""
    primary, secondary, tertiary = ServerRole
    triad = SimulatedTriad(features={"RISK_IND80": 2})
    client = ValidatingClient(triad)

    # One node alone has no quorum.
    triad.running = {primary}
    initial_status = client.send(primary, StatusRequest())
    assert isinstance(initial_status, StatusReply)
    assert initial_status.state == "starting"
    assert initial_status.quorum is False
    assert problem_name(client.send(primary, CHECKOUT)) == "no-quorum"

    triad.running = set(ServerRole)
    triad.advance(1.0)
    states = {role: client.send(role, StatusRequest()) for role in ServerRole}
    assert [getattr(state, "state", None) for state in states.values()] == [
        "master",
        "standby",
        "standby",
    ]

    # The master grants, denies, queues, renews and checks in. The pool has two seats.
    assert isinstance(client.send(primary, checkout_request(1)), protocol.GrantReply)
    assert isinstance(
        client.send(primary, checkout_request(1)), protocol.GrantReply
    )  # 200: held already
    assert problem_name(client.send(primary, checkout_request(1, count=2))) == "other-request"
    assert problem_name(client.send(primary, checkout_request(2, count=2))) == "seats-taken"
    assert problem_name(client.send(primary, checkout_request(2, count=3))) == "too-many-asked"
    assert (
        problem_name(client.send(primary, checkout_request(2, feature="NO_SUCH")))
        == "feature-unknown"
    )
    assert isinstance(client.send(primary, checkout_request(2)), protocol.GrantReply)
    assert isinstance(client.send(primary, checkout_request(3, queue=True)), protocol.QueuedReply)
    assert isinstance(client.send(primary, UsageRequest()), UsageReply)
    assert isinstance(
        client.send(primary, protocol.RenewRequest(ids=(CHECKOUT_IDS[1], CHECKOUT_IDS[9]))),
        protocol.RenewReply,
    )
    assert isinstance(
        client.send(primary, protocol.CheckinRequest(ids=(CHECKOUT_IDS[3],))), protocol.CheckinReply
    )
    assert isinstance(
        client.send(primary, protocol.CheckinRequest(ids=(CHECKOUT_IDS[2], CHECKOUT_IDS[8]))),
        protocol.CheckinReply,
    )
    assert problem_name(client.send(primary, checkout_request(2))) == "id-returned"

    # Standbys reject licensing requests.
    for request in (
        CHECKOUT,
        UsageRequest(),
        protocol.RenewRequest(ids=(CHECKOUT_IDS[1],)),
        protocol.CheckinRequest(ids=(CHECKOUT_IDS[1],)),
    ):
        assert (
            problem_name(client.send(tertiary, request, protocol.LongPoll(wait_s=9, after_term=0)))
            == "not-master"
        )
    batch_checkin = protocol.CheckinRequest(ids=(CHECKOUT_IDS[1], CHECKOUT_IDS[2]))
    assert problem_name(client.send(secondary, batch_checkin)) == "not-master"

    # A failover completes a pending long poll.
    triad.running.discard(primary)
    triad.advance(0.3)
    assert (
        problem_name(
            client.send(
                tertiary, checkout_request(4), protocol.LongPoll(wait_s=9, after_term=1), wait_s=2.0
            )
        )
        == "not-master"
    )  # the secondary has been elected
    assert isinstance(
        client.send(secondary, checkout_request(4), protocol.LongPoll(wait_s=9, after_term=9)),
        protocol.GrantReply,
    )  # a master serves for any After-Term

    # The quorum is lost.
    triad.running.discard(secondary)
    assert problem_name(
        client.send(
            tertiary, checkout_request(5), protocol.LongPoll(wait_s=1, after_term=9), wait_s=1.0
        )
    ) in {"electing", "no-quorum"}
    for request in (
        UsageRequest(),
        protocol.RenewRequest(ids=(CHECKOUT_IDS[1],)),
        protocol.CheckinRequest(ids=(CHECKOUT_IDS[1],)),
        batch_checkin,
    ):
        assert problem_name(client.send(tertiary, request)) == "no-quorum"

    assert client.observed_statuses >= {
        *(("takeSeats", status) for status in (200, 201, 202, 404, 409, 410, 421, 422, 503)),
        *(
            (name, status)
            for name in ("renewLeases", "returnSeats", "returnMany", "getUsage")
            for status in (200, 421, 503)
        ),
        ("getStatus", 200),
    }


def problem_name(reply: protocol.Reply) -> str:
    """Assert that a reply is an error, and return its problem type, such as "seats-taken"."""
    assert isinstance(reply, protocol.ErrorReply), reply
    return reply.name

"""A node responds to malformed input with a problem document, and keeps running."""

from __future__ import annotations

import json
import re
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from fakeserver import FakeTriad
from fakeserver.model.peer_messages import Kind
from tests.support.processes.children import SLOW_HEARTBEAT_S

pytestmark = [pytest.mark.long, pytest.mark.real]

WAIT_TIMEOUT_S = 45.0
CHECKOUT_JSON = (
    b'{"feature":"X","version":"0","count":1,"holder":{"user":"ann","host":"pc7"},"nonce":"n"}'
)
PEER_MESSAGE_KINDS = ("heartbeat", "vote", "append", "table", "transfer")


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Share a triad, and check afterwards that it kept its master and printed no errors."""
    with FakeTriad(features={"X": 5}, ttl_s=30.0, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad
        assert triad.wait_for_master(WAIT_TIMEOUT_S) is triad.primary
        assert [node.last_words for node in triad.nodes] == [""] * 3


def send_raw(triad: FakeTriad, content: bytes) -> list[tuple[int, dict[str, Any]]]:
    """Send bytes to the primary; return the status and JSON body of each response.

    Reads until the primary closes the connection.
    """
    # Add the triad's secret, or the node would reject peer messages without parsing them.
    secret = triad.primary._process.settings.credentials.secret.encode("ascii")
    content = content.replace(
        b"\r\nhost: [::1]\r\n", b"\r\nhost: [::1]\r\ntriad-secret: %b\r\n" % secret
    )
    with socket.create_connection(
        (triad.primary.host, triad.primary.port), timeout=WAIT_TIMEOUT_S
    ) as client:
        client.sendall(content)
        # Half-close to make the node close too. Requests that may have to wait for replication send
        # "connection: close" instead.
        if b"connection: close\r\n" not in content:
            client.shutdown(socket.SHUT_WR)
        received = b""
        try:
            while chunk := client.recv(65536):
                received += chunk
        except ConnectionResetError:
            pass
    responses = re.findall(
        rb"HTTP/1\.1 (\d+) [^\r]*\r\n(?:[^\r\n]+\r\n)*\r\n(\{.*?\})(?=HTTP/1\.1 |\Z)",
        received,
        flags=re.DOTALL,
    )
    return [(int(status), json.loads(body)) for status, body in responses]


def encode_post(path: str, content: bytes) -> bytes:
    return b"POST %b HTTP/1.1\r\nhost: [::1]\r\ncontent-length: %d\r\n\r\n%b" % (
        path.encode(),
        len(content),
        content,
    )


@pytest.mark.parametrize(
    "content",
    [
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + b"\x00" * 40 + b"\r\n\r\n",
        b"hello\r\n\r\n",
        b"GET /v1/status HTTP/1.1\r\nhost x\r\n\r\n",
        b"GET /v1/status HTTP/1.1\r\n\r\n",
        b"GET /v1/status HTTP/1.1\r\nhost: [::1]\r\ncontent-length: -1\r\n\r\n",
        b"GET /v1/status HTTP/1.1\r\nhost: [::1]\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n",
        b"POST /v1/returns HTTP/1.1\r\nhost: [::1]\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n",
        (
            b"POST /v1/returns HTTP/1.1\r\nhost: [::1]\r\ntransfer-encoding: chunked\r\n"
            b"content-length: 70000\r\n\r\nzz\r\n"
        ),
    ],
)
def test_malformed_http_gets_bad_request_problem(triad: FakeTriad, content: bytes) -> None:
    ((status, problem),) = send_raw(triad, content)
    assert status == 400
    assert problem["type"] == "urn:palclient:problem:bad-request"
    assert problem["role"] == "primary"
    assert triad.primary.last_words == ""  # No error output.


def test_bytes_after_final_request_on_connection_are_ignored() -> None:
    """A stray empty line must not abort a pending request on a non-persistent connection.

    Some HTTP/1.0 clients send one after the body (RFC 9112, 2.2 and 9.6).
    """
    request_template = (
        b"PUT /v1/checkouts/00000000-0000-4000-8000-%012d %bprefer: wait=10\r\ncontent-length:"
        b" %d\r\n\r\n%b"
    )
    closing_variants = [b"HTTP/1.0\r\n", b"HTTP/1.1\r\nhost: [::1]\r\nconnection: close\r\n"]
    with FakeTriad(features={"X": 5}, start=("primary",)) as triad, ExitStack() as stack:
        node = triad.primary
        clients = [
            stack.enter_context(
                socket.create_connection((node.host, node.port), timeout=WAIT_TIMEOUT_S)
            )
            for _ in closing_variants
        ]
        for number, (client, variant) in enumerate(zip(clients, closing_variants, strict=True)):
            client.sendall(request_template % (number, variant, len(CHECKOUT_JSON), CHECKOUT_JSON))
        # After this round trip, the node has read both requests. They wait for a quorum.
        assert node.status() is not None
        for client in clients:
            client.sendall(b"\r\n")

        assert node.status() is not None
        # A second node gives the primary a quorum, so both checkouts are granted.
        triad.secondary.restart()
        for client in clients:
            assert client.recv(65536).startswith(b"HTTP/1.1 201 ")
        assert node.last_words == ""  # No error output.


@pytest.mark.parametrize("kind", PEER_MESSAGE_KINDS)
@pytest.mark.parametrize(
    "invalid_fields",
    [
        {},
        {"reply": True},
        {"term": 10**400},
        {"sent_at": 10**400},
        {"term": -1},
        {
            "records": [["X", 0, 10**30, 1, 1]],
            "newer": [["X", 0, 10**30, 1, 1]],
        },
        {
            "records": [["X", 0, 0, 0, 1, "a", "0", 1, {}, 10**400, 1.0, ""]],
            "newer": [["X", 0, 0, 0, 1, "a", "0", 1, {}, 10**400, 1.0, ""]],
        },
        {"lineage": [[1, 2, 3]]},
    ],
)
def test_peer_message_with_invalid_field_is_rejected_without_crash(
    triad: FakeTriad, kind: Kind, invalid_fields: dict[str, object]
) -> None:
    """``invalid_fields`` corrupts a valid node-to-node message, such as with a 400-digit number.

    The node must respond with 400 if this kind of message uses such a field, and otherwise with
    200.
    """
    # This has the fields of all message kinds. Each kind ignores those that it does not use.
    valid_message = {
        "reply": False,
        "sender": "tertiary",
        "cluster": "c",
        "term": 0,
        "sent_at": 0,
        "leading": False,
        "master": None,
        "master_term": 0,
        "hears": [],
    }
    valid_message |= {
        "asked_term": 0,
        "has_history": False,
        "base_op": 0,
        "op": 0,
        "records": [],
        "accepted": True,
        "granted": False,
    }
    valid_message |= {"early": False, "retry_s": 0, "since": [0, 0], "has": [0, 0], "lineage": []}
    valid_message |= {"number": 0, "start": 0, "newer": [], "configuration": ""}

    ((status, response_body),) = send_raw(
        triad, encode_post(f"/v1/peer/{kind}", json.dumps(valid_message | invalid_fields).encode())
    )
    is_harmless = not invalid_fields or not set(invalid_fields) & FIELDS_READ_BY_KIND[kind]

    assert status == (200 if is_harmless else 400), response_body
    assert triad.primary.is_running


FIELDS_READ_BY_KIND = {
    "heartbeat": {"reply", "term", "sent_at"},
    "vote": {"reply", "term"},
    "append": {"reply", "term", "sent_at", "records", "lineage"},
    "table": {"reply", "term", "newer"},
    "transfer": {"reply", "term", "lineage"},
}

json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=20),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
)
PATHS = [
    "/v1/status",
    "/v1/renewals",
    "/v1/returns",
    "/v1/checkouts/0f4e8a5e-0c53-4b2d-9a9e-3d5f7c1f2b60",
    *(f"/v1/peer/{kind}" for kind in PEER_MESSAGE_KINDS),
]


@settings(
    max_examples=25,
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(
    method=st.sampled_from(["GET", "PUT", "POST", "DELETE", "BREW"]),
    path=st.sampled_from(PATHS),
    body=json_values | st.binary(max_size=200),
)
def test_arbitrary_request_gets_well_formed_response_and_never_500(
    triad: FakeTriad, method: str, path: str, body: object
) -> None:
    content = body if isinstance(body, bytes) else json.dumps(body).encode()
    request = (
        encode_post(path, content)
        .replace(b"POST", method.encode(), 1)
        .replace(b"\r\n", b"\r\nconnection: close\r\n", 1)
    )
    ((status, response_body),) = send_raw(triad, request)
    assert status in {200, 400, 404, 405}
    assert response_body["role"] == "primary"
    assert status == 200 or response_body["type"].startswith("urn:palclient:problem:")


@pytest.mark.skipif(sys.platform != "linux", reason="the size of a process is read from /proc")
def test_many_invalid_requests_do_not_grow_memory(triad: FakeTriad) -> None:

    def read_rss_kb() -> int:
        text = Path(f"/proc/{triad.primary.pid}/status").read_text(encoding="ascii")
        return int(text.partition("VmRSS:")[2].split()[0])

    invalid_requests = (
        encode_post("/v1/returns", b"[" * 500)
        + encode_post("/v1/peer/append", b'{"reply":true}')
        + b"GET /v1/%s HTTP/1.1\r\nhost: [::1]\r\n\r\n" % (b"z" * 500)
    )
    flood = invalid_requests * 30 + b"rubbish\r\n\r\n"

    # Warm up with about 1,000 requests, at 91 per batch.
    for _ in range(11):
        send_raw(triad, flood)
    baseline_kb = read_rss_kb()
    for _ in range(11):
        assert len(send_raw(triad, flood)) == 91
    assert read_rss_kb() - baseline_kb < 1024

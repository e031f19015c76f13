"""Compare the parser for HTTP replies with h11, for any bytes in pieces of any size."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import pairwise, product

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from palclient.core.flow import Outcome
from palclient.transport.h11_response import H11Response
from palclient.transport.response import (
    PlainResponse,
    Response,
    begin_plain_response,
    begin_response,
)
from palclient.transport.stdlib_response import LIMIT_BYTES, StdlibResponse
from palclient.transport.system import TransportError

TOKENS = st.sampled_from(
    b"Content-Length|content-length|Content-Type|Server|Transfer-Encoding|Connection|Upgrade|X"
    b" y||Date| Fold".split(b"|")
)
VALUES = st.sampled_from(
    " 3|3| 3 |\t3| 03| +3| 3, 3| -1| 0| 10| 4194305| 9999999999| chunked| close| keep-alive| h2c|"
    " application/json| a\0b| \xe9| a\rb| a\vb||; charset=utf-8 ".encode("latin-1").split(b"|")
)
FIELDS = st.lists(st.tuples(TOKENS, VALUES).map(b":".join), max_size=4)
STARTS = st.sampled_from(
    "HTTP/1.1 200 OK|HTTP/1.1 201|HTTP/1.1 404 Not Found|HTTP/1.1 204 No Content|HTTP/1.1 304 Not"
    " Modified|HTTP/1.0 200 OK|HTTP/1.1 100 Continue|HTTP/1.1 101 x|HTTP/1.1 600 x|HTTP/1.1  200"
    " OK|HTTP/1.1 200 O\xe9|HTTP/1.1 200 O\0K|http/1.1 200 OK".encode("latin-1").split(b"|")
)
ENDS = st.sampled_from([b"\r\n", b"\n"])
BODIES = st.sampled_from(
    [
        b"",
        b"abc",
        b"ab",
        b"abcd",
        b"0123456789",
        b"3\r\nabc\r\n0\r\n\r\n",
        b"abcHTTP/1.1 200 OK\r\n",
    ]
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """Result of parsing some bytes: complete or not, the reply, or the kind of error."""

    is_whole: bool = False
    status: int = 0
    content_type: str = ""
    body: bytes = b""
    leaves_open: bool = False
    failure: Outcome | None = None


def read(begin: Callable[[str, bytes], Response], pieces: list[bytes]) -> Reading:
    """Feed the pieces until the reply is complete or invalid."""
    try:
        reader = begin("PUT", pieces[0])
        for piece in pieces:
            if reader.feed(piece):
                return Reading(
                    is_whole=True,
                    status=reader.status,
                    content_type=reader.content_type,
                    body=reader.body,
                    leaves_open=reader.leaves_open,
                )
    except TransportError as failure:
        return Reading(failure=failure.outcome)
    return Reading()


ANY = st.builds(
    lambda start, fields, end, body: end.join([start, *fields, b"", b""]) + body,
    STARTS,
    FIELDS,
    ENDS,
    BODIES,
)
USUAL = st.builds(
    lambda fields, value, body: (
        b"\r\n".join([b"HTTP/1.1 200 OK", b"Content-Length:" + value, *fields, b"", b""]) + body
    ),
    st.lists(st.tuples(TOKENS, VALUES).map(b":".join), max_size=2),
    VALUES,
    BODIES,
)


@given(data=ANY | USUAL, cuts=st.lists(st.integers(1, 120), max_size=3), ends=st.booleans())
@example(data=b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc", cuts=[], ends=False)
@example(data=b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab", cuts=[38, 39], ends=True)
@example(data=b"HTTP/1.1 204 No Content\r\nContent-Length: 3\r\n\r\nabc", cuts=[], ends=False)
@example(
    data=b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\nServer: a\0b\r\n\r\nabc", cuts=[], ends=False
)
@settings(max_examples=600, deadline=None)
def test_both_parsers_return_the_same_reply(
    data: bytes,
    cuts: list[int],
    ends: bool,  # noqa: FBT001 - drawn by hypothesis
) -> None:
    """Decision 6: the fast parser accepts a subset of h11's input, with equal results."""
    places = [0, *sorted(cut for cut in set(cuts) if cut < len(data)), len(data)]
    pieces = [data[a:b] for a, b in pairwise(places)] + [b""] * ends
    with_h11 = read(lambda method, _: H11Response(method), pieces)
    assert read(begin_response, pieces) == with_h11
    # This parser is more lenient; it must raise nothing but TransportError.
    read(lambda *_: StdlibResponse(), pieces)


@pytest.mark.parametrize(
    "data",
    [
        b"HTTP/1.0 200 OK\r\nContent-Type: a/b\r\n\r\nabc",
        b"HTTP/1.1 503 x\r\nConnection: close\r\nContent-Length: 3\r\n\r\nabc",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\n\r\n",
        b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
        b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
    ],
)
def test_the_one_file_tool_reads_valid_responses_like_h11(data: bytes) -> None:
    """R9: byte by byte, and when the connection stalls or ends after any byte."""
    for length, end in product(range(1, len(data) + 1), ([], [b""])):
        pieces = [bytes([byte]) for byte in data[:length]] + end
        with_h11 = read(lambda method, _: H11Response(method), pieces)
        assert read(lambda *_: StdlibResponse(), pieces) == replace(with_h11, leaves_open=False)


def test_the_one_file_tool_rejects_other_protocols_and_endless_responses() -> None:
    """R9, style 5."""
    for data, outcome in [
        (b"SSH-2.0-x\r\n", Outcome.NOT_HTTP),
        (b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n" % 10**30, Outcome.NOT_OURS),
        (b"HTTP/1.0 200 OK\r\n\r\n" + bytes(LIMIT_BYTES), Outcome.NOT_OURS),
    ]:
        assert read(lambda *_: StdlibResponse(), [data]).failure is outcome


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"\x15\x03\x03\x00\x02\x02F", id="TLS alert"),
        pytest.param(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", id="chunk"),
        pytest.param(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n-1\r\n", id="negative"),
        pytest.param(b"HTTP/1.1 200 OK\r\nA: " + b"a" * 70_000, id="long line"),
    ],
)
def test_the_one_file_tool_does_not_wait_for_the_rest_of_an_invalid_response(data: bytes) -> None:
    """R9: a timeout would suggest a slow license server instead of another program."""
    assert read(lambda method, _: H11Response(method), [data]).failure is Outcome.NOT_HTTP
    assert read(lambda *_: StdlibResponse(), [data]).failure is Outcome.NOT_HTTP


@pytest.mark.parametrize("parameters", [b"boundary*=a; boundary*0=b", b"boundary*=a\0b''%ff"])
def test_the_one_file_tool_survives_errors_of_the_header_parser(parameters: bytes) -> None:
    """R9: ``email`` raises TypeError and ValueError for these, depending on the Python version."""
    data = b"HTTP/1.0 200 OK\r\nContent-Type: multipart/x; %b\r\n\r\n" % parameters
    assert read(lambda *_: StdlibResponse(), [data, b""]).failure in {None, Outcome.NOT_HTTP}


def test_replies_of_the_fake_server_need_no_h11() -> None:
    """Loading h11 would make a call on an open connection half as expensive again."""
    uvicorn = (
        b"HTTP/1.1 201 Created\r\ndate: Tue, 24 Nov 2026 03:00:00 GMT\r\nserver:"
        b" uvicorn\r\ncontent-length: 2\r\ncontent-type: application/json\r\n\r\n"
    )
    assert isinstance(begin_plain_response(uvicorn), PlainResponse)
    assert isinstance(begin_plain_response(uvicorn + b"{}"), PlainResponse)
    assert begin_plain_response(uvicorn.replace(b"server: uvicorn", b"connection: close")) is None

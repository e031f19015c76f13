"""Fuzz HttpConnection with malformed, pipelined and fragmented requests."""

from __future__ import annotations

import asyncio
import logging.handlers
import random
import re
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from fakeserver.http.server import HttpConnection, HttpServer
from fakeserver.model import peer_messages
from fakeserver.model.events import Answer
from palserver.model.requests import ClientCall
from palserver.wire import codec

NO_SPLIT_SEED = 1
"""A seed for which no chunks are joined or split."""

ITERATIONS_PER_REQUEST = 30
"""Event loop iterations to allow for a response; ten are enough."""

MAX_PIPELINED_REQUESTS = 4

CHECKOUT_ID = b"00000000-0000-4000-8000-000000000000"


class RecordingTransport(asyncio.Transport):
    """A transport that records what is written."""

    def __init__(self) -> None:
        super().__init__()
        self.written = b""
        self.is_closed = False
        self.is_paused = False
        self.protocol: Any = None

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Record the data, unless the transport is closed."""
        if not self.is_closed:
            self.written += data

    def close(self) -> None:
        """Close. As with a real transport, ``connection_lost`` is called later."""
        if not self.is_closed:
            self.is_closed = True
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, None)

    def is_closing(self) -> bool:
        """Whether the transport is closing."""
        return self.is_closed

    def pause_reading(self) -> None:
        """Signal the test to stop feeding data."""
        self.is_paused = True

    def resume_reading(self) -> None:
        """Signal the test to continue feeding data."""
        self.is_paused = False


class EchoEndpoint:
    """Records each request, and echoes it after ``response_delay`` event loop iterations."""

    def __init__(self, response_delay: int) -> None:
        self.requests: list[str] = []
        self._response_delay = response_delay

    def node_info(self) -> dict[str, object]:
        """Return a fixed node identity for error responses."""
        return {"node": "1@x", "role": "primary", "cluster": "c", "term": 1}

    def submit(
        self, call: ClientCall, respond: Callable[[Answer | codec.Refused], object]
    ) -> Callable[[], None]:
        """Respond after the configured number of loop iterations. Return a cancel function."""
        response = self._record_and_echo(call)
        loop = asyncio.get_running_loop()
        canceled = asyncio.Event()

        def respond_after(iterations: int) -> None:
            if iterations and not canceled.is_set():
                loop.call_soon(respond_after, iterations - 1)
            elif not canceled.is_set():
                respond(response)

        respond_after(self._response_delay)
        return canceled.set

    def handle_peer_request(self, message: peer_messages.Message) -> peer_messages.Message:
        """Record and reject a message from another node."""
        self.requests.append(repr(message))
        raise codec.Refused("Nobody hears.")

    def _record_and_echo(self, call: ClientCall) -> Answer:
        self.requests.append(repr(call))
        return Answer(token=0, status=200, body={"asked": repr(call)})


async def run_loop_iterations(count: int) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def feed_connection(
    chunks: list[bytes], *, response_delay: int, chunk_delay: int
) -> tuple[bytes, bool, list[str]]:
    """Feed chunks to an HttpConnection. Delays are counted in event loop iterations.

    Return its output without Date headers, whether it closed, and the requests that it dispatched.
    """
    endpoint = EchoEndpoint(response_delay)
    transport = RecordingTransport()
    transport.protocol = protocol = HttpConnection(HttpServer(endpoint))
    protocol.connection_made(transport)

    for chunk in chunks:
        await run_loop_iterations(chunk_delay)
        if transport.is_paused:
            # Reading resumes once the queued requests have been handled.
            await run_loop_iterations(ITERATIONS_PER_REQUEST * len(chunks))
        if not transport.is_closed:
            assert not transport.is_paused, "the connection never resumed reading"
            protocol.data_received(chunk)
    await run_loop_iterations(ITERATIONS_PER_REQUEST * (len(chunks) + MAX_PIPELINED_REQUESTS))

    was_closed = transport.is_closed
    if not was_closed:
        protocol.connection_lost(None)
        # Let tasks finish, because canceling them at loop shutdown would be logged.
        await run_loop_iterations(ITERATIONS_PER_REQUEST)
    return re.sub(rb"date: [^\r]*\r\n", b"", transport.written), was_closed, endpoint.requests


def split_randomly(data: bytes, rng: random.Random) -> list[bytes]:
    """Split ``data`` into up to four non-empty chunks."""
    split_points = {rng.randrange(1, len(data)) for _ in range(rng.randrange(4))}
    ends = sorted({*split_points, len(data)})
    return [data[start:end] for start, end in zip([0, *ends], ends, strict=False)]


UNUSUAL_HEADERS = [
    *[
        b"HOST: x",
        b"Host:",
        b"Content-Length: 0",
        b"Content-Length: 1",
        b"CONTENT-LENGTH:\t02 ",
        b"Content-Length: 2, 2",
        b"Content-Length: +2",
    ],
    *[
        b"Transfer-Encoding: chunked",
        b"Transfer-Encoding: gzip",
        b"Expect: 100-continue",
        b"Connection: close",
        b"Connection: Keep-Alive",
    ],
    *[
        b"Connection: upgrade",
        b"Upgrade: websocket",
        b"TE: trailers",
        b"Prefer: wait=3",
        b"PREFER: WAIT=3, wait=4",
        b"After-Term: 05",
        b"After-Term: -1",
    ],
    *[
        b"X:",
        b": y",
        b"X : y",
        b" X: y",
        b"X: a\r\n b",
        b"X: a\x00b",
        b"X: a\x7fb",
        b"X: \xe9",
        b"X: a\nb",
        b"X: a\rb",
        b"X",
    ],
]
BODIES = [b"", b"{}", b'{"ids":[]}', b"0\r\n\r\n", b"2\r\n{}\r\n0\r\n\r\n", b"x" * 70_000, b"\r\n"]
PATHS = [
    b"/v1/status",
    b"/v1/usage",
    b"/v1/returns",
    b"/v1/checkouts/" + CHECKOUT_ID,
    b"/v1/peer/vote",
    b"*",
    b"/v1/%73tatus",
    b"/v1/status?x",
    b"http://h/v1/status",
]


VALID_REQUESTS = st.sampled_from(
    [
        b"GET /v1/status HTTP/1.1\r\nHost: [::1]\r\n\r\n",
        b'POST /v1/returns HTTP/1.1\r\nHost: [::1]\r\nContent-Length: 10\r\n\r\n{"ids":[]}',
        b"DELETE /v1/checkouts/%b HTTP/1.1\r\nhost: [::1]\r\nconnection: keep-alive\r\n\r\n"
        % CHECKOUT_ID,
        b"PUT /v1/usage HTTP/1.1\r\nHost: [::1]\r\nContent-Length: 0\r\n\r\n",
    ]
)


@st.composite
def requests_with_unusual_headers(draw: st.DrawFn) -> bytes:
    """Draw a valid request, and add one or two unusual or malformed headers."""
    head, _, body = draw(VALID_REQUESTS).partition(b"\r\n\r\n")
    return b"\r\n".join(
        [head, *draw(st.lists(st.sampled_from(UNUSUAL_HEADERS), min_size=1, max_size=2)), b"", body]
    )


@st.composite
def arbitrary_requests(draw: st.DrawFn) -> bytes:
    """Draw a raw HTTP request, any part of which may be malformed."""
    method = draw(st.sampled_from([b"GET", b"PUT", b"POST", b"DELETE", b"HEAD", b"get"]))
    version = draw(st.sampled_from([b"HTTP/1.1", b"HTTP/1.1", b"HTTP/1.0", b"HTTP/0.9", b""]))
    body = draw(st.sampled_from(BODIES))
    newline = draw(st.sampled_from([b"\r\n", b"\r\n", b"\n"]))
    length_header = [b"Content-Length: %d" % len(body)] if body and draw(st.booleans()) else []
    headers = [
        b"Host: [::1]",
        *length_header,
        *draw(st.lists(st.sampled_from(UNUSUAL_HEADERS), max_size=2)),
    ]
    return (
        newline.join(
            [method + b" " + draw(st.sampled_from(PATHS)) + b" " + version, *headers, b"", b""]
        )
        + body
    )


@pytest.mark.long(each_python=True)
@settings(deadline=None, max_examples=150)
@example(
    [b"GET /v1/usage HTTP/1.1\r\nHost: [::1]\r\nConnection: close\r\n\r\n", b"\r\n"],
    0,
    20,
    NO_SPLIT_SEED,
)
@example([b"GET /v1/usage HTTP/1.0\r\n\r\n", b"\r\n"], 12, 3, NO_SPLIT_SEED)
@example([b"GET /v1/status HTTP/1.1\r\nHost: [::1]\r\n\r\n"] * 3, 12, 0, 84)
@example([b"GET /v1/status HTTP/1.1\r\nHost: [::1]\r\n\r\n"] * 4, 12, 0, 95)
@example(
    [
        (
            b"PUT / HTTP/1.1\r\nHost: [::1]\r\nTransfer-Encoding: chunked\r\nContent-Length:"
            b" 70000\r\n\r\nzz\r\n"
        )
    ],
    0,
    0,
    NO_SPLIT_SEED,
)
@given(
    st.lists(
        VALID_REQUESTS | requests_with_unusual_headers() | arbitrary_requests(),
        min_size=1,
        max_size=4,
    ),
    st.sampled_from([0, 1, 12]),
    st.sampled_from([0, 1, 20]),
    st.integers(0, 2**32),
)
def test_arbitrary_input_causes_no_stall_or_logged_error(
    raw_requests: list[bytes], response_delay: int, chunk_delay: int, seed: int
) -> None:
    """Requests may be malformed, pipelined or split at any byte."""
    rng = random.Random(seed)
    chunks = raw_requests if rng.random() < 0.7 else split_randomly(b"".join(raw_requests), rng)
    root_logger = logging.getLogger()
    log_handler = logging.handlers.BufferingHandler(1000)
    root_logger.addHandler(log_handler)
    try:
        written, _, dispatched_requests = asyncio.run(
            feed_connection(chunks, response_delay=response_delay, chunk_delay=chunk_delay)
        )
    finally:
        root_logger.removeHandler(log_handler)

    # Every dispatched request got a final response.
    assert len(re.findall(rb"HTTP/1\.1 [2-5]\d\d ", written)) >= len(dispatched_requests)
    assert not log_handler.buffer


@settings(deadline=None, max_examples=50)
@given(
    st.lists(VALID_REQUESTS, min_size=1, max_size=4),
    st.sampled_from([0, 1, 12]),
    st.integers(0, 2**32),
)
def test_pipelining_and_fragmentation_do_not_change_responses(
    raw_requests: list[bytes], response_delay: int, seed: int
) -> None:
    # For reference, send whole requests one at a time, 20 loop iterations apart.
    sequential_result = asyncio.run(
        feed_connection(raw_requests, response_delay=response_delay, chunk_delay=20)
    )
    chunks = split_randomly(b"".join(raw_requests), random.Random(seed))
    assert (
        asyncio.run(feed_connection(chunks, response_delay=response_delay, chunk_delay=0))
        == sequential_result
    )
    written, _, _ = sequential_result
    assert written.count(b"HTTP/1.1 ") == len(raw_requests)

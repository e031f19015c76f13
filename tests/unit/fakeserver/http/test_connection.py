"""A connection survives any bytes, and answers valid requests however they arrive."""

from __future__ import annotations

import asyncio
import logging.handlers
import random
import re
from collections.abc import Callable
from typing import Any

from hypothesis import example, given, settings
from hypothesis import strategies as st

from fakeserver.http.server import HttpConnection, HttpServer
from fakeserver.model import peer_messages
from fakeserver.model.events import Answer
from palserver.model.requests import ClientCall
from palserver.wire import codec

AS_THEY_ARE = 1
"""A seed for which no chunks are joined or split."""

TURNS = 30
ASKED_AT_ONCE = 4  # requests in one chunk
"""Turns of the event loop; ten are enough for one reply."""

ID = b"00000000-0000-4000-8000-000000000000"


class Wire(asyncio.Transport):
    """A transport that records what is written."""

    def __init__(self) -> None:
        super().__init__()
        self.written = b""
        self.is_closed = self.is_paused = False
        self.protocol: Any = None

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send."""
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
        """Stop reading."""
        self.is_paused = True

    def resume_reading(self) -> None:
        """Read on."""
        self.is_paused = False


class Echo:
    """Answers each request after some turns of the event loop, and records it."""

    def __init__(self, late: int) -> None:
        self.requests: list[str] = []
        self._late = late

    def node_info(self) -> dict[str, object]:
        """See ``Endpoint.node_info``."""
        return {"node": "1@x", "role": "primary", "cluster": "c", "term": 1}

    def submit(
        self, call: ClientCall, respond: Callable[[Answer | codec.Refused], object]
    ) -> Callable[[], None]:
        """See ``Endpoint.begin``."""
        answer, loop, gone = self._answer(call), asyncio.get_running_loop(), asyncio.Event()

        def wait(turns: int) -> None:
            if turns and not gone.is_set():
                loop.call_soon(wait, turns - 1)
            elif not gone.is_set():
                respond(answer)

        wait(self._late)
        return gone.set

    def handle_peer_request(self, message: peer_messages.Message) -> peer_messages.Message:
        """Refuse, as if the message was lost."""
        self.requests.append(repr(message))
        raise codec.Refused("Nobody hears.")

    def _answer(self, call: ClientCall) -> Answer:
        self.requests.append(repr(call))
        return Answer(token=0, status=200, body={"asked": repr(call)})


async def talk(chunks: list[bytes], *, late: int, waits: int) -> tuple[bytes, bool, list[str]]:
    """Send chunks on one connection. Return the replies, whether it was closed, and the requests.

    Dates are removed from the replies.
    """
    echo, transport = Echo(late), Wire()
    transport.protocol = protocol = HttpConnection(HttpServer(echo))
    protocol.connection_made(transport)
    for chunk in chunks:
        for _ in range(waits):
            await asyncio.sleep(0)
        # Each request that is queued may take this long.
        for _ in range(TURNS * len(chunks) * transport.is_paused):
            await asyncio.sleep(0)
        if not transport.is_closed:
            assert not transport.is_paused, "nobody reads any more"
            protocol.data_received(chunk)
    for _ in range(TURNS * (len(chunks) + ASKED_AT_ONCE)):
        await asyncio.sleep(0)
    was_closed = transport.is_closed
    if not was_closed:
        protocol.connection_lost(None)
        for _ in range(
            TURNS
        ):  # the end of the loop would cancel tasks that still run, which is logged
            await asyncio.sleep(0)
    return re.sub(rb"date: [^\r]*\r\n", b"", transport.written), was_closed, echo.requests


def split(data: bytes, generator: random.Random) -> list[bytes]:
    """Split ``data`` into up to four pieces."""
    ends = sorted(
        {*(generator.randrange(1, len(data)) for _ in range(generator.randrange(4))), len(data)}
    )
    return [data[start:end] for start, end in zip([0, *ends], ends, strict=False)]


LINES = [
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
    b"/v1/checkouts/" + ID,
    b"/v1/peer/vote",
    b"*",
    b"/v1/%73tatus",
    b"/v1/status?x",
    b"http://h/v1/status",
]


PLAIN = st.sampled_from(
    [
        b"GET /v1/status HTTP/1.1\r\nHost: [::1]\r\n\r\n",
        b'POST /v1/returns HTTP/1.1\r\nHost: [::1]\r\nContent-Length: 10\r\n\r\n{"ids":[]}',
        b"DELETE /v1/checkouts/%b HTTP/1.1\r\nhost: [::1]\r\nconnection: keep-alive\r\n\r\n" % ID,
        b"PUT /v1/usage HTTP/1.1\r\nHost: [::1]\r\nContent-Length: 0\r\n\r\n",
    ]
)


@st.composite
def nearly_plain(draw: st.DrawFn) -> bytes:
    """Return a plain request with one or two unusual lines."""
    head, _, body = draw(PLAIN).partition(b"\r\n\r\n")
    return b"\r\n".join(
        [head, *draw(st.lists(st.sampled_from(LINES), min_size=1, max_size=2)), b"", body]
    )


@st.composite
def odd(draw: st.DrawFn) -> bytes:
    """Return a valid or invalid request."""
    method = draw(st.sampled_from([b"GET", b"PUT", b"POST", b"DELETE", b"HEAD", b"get"]))
    version = draw(st.sampled_from([b"HTTP/1.1", b"HTTP/1.1", b"HTTP/1.0", b"HTTP/0.9", b""]))
    body = draw(st.sampled_from(BODIES))
    end = draw(st.sampled_from([b"\r\n", b"\r\n", b"\n"]))
    length = [b"Content-Length: %d" % len(body)] if body and draw(st.booleans()) else []
    lines = [b"Host: [::1]", *length, *draw(st.lists(st.sampled_from(LINES), max_size=2))]
    return (
        end.join([method + b" " + draw(st.sampled_from(PATHS)) + b" " + version, *lines, b"", b""])
        + body
    )


@settings(deadline=None, max_examples=150)
@example(
    [b"GET /v1/usage HTTP/1.1\r\nHost: [::1]\r\nConnection: close\r\n\r\n", b"\r\n"],
    0,
    20,
    AS_THEY_ARE,
)
@example([b"GET /v1/usage HTTP/1.0\r\n\r\n", b"\r\n"], 12, 3, AS_THEY_ARE)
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
    AS_THEY_ARE,
)
@given(
    st.lists(PLAIN | nearly_plain() | odd(), min_size=1, max_size=4),
    st.sampled_from([0, 1, 12]),
    st.sampled_from([0, 1, 20]),
    st.integers(0, 2**32),
)
def test_no_bytes_stall_a_connection_or_raise(
    asked: list[bytes], late: int, waits: int, seed: int
) -> None:
    """Requests of all kinds, in sequence or pipelined, split anywhere. Nothing is logged."""
    generator = random.Random(seed)
    chunks = asked if generator.random() < 0.7 else split(b"".join(asked), generator)
    log = logging.getLogger()
    keep = logging.handlers.BufferingHandler(1000)
    log.addHandler(keep)
    try:
        written, _, requests = asyncio.run(talk(chunks, late=late, waits=waits))
    finally:
        log.removeHandler(keep)
    assert len(re.findall(rb"HTTP/1\.1 [2-5]\d\d ", written)) >= len(requests)
    assert not keep.buffer


@settings(deadline=None, max_examples=50)
@given(st.lists(PLAIN, min_size=1, max_size=4), st.sampled_from([0, 1, 12]), st.integers(0, 2**32))
def test_valid_requests_get_the_same_answers_however_they_are_split(
    asked: list[bytes], late: int, seed: int
) -> None:
    """One by one, or pipelined and cut anywhere."""
    in_turn = asyncio.run(talk(asked, late=late, waits=20))
    chunks = split(b"".join(asked), random.Random(seed))
    assert asyncio.run(talk(chunks, late=late, waits=0)) == in_turn
    assert in_turn[0].count(b"HTTP/1.1 ") == len(asked)

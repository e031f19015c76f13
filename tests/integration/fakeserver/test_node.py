"""Test the server around a node over real sockets, with a scripted node inside."""

from __future__ import annotations

import asyncio
import gc
import json
import signal
import socket
import struct
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from fakeserver.http import server
from fakeserver.http.guard import MAX_PEER_MESSAGE_BYTES
from fakeserver.http.messages import HttpRequest
from fakeserver.http.peer_client import PeerClient
from fakeserver.http.ports import bind_socket
from fakeserver.http.server import HttpConnection, HttpServer
from fakeserver.model.events import (
    Answer,
    AppendRecords,
    ClientCalls,
    ClientGone,
    ClockSet,
    CompactLog,
    Effect,
    Event,
    Expired,
    Halt,
    JournalLine,
    OpenLog,
    PeerAnswer,
    PeerCall,
    PeerReply,
    PeerSend,
    Stop,
    Tick,
)
from fakeserver.model.peer_messages import AppendRequest, Heartbeat, HeartbeatResponse, Message
from fakeserver.runtime.clock import now_s
from fakeserver.runtime.driver import NodeExitStatus, StateMachineDriver
from fakeserver.runtime.journal import NodeLogWriter, read_log_lines
from fakeserver.runtime.serve import serve
from fakeserver.runtime.storage import NodeStorage
from fakeserver.runtime.table_file import COMPACTION_BATCH_SIZE
from palserver.model.requests import ClientCall, Renew, Status, Usage
from palserver.model.roles import Role
from palserver.model.seats import RecordVersion, SeatRecord
from palserver.wire import codec
from tests.support.stubs.faulty_servers import LINGER_FORMAT
from tests.support.systems import needs_posix

LIMIT_S = 45.0
ID = "5f0c3a52-5b1e-4f8e-9a35-1f2f7f6e0001"
IDENTITY = {"node": "1@127.0.0.1", "role": "primary", "cluster": "c", "term": 1}
RECORD = SeatRecord(feature="X", index=0, version=RecordVersion(1, 1), seq=1, grant=None)
HEARTBEAT = Heartbeat(
    sender=Role.SECONDARY,
    cluster="c",
    term=1,
    sent_at=1.0,
    leading=False,
    master=None,
    master_term=0,
    hears=(),
)
BEAT_REPLY = HeartbeatResponse(
    sender=Role.PRIMARY, cluster="c", term=1, sent_at=1.0, accepted=False, op=0
)

Script = Callable[[Event], Iterable[Effect] | None]


class ScriptedNode:
    """Replace the node: run the test's script, answer status and record every event.

    It halts when it is stopped.
    """

    def __init__(self, script: Script) -> None:
        self._script = script
        self.wake_at = now_s() + 3600
        self.events: list[Event] = []

    def handle(self, event: Event, now: float) -> tuple[Effect, ...]:
        """Return the effects of the test's script."""
        assert now <= now_s()
        self.events.append(event)
        effects = self._script(event)
        if effects is not None:
            return tuple(effects)
        if isinstance(event, ClientCall) and isinstance(event.request, Status):
            return (Answer(token=event.token, status=200, body=IDENTITY),)
        if isinstance(event, PeerCall):
            return (PeerAnswer(token=event.token, message=BEAT_REPLY),)
        return (Halt(),) if isinstance(event, Stop) else ()

    async def wait_event(self, kind: type[Event]) -> Event:
        """Wait for the first event of this kind."""
        async with asyncio.timeout(LIMIT_S):
            while True:
                for event in self.events:
                    if isinstance(event, kind):
                        return event
                # The server runs on this loop; let it proceed.
                await asyncio.sleep(0)


class Client:
    """Minimal HTTP client with one connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self.writer = writer

    async def ask(
        self, method: str, path: str, *, headers: str = "", body: bytes = b""
    ) -> tuple[int, dict[str, str], dict[str, object]]:
        """Send a request and return status, headers and body of the reply."""
        self.send(method, path, headers=headers, body=body)
        return await self.reply()

    def send(
        self, method: str, path: str, *, headers: str = "", body: bytes = b"", times: int = 1
    ) -> None:
        """Send a request, or the same one several times."""
        length = "" if "chunked" in headers else f"content-length: {len(body)}\r\n"
        head = f"{method} {path} HTTP/1.1\r\nhost: [::1]\r\n{length}{headers}\r\n"
        # In one write: asyncio of Python 3.12 looks at all earlier ones again at each.
        self.writer.write((head.encode() + body) * times)

    async def reply(self) -> tuple[int, dict[str, str], dict[str, object]]:
        """Return status, headers and body of the next reply."""
        status, headers = await self.head()
        async with asyncio.timeout(LIMIT_S):
            body = await self._reader.readexactly(int(headers["content-length"]))
        return status, headers, json.loads(body)

    async def end(self) -> None:
        """Wait until the node closes the connection."""
        async with asyncio.timeout(LIMIT_S):
            assert await self._reader.read() == b""

    async def head(self) -> tuple[int, dict[str, str]]:
        """Return status and headers of the next reply."""
        async with asyncio.timeout(LIMIT_S):
            first, *lines = (
                (await self._reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            )
        return int(first.split()[1]), dict(line.split(": ", 1) for line in lines)


@asynccontextmanager
async def served(
    folder: Path, script: Script = lambda _: None, *, recorder: NodeLogWriter | None = None
) -> AsyncIterator[tuple[ScriptedNode, StateMachineDriver, tuple[str, int]]]:
    """Serve a scripted node, which is its own peer, until the end of the block.

    Afterwards no task or connection of it remains.
    """
    node = ScriptedNode(script)
    listener = bind_socket("127.0.0.1", 0)
    address: tuple[str, int] = listener.getsockname()
    driver = StateMachineDriver(
        node,
        disk=NodeStorage(folder, cluster="c", boot="b", fsync=False),
        log_writer=recorder or NodeLogWriter(folder),
        peers={Role.SECONDARY: address, Role.TERTIARY: address},
        peer_timeout_s=LIMIT_S,
    )
    ready = asyncio.Event()
    serving = asyncio.create_task(serve(driver, listener, on_ready=ready.set), name="test serve")
    async with asyncio.timeout(LIMIT_S):
        await ready.wait()
        try:
            yield node, driver, address
        finally:
            driver.stop()
            await serving
    assert {task for task in asyncio.all_tasks() if task is not asyncio.current_task()} == set()


@asynccontextmanager
async def connected(address: tuple[str, int]) -> AsyncIterator[Client]:
    """Open a connection for the duration of the block."""
    reader, writer = await asyncio.open_connection(*address)
    try:
        yield Client(reader, writer)
    finally:
        writer.close()


def test_a_request_reaches_the_node_and_its_answer_is_sent(tmp_path: Path) -> None:
    """Events: a ClientCall's token selects its Answer; one connection carries many requests."""

    def script(event: Event) -> Iterable[Effect] | None:
        if isinstance(event, ClientCall) and isinstance(event.request, Usage):
            return [Answer(token=event.token, status=503, body={"retry_after_s": 1.2})]
        return None

    async def main() -> None:
        async with served(tmp_path, script) as (_, _, address), connected(address) as client:
            assert (await client.ask("GET", "/v1/status"))[::2] == (200, IDENTITY)
            status, headers, body = await client.ask("GET", "/v1/usage")
            assert status == 503
            assert headers["retry-after"] == "2"
            assert body == {"retry_after_s": 1.2}

    asyncio.run(main())


def test_a_record_is_on_disk_before_the_reply_that_depends_on_it(tmp_path: Path) -> None:
    """E7: effects run in the order that the node returned them."""

    def script(event: Event) -> Iterable[Effect] | None:
        if isinstance(event, Tick):
            return [OpenLog()]
        if isinstance(event, ClientCall) and isinstance(event.request, Usage):
            return [
                AppendRecords(records=(RECORD,), lineage=()),
                Answer(
                    token=event.token,
                    status=200,
                    body={"log": (tmp_path / "table.log").read_text()},
                ),
            ]
        return None

    async def main() -> None:
        async with served(tmp_path, script) as (_, _, address), connected(address) as client:
            before = (await client.ask("GET", "/v1/usage"))[2]["log"]
            after = (await client.ask("GET", "/v1/usage"))[2]["log"]
            assert str(after).startswith(str(before))
            assert str(after).count('"X"') == 1

    asyncio.run(main())


@pytest.mark.parametrize("state, dates", [("master", 3), ("standby", 1)])
def test_a_masters_log_has_the_date_after_each_hour_without_entries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, state: str, dates: int
) -> None:
    """T14: with the next entry alone, a reader could not date a quiet night. T6: only a master."""
    monkeypatch.setattr("fakeserver.runtime.driver.MAX_SLEEP_S", 0.0)
    hours = 0

    def script(event: Event) -> Iterable[Effect] | None:
        if isinstance(event, ClientCall) and isinstance(event.request, Status):
            return [Answer(token=event.token, status=200, body={**IDENTITY, "state": state})]
        return None

    async def main() -> None:
        nonlocal hours
        recorder = NodeLogWriter(tmp_path, wall_s=lambda: 1_767_268_800.0 + 3600 * hours)
        recorder.debug("OUT")
        async with served(tmp_path, script, recorder=recorder) as (_, driver, _):
            # From now on the timer fires at each turn of the loop.
            driver.restart_timer()
            for hours in (1, 2):  # noqa: B007 - the recorder reads it
                for _ in range(3):
                    await asyncio.sleep(0)
                driver.handle(Tick())

    asyncio.run(main())
    words = [line.split()[2] for line in read_log_lines(tmp_path)]
    assert words == ["TIMESTAMP", "OUT", *["TIMESTAMP"] * (dates - 1)]


def test_a_log_is_compacted_while_the_node_answers(tmp_path: Path) -> None:
    """E7: nothing waits for the copy, not even for its flush."""
    records = tuple(replace(RECORD, index=index) for index in range(3 * COMPACTION_BATCH_SIZE))
    written = AppendRecords(records=records, lineage=())
    whole = CompactLog(records=records, lineage=())

    def script(event: Event) -> Iterable[Effect] | None:
        if isinstance(event, Tick):
            return [OpenLog(), written, written, written]
        if isinstance(event, ClientCall) and isinstance(event.request, Usage):
            return [whole, Answer(token=event.token, status=200, body={})]
        return None

    async def main() -> None:
        log = tmp_path / "table.log"
        async with served(tmp_path, script) as (_, _, address), connected(address) as client:
            before = log.stat().st_size
            async with asyncio.timeout(LIMIT_S):
                await client.ask("GET", "/v1/usage")
                while log.stat().st_size == before:
                    assert (await client.ask("GET", "/v1/status"))[0] == 200
            assert log.stat().st_size < before / 2

    asyncio.run(main())


@needs_posix("removing an open file")
def test_no_reply_is_sent_after_a_failed_write(tmp_path: Path) -> None:
    """G2, E7: the node stops, prints the reason and refuses pending requests."""
    folder = tmp_path / "node"

    def script(event: Event) -> Iterable[Effect] | None:
        if isinstance(event, ClientCall) and isinstance(event.request, Usage):
            return [OpenLog(), Answer(token=event.token, status=200, body={})]
        return None

    async def main() -> None:
        async with served(folder, script) as (_, driver, address), connected(address) as client:
            await client.ask("GET", "/v1/status")
            for file in folder.iterdir():
                file.unlink()
            folder.rmdir()
            assert (await client.ask("GET", "/v1/usage"))[0] == 503
            end = await driver.wait_halted()
            assert end.exit_code == 1
            assert end.reason.partition(":")[0] == "Cannot write the node's state"

    asyncio.run(main())


def _fail() -> Effect:
    raise LookupError("a defect")


def test_a_node_stops_on_an_internal_error(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """G1: a node with an internal error grants nothing."""

    def script(event: Event) -> Iterable[Effect] | None:
        return (
            [_fail()]
            if isinstance(event, ClientCall) and isinstance(event.request, Usage)
            else None
        )

    async def main() -> None:
        async with served(tmp_path, script) as (_, driver, address), connected(address) as client:
            assert (await client.ask("GET", "/v1/usage"))[0] == 503
            end = await driver.wait_halted()
            assert end.exit_code == 1
            assert "a bug" in end.reason

    asyncio.run(main())
    assert "a defect" in caplog.text


def test_an_internal_error_on_a_new_date_ends_the_node_before_the_event_that_noticed_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G1: as above. The driver tells the node of a clock that was set before it passes an event."""

    def script(event: Event) -> Iterable[Effect] | None:
        return [_fail()] if isinstance(event, ClockSet) else None

    async def main() -> None:
        async with served(tmp_path, script) as (node, driver, _):
            monkeypatch.setattr("fakeserver.runtime.driver.wall_s", lambda: 0.0)
            driver.handle(Expired(features=frozenset()))
            assert (await driver.wait_halted()).exit_code == 1
            assert [type(event) for event in node.events][-1] is ClockSet

    asyncio.run(main())


def test_a_heartbeat_that_is_due_goes_before_the_requests_that_wait(tmp_path: Path) -> None:
    """E5: a master must not lose its lease because many clients check out at once."""

    async def main() -> None:
        async with served(tmp_path) as (node, driver, _):
            for _ in range(2):
                driver.submit(ClientCall(request=Status()), lambda _: None)
            node.wake_at = now_s()
            node.events.clear()
            await asyncio.sleep(0)
            assert [type(event) for event in node.events][:2] == [Tick, ClientCalls]

    asyncio.run(main())


def test_a_halted_node_prints_its_reason(tmp_path: Path) -> None:
    """One error line and exit code 2; neither on a normal stop."""

    def script(event: Event) -> Iterable[Effect] | None:
        return (
            [Halt(reason="Not my cluster.")]
            if isinstance(event, ClientCall) and isinstance(event.request, Usage)
            else None
        )

    async def main() -> None:
        async with served(tmp_path, script) as (_, driver, address), connected(address) as client:
            assert (await client.ask("GET", "/v1/usage"))[0] == 503
            assert await driver.wait_halted() == NodeExitStatus(
                reason="Not my cluster.", exit_code=2
            )
        async with served(tmp_path) as (_, driver, _):
            driver.stop()
            assert await driver.wait_halted() == NodeExitStatus(reason="", exit_code=0)

    asyncio.run(main())


def test_an_idle_connection_is_closed_after_a_plain_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Bounds: the connection of a client that vanished is closed after a timeout."""
    monkeypatch.setattr(server, "KEEP_ALIVE_TIMEOUT_S", 0.001)

    async def play() -> None:
        async with served(tmp_path) as (_, _, address), connected(address) as client:
            client.send("GET", "/v1/status")
            assert (await client.reply())[0] == 200
            await client.end()

    asyncio.run(play())


def test_a_reset_connection_is_released(tmp_path: Path) -> None:
    """Bounds: a cancelled request resets its connection, which is released at once.

    It is not kept until the server's timeout for idle connections.
    """

    def connections() -> list[HttpConnection]:
        gc.collect()
        return [each for each in gc.get_objects() if isinstance(each, HttpConnection)]

    async def main() -> None:
        async with served(tmp_path) as (_, _, address), connected(address) as client:
            client.send("GET", "/v1/status")
            assert (await client.reply())[0] == 200
            assert len(connections()) == 1
            client.writer.get_extra_info("socket").setsockopt(
                socket.SOL_SOCKET, socket.SO_LINGER, struct.pack(LINGER_FORMAT, 1, 0)
            )
            client.writer.close()
            async with asyncio.timeout(LIMIT_S):
                while connections():  # noqa: ASYNC110 - the kernel brings it about
                    await asyncio.sleep(0)

    asyncio.run(main())


def test_a_parked_request_waits_and_is_dropped_with_its_connection(tmp_path: Path) -> None:
    """Protocol, parking: a parked request whose connection closes is never served."""

    async def main() -> None:
        async with served(tmp_path, _hold_usage) as (node, _, address):
            async with connected(address) as client:
                client.send("GET", "/v1/usage", headers="prefer: wait=30\r\nafter-term: 4\r\n")
                call = await node.wait_event(ClientCall)
                assert isinstance(call, ClientCall)
                assert call.park_s == 30.0
                assert call.after_term == 4
            assert await node.wait_event(ClientGone) == ClientGone(token=call.token)

    asyncio.run(main())


def test_a_stopping_node_replies_to_parked_requests(tmp_path: Path) -> None:
    """Protocol, parking: a stopping node replies 503 with the members of every reply."""

    async def main() -> None:
        async with (
            served(tmp_path, _hold_usage) as (node, driver, address),
            connected(address) as client,
        ):
            client.send("GET", "/v1/usage", headers="prefer: wait=30\r\n")
            await node.wait_event(ClientCall)
            driver.stop()
            status, _, body = await client.reply()
            assert status == 503
            assert body["type"] == "urn:palclient:problem:no-quorum"
            assert body.items() >= IDENTITY.items()

    asyncio.run(main())


def _hold_usage(event: Event) -> Iterable[Effect] | None:
    return [] if isinstance(event, ClientCall) and isinstance(event.request, Usage) else None


NEEDS_H11 = "te: trailers\r\n"  # forces the h11 parser


@pytest.mark.parametrize("headers", ["", NEEDS_H11])
def test_pipelined_requests_are_answered_in_order_and_bounded(tmp_path: Path, headers: str) -> None:
    """Replies keep the order of the requests.

    The number of pipelined requests that a node stores is bounded.
    """
    held: list[int] = []

    def script(event: Event) -> Iterable[Effect] | None:
        if isinstance(event, ClientCall) and isinstance(event.request, Usage):
            held.append(event.token)
            return []
        if isinstance(event, ClientCall) and isinstance(event.request, Renew):
            return [Answer(token=token, status=200, body={"usage": True}) for token in held]
        return None

    async def main() -> None:
        async with (
            served(tmp_path, script) as (node, _, address),
            connected(address) as client,
            connected(address) as other,
        ):
            client.send("GET", "/v1/usage", headers=headers)
            await node.wait_event(ClientCall)
            client.send("GET", "/v1/status", headers=headers)
            client.send("GET", "/v1/status", headers=f"x: {'y' * 1000}\r\n", times=20_000)
            for _ in range(1_000):
                await asyncio.sleep(0)
            assert client.writer.transport.get_write_buffer_size() > 0
            other.send("POST", "/v1/renewals", body=b'{"ids":[]}')
            assert (await client.reply())[2] == {"usage": True}
            assert (await client.reply())[2] == IDENTITY
            assert (await client.reply())[2] == IDENTITY
            client.writer.transport.abort()

    asyncio.run(main())


def test_events_are_handled_one_after_the_other(tmp_path: Path) -> None:
    """Events: effects run in order, even if a reply releases the next request of its connection."""
    held: list[int] = []

    def script(event: Event) -> Iterable[Effect] | None:
        if isinstance(event, ClientCall) and isinstance(event.request, Usage):
            held.append(event.token)
            return []
        if isinstance(event, ClientCall) and isinstance(event.request, Renew):
            return [
                *(Answer(token=token, status=200, body={}) for token in held),
                JournalLine(name="released"),
            ]
        if isinstance(event, ClientCall):
            return [
                Answer(
                    token=event.token,
                    status=200,
                    body=IDENTITY | {"journal": (tmp_path / "journal.jsonl").read_text()},
                )
            ]
        return None

    async def main() -> None:
        async with (
            served(tmp_path, script) as (node, _, address),
            connected(address) as client,
            connected(address) as other,
        ):
            client.send("GET", "/v1/usage")
            await node.wait_event(ClientCall)
            client.send("GET", "/v1/status")
            for _ in range(200):
                await asyncio.sleep(0)
            other.send("POST", "/v1/renewals", body=b'{"ids":[]}')
            assert (await client.reply())[2] == {}
            assert "released" in str((await client.reply())[2])

    asyncio.run(main())


def test_a_client_that_reads_no_replies_gets_no_more(tmp_path: Path) -> None:
    """Memory is bounded."""

    def script(event: Event) -> Iterable[Effect] | None:
        if isinstance(event, ClientCall) and isinstance(event.request, Usage):
            return [Answer(token=event.token, status=200, body={"much": "x" * 8_000_000})]
        return None

    async def main() -> None:
        async with served(tmp_path, script) as (node, _, address), connected(address) as client:
            for _ in range(20):
                client.send("GET", "/v1/usage")
                for _ in range(200):
                    await asyncio.sleep(0)
            assert sum(isinstance(event, ClientCall) for event in node.events) <= 2
            client.writer.transport.abort()

    asyncio.run(main())


def test_a_body_that_looks_like_a_request_is_not_parsed_as_one(tmp_path: Path) -> None:
    """The body arrives separately from its head, which h11 has already parsed.

    Both parsers of the connection must agree on where the next request starts.
    """

    async def main() -> None:
        async with served(tmp_path) as (node, _, address), connected(address) as client:
            body = b"GET /v1/usage HTTP/1.1\r\nhost: [::1]\r\n\r\n"
            client.writer.write(
                b"POST /v1/renewals HTTP/1.1\r\nhost: [::1]\r\ncontent-length: %d\r\n\r\n"
                % len(body)
            )
            for _ in range(200):
                await asyncio.sleep(0)
            client.writer.write(body)
            assert (await client.reply())[0] == 400
            assert not [
                event
                for event in node.events
                if isinstance(event, ClientCall) and isinstance(event.request, Usage)
            ]
            whole = body.replace(b"usage", b"status")
            client.writer.write(whole[:10])
            for _ in range(200):
                await asyncio.sleep(0)
            client.writer.write(whole[10:])
            assert (await client.reply())[0] == 200
            client.writer.write(b"GET /v1/status HTTP/1.1\r\nx: ")
            for _ in range(200):
                await asyncio.sleep(0)
            client.writer.write(body)
            assert (await client.reply())[0] == 200

    asyncio.run(main())


def test_a_plain_request_over_the_limit_is_refused() -> None:
    """Protocol: the limit for clients; messages between nodes may contain whole tables."""
    replies: list[codec.Reply] = []

    class Nobody:
        def submit(self, call: ClientCall, _respond: object) -> Callable[[], None]:
            raise AssertionError(call)

        def handle_peer_request(self, message: Message) -> Message:
            raise AssertionError(message)

        def node_info(self) -> dict[str, object]:
            return IDENTITY

    server = HttpServer(Nobody())
    for path, limit in (
        ("/v1/renewals", codec.MAX_REQUEST_BYTES),
        ("/v1/peer/append", MAX_PEER_MESSAGE_BYTES),
    ):
        for size in (limit, limit + 1):
            request = HttpRequest(method="POST", path=path, headers=(), body=b" " * size)
            assert server.handle_request(request, replies.append) is None
    assert [reply.status for reply in replies] == [400, 413, 400, 413]


def test_a_body_over_the_limit_is_refused_and_the_connection_stays_open(tmp_path: Path) -> None:
    """Protocol: requests have at most 64 KiB, with Content-Length or in chunks.

    Each reply identifies its node.
    """
    body = b"x" * (64 * 1024 + 1)
    in_chunks = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)

    async def main() -> None:
        async with served(tmp_path) as (_, _, address), connected(address) as client:
            client.send("PUT", f"/v1/checkouts/{ID}", body=body)
            client.send(
                "PUT",
                f"/v1/checkouts/{ID}",
                headers="transfer-encoding: chunked\r\n",
                body=in_chunks,
            )
            for _ in range(2):
                status, _, problem = await client.reply()
                assert status == 413
                assert problem["type"] == "urn:palclient:problem:too-large"
                assert problem.items() >= IDENTITY.items()
            assert (await client.ask("GET", "/v1/status"))[0] == 200

    asyncio.run(main())


def test_head_is_answered_as_get_without_a_body(tmp_path: Path) -> None:
    """RFC 9110, 9.3.2: HEAD is supported wherever GET is; the next reply follows directly."""

    async def main() -> None:
        async with served(tmp_path) as (_, _, address), connected(address) as client:
            client.send("HEAD", "/v1/status")
            client.send("GET", "/v1/status")
            head = await client.head()
            status, headers, body = await client.reply()
            assert head[0] == 200
            assert head[1].keys() == headers.keys()
            assert head[1]["content-type"] == "application/json"
            assert status == 200
            assert headers["content-type"] == "application/json"
            assert body.items() >= IDENTITY.items()

    asyncio.run(main())


def test_an_unsupported_request_is_refused_with_a_problem(tmp_path: Path) -> None:
    """Protocol, problems: bad-request."""
    wrong = [
        (405, "GET", "/v1/peer/heartbeat", b""),
        (400, "POST", "/v1/peer/heartbeat", b"{}"),
        (400, "POST", "/v1/peer/gossip", b"{}"),
        (405, "DELETE", "/v1/status", b""),
        (404, "GET", "/v1/elsewhere", b""),
        (404, "GET", "/v1/else%0Awhere", b""),
        (400, "DELETE", "/v1/checkouts/a%0Ab", b""),
    ]

    async def main() -> None:
        async with served(tmp_path) as (_, _, address), connected(address) as client:
            for expected, method, path, body in wrong:
                status, headers, problem = await client.ask(method, path, body=body)
                assert status == expected
                assert headers["content-type"] == "application/problem+json"
                assert problem["type"] == "urn:palclient:problem:bad-request"
                assert problem.items() >= IDENTITY.items()

    asyncio.run(main())


def test_nodes_exchange_messages_and_replies_become_events(tmp_path: Path) -> None:
    """Events: PeerSend, PeerCall, PeerAnswer, PeerReply, all over HTTP."""

    def script(event: Event) -> Iterable[Effect] | None:
        return [PeerSend(to=Role.SECONDARY, message=HEARTBEAT)] if isinstance(event, Tick) else None

    async def main() -> None:
        async with served(tmp_path, script) as (node, _, _):
            assert isinstance(call := await node.wait_event(PeerCall), PeerCall)
            assert call.message == HEARTBEAT
            assert await node.wait_event(PeerReply) == PeerReply(message=BEAT_REPLY)

    asyncio.run(main())


def test_a_node_gets_a_tick_at_its_requested_time(tmp_path: Path) -> None:
    """Events: a Tick arrives at the requested `wake_at`, and only then."""

    async def main() -> None:
        async with served(tmp_path) as (node, driver, _):
            node.events.clear()
            node.wake_at = now_s() + 0.02
            driver.node_info()  # any event makes the server read `wake_at` again
            await node.wait_event(Tick)
            assert now_s() >= node.wake_at

    asyncio.run(main())


def test_signals_stop_a_node_cleanly(tmp_path: Path) -> None:
    """E6: SIGTERM stops a node cleanly."""
    before = signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)

    async def main() -> None:
        async with served(tmp_path) as (node, _, _):
            signal.raise_signal(signal.SIGTERM)
            await node.wait_event(Stop)

    try:
        asyncio.run(main())
    finally:
        assert (signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)) == before


def test_records_leave_before_the_own_flush_and_answers_after_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """E4, E7: both disks work at the same time, and no answer promises what a power cut takes."""
    append = AppendRequest(
        sender=Role.PRIMARY,
        cluster="c",
        term=1,
        sent_at=1.0,
        base_op=1,
        op=2,
        records=(RECORD,),
        lineage=(),
    )
    heartbeat = PeerSend(to=Role.SECONDARY, message=HEARTBEAT)

    def script(event: Event) -> Iterable[Effect] | None:
        if isinstance(event, ClientCall) and isinstance(event.request, Usage):
            answer = Answer(token=event.token, status=200, body={})
            records = AppendRecords(records=(RECORD,), lineage=())
            return [records, answer, heartbeat, PeerSend(to=Role.SECONDARY, message=append)]
        return None

    async def main() -> None:
        async with served(tmp_path, script) as (_, driver, address), connected(address) as client:
            at_flush = list[tuple[set[str], int]]()

            def flush(_disk: NodeStorage) -> None:
                at_flush.append(
                    ({kind for _, kind in driver._peers._clients}, len(driver._response_callbacks))
                )

            driver._disk.open_log(is_new=True)
            monkeypatch.setattr(NodeStorage, "flush", flush)
            assert (await client.ask("GET", "/v1/usage"))[0] == 200
            assert ({"append"}, 1) in at_flush

    asyncio.run(main())


def test_a_dead_heartbeat_connection_renews_the_others_to_this_peer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A firewall has forgotten all of them, or none."""
    renewed = list[PeerClient]()

    def renew(link: PeerClient) -> None:
        renewed.append(link)

    monkeypatch.setattr(PeerClient, "reconnect", renew)

    async def main() -> None:
        async with served(tmp_path) as (_, driver, _):
            of_secondary = [
                driver._peers._create_client(Role.SECONDARY, kind)
                for kind in ("heartbeat", "append")
            ]
            driver._peers._create_client(Role.TERTIARY, "append")
            assert [link._stale_timeout_s is None for link in of_secondary] == [False, True]
            of_secondary[0]._on_reconnected()
            assert renewed == of_secondary[1:]

    asyncio.run(main())


@pytest.mark.parametrize(
    "senders, at_once", [((Role.SECONDARY, Role.TERTIARY), 1), ((Role.TERTIARY, Role.SECONDARY), 2)]
)
def test_only_a_second_acknowledgement_of_the_tertiary_waits(
    tmp_path: Path, senders: tuple[Role, Role], at_once: int
) -> None:
    """It is late, not lost, and no client waits for it."""

    async def main() -> None:
        replies: asyncio.Queue[Role] = asyncio.Queue()

        def script(event: Event) -> None:
            if isinstance(event, PeerReply):
                replies.put_nowait(event.message.sender)

        async with served(tmp_path, script) as (_, driver, _):
            for sender in senders:
                about = {"reply": True, "sender": sender.value, "cluster": "c", "term": 1}
                reply = about | {"sent_at": 0.0, "accepted": True, "op": 5}
                driver._on_peer_response("append", json.dumps(reply).encode())
            assert replies.qsize() == at_once
            assert (await replies.get(), await replies.get()) == senders

    asyncio.run(main())

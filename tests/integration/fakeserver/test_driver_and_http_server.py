"""A node's driver and HTTP server over real sockets, with a scripted state machine."""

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
from typing import NamedTuple, TypeGuard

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

WAIT_TIMEOUT_S = 45.0
CHECKOUT_ID = "5f0c3a52-5b1e-4f8e-9a35-1f2f7f6e0001"
NODE_INFO = {"node": "1@127.0.0.1", "role": "primary", "cluster": "c", "term": 1}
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
HEARTBEAT_RESPONSE = HeartbeatResponse(
    sender=Role.PRIMARY, cluster="c", term=1, sent_at=1.0, accepted=False, op=0
)

Script = Callable[[Event], Iterable[Effect] | None]


def is_usage_request(event: Event) -> TypeGuard[ClientCall]:
    return isinstance(event, ClientCall) and isinstance(event.request, Usage)


async def let_server_run(iterations: int = 200) -> None:
    """Yield to the event loop, so that the server can process what has been sent so far."""
    for _ in range(iterations):
        await asyncio.sleep(0)


class ScriptedNode:
    """Stands in for a node's state machine: records each event, and passes it to a script."""

    def __init__(self, script: Script) -> None:
        self._script = script
        self.wake_at = now_s() + 3600
        self.events: list[Event] = []

    def handle(self, event: Event, now: float) -> tuple[Effect, ...]:
        """Record the event, and return the script's effects.

        If the script returns None, respond to status requests and peers, and halt on ``Stop``.
        """
        assert now <= now_s()
        self.events.append(event)
        effects = self._script(event)
        if effects is not None:
            return tuple(effects)
        if isinstance(event, ClientCall) and isinstance(event.request, Status):
            return (Answer(token=event.token, status=200, body=NODE_INFO),)
        if isinstance(event, PeerCall):
            return (PeerAnswer(token=event.token, message=HEARTBEAT_RESPONSE),)
        return (Halt(),) if isinstance(event, Stop) else ()

    async def wait_for_event(self, kind: type[Event]) -> Event:
        """Wait for the first event of this kind."""
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while True:
                for event in self.events:
                    if isinstance(event, kind):
                        return event
                # The server runs on this loop; let it proceed.
                await asyncio.sleep(0)


class HttpResponse(NamedTuple):
    """A response with its JSON body parsed."""

    status: int
    headers: dict[str, str]
    body: dict[str, object]


class RawHttpClient:
    """Minimal HTTP client with one connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self.writer = writer

    async def request(
        self, method: str, path: str, *, headers: str = "", body: bytes = b""
    ) -> HttpResponse:
        """Send a request, and read its response."""
        self.send(method, path, headers=headers, body=body)
        return await self.read_response()

    def send(
        self, method: str, path: str, *, headers: str = "", body: bytes = b"", times: int = 1
    ) -> None:
        """Send a request, or the same one several times."""
        length = "" if "chunked" in headers else f"content-length: {len(body)}\r\n"
        head = f"{method} {path} HTTP/1.1\r\nhost: [::1]\r\n{length}{headers}\r\n"
        # Write only once: in Python 3.12, each write scans all the buffered ones.
        self.writer.write((head.encode() + body) * times)

    async def read_response(self) -> HttpResponse:
        """Read the next response, and parse its JSON body."""
        status, headers = await self.read_head()
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            body = await self._reader.readexactly(int(headers["content-length"]))
        return HttpResponse(status, headers, json.loads(body))

    async def wait_closed(self) -> None:
        """Wait until the node closes the connection."""
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            assert await self._reader.read() == b""

    async def read_head(self) -> tuple[int, dict[str, str]]:
        """Read the status and headers of the next response."""
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            status_line, *header_lines = (
                (await self._reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            )
        return int(status_line.split()[1]), dict(line.split(": ", 1) for line in header_lines)


@asynccontextmanager
async def serve_node(
    state_dir: Path, script: Script = lambda _: None, *, log_writer: NodeLogWriter | None = None
) -> AsyncIterator[tuple[ScriptedNode, StateMachineDriver, tuple[str, int]]]:
    """Serve a scripted node over HTTP; yield the node, its driver and its address.

    Messages to its peers loop back to the node itself. On exit, check that no task has leaked.
    """
    node = ScriptedNode(script)
    listener = bind_socket("127.0.0.1", 0)
    address: tuple[str, int] = listener.getsockname()
    driver = StateMachineDriver(
        node,
        disk=NodeStorage(state_dir, cluster="c", boot="b", fsync=False),
        log_writer=log_writer or NodeLogWriter(state_dir),
        peers={Role.SECONDARY: address, Role.TERTIARY: address},
        peer_timeout_s=WAIT_TIMEOUT_S,
    )
    ready = asyncio.Event()
    serve_task = asyncio.create_task(serve(driver, listener, on_ready=ready.set), name="test serve")
    async with asyncio.timeout(WAIT_TIMEOUT_S):
        await ready.wait()
        try:
            yield node, driver, address
        finally:
            driver.stop()
            await serve_task
    assert {task for task in asyncio.all_tasks() if task is not asyncio.current_task()} == set()


@asynccontextmanager
async def connect(address: tuple[str, int]) -> AsyncIterator[RawHttpClient]:
    """Open a connection for the duration of the block."""
    reader, writer = await asyncio.open_connection(*address)
    try:
        yield RawHttpClient(reader, writer)
    finally:
        writer.close()


def test_node_results_are_sent_as_http_responses_on_one_connection(tmp_path: Path) -> None:

    def script(event: Event) -> Iterable[Effect] | None:
        if is_usage_request(event):
            return [Answer(token=event.token, status=503, body={"retry_after_s": 1.2})]
        return None

    async def check_http_responses() -> None:
        """Check that the node's status code, body and retry delay reach the HTTP client."""
        async with serve_node(tmp_path, script) as (_, _, address), connect(address) as client:
            status, _, body = await client.request("GET", "/v1/status")
            assert status == 200
            assert body == NODE_INFO

            status, headers, body = await client.request("GET", "/v1/usage")
            assert status == 503
            assert headers["retry-after"] == "2"  # 1.2 s, rounded up.
            assert body == {"retry_after_s": 1.2}

    asyncio.run(check_http_responses())


def test_record_is_written_to_disk_before_response_is_sent(tmp_path: Path) -> None:
    """Once a client has its response, the request's record must already be in the log file.

    Each request appends a record for X, and returns the log as it was before that append. So the
    second response must show the first request's record.
    """

    def append_record_and_return_log(event: Event) -> Iterable[Effect] | None:
        """Script the node to append a record per usage request, and respond with the earlier log.

        The timer tick opens the log. Returning None selects the default handling.
        """
        if isinstance(event, Tick):
            return [OpenLog()]
        if is_usage_request(event):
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
        async with (
            serve_node(tmp_path, append_record_and_return_log) as (_, _, address),
            connect(address) as client,
        ):
            before = (await client.request("GET", "/v1/usage")).body["log"]
            after = (await client.request("GET", "/v1/usage")).body["log"]
            assert str(after).startswith(str(before))
            assert str(after).count('"X"') == 1

    asyncio.run(main())


@pytest.mark.parametrize("state, timestamp_count", [("master", 3), ("standby", 1)])
def test_only_master_logs_timestamp_after_each_idle_hour(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, state: str, timestamp_count: int
) -> None:
    """Log lines carry only a time, so readers need TIMESTAMP lines to date a quiet period.

    Every log starts with one. Over two idle hours, a master adds two more and a standby none.
    """
    monkeypatch.setattr("fakeserver.runtime.driver.MAX_SLEEP_S", 0.0)
    hours = 0

    def report_node_state(event: Event) -> Iterable[Effect] | None:
        if isinstance(event, ClientCall) and isinstance(event.request, Status):
            return [Answer(token=event.token, status=200, body={**NODE_INFO, "state": state})]
        return None

    async def log_once_then_idle_two_hours() -> None:
        """Write one log line, then advance the log's clock by an hour twice while the node runs."""
        nonlocal hours
        # The clock starts on 2026-01-01 at noon UTC.
        log_writer = NodeLogWriter(tmp_path, wall_s=lambda: 1_767_268_800.0 + 3600 * hours)
        log_writer.debug("OUT")
        async with serve_node(tmp_path, report_node_state, log_writer=log_writer) as (_, driver, _):
            # From now on the timer fires at each turn of the loop.
            driver.restart_timer()
            for hours in (1, 2):  # noqa: B007 - the log writer's clock reads it
                # Let the timer buffer a TIMESTAMP line, which the next event flushes.
                for _ in range(3):
                    await asyncio.sleep(0)
                driver.handle(Tick())

    asyncio.run(log_once_then_idle_two_hours())
    line_types = [line.split()[2] for line in read_log_lines(tmp_path)]

    assert line_types == ["TIMESTAMP", "OUT", *["TIMESTAMP"] * (timestamp_count - 1)]


def test_node_keeps_responding_during_log_compaction(tmp_path: Path) -> None:
    """The log starts with three copies of each record. A usage request triggers compaction."""
    records = tuple(replace(RECORD, index=index) for index in range(3 * COMPACTION_BATCH_SIZE))
    append = AppendRecords(records=records, lineage=())
    compact = CompactLog(records=records, lineage=())

    def script(event: Event) -> Iterable[Effect] | None:
        if isinstance(event, Tick):
            return [OpenLog(), append, append, append]
        if is_usage_request(event):
            return [compact, Answer(token=event.token, status=200, body={})]
        return None

    async def main() -> None:
        log = tmp_path / "table.log"
        async with serve_node(tmp_path, script) as (_, _, address), connect(address) as client:
            initial_size = log.stat().st_size
            async with asyncio.timeout(WAIT_TIMEOUT_S):
                await client.request("GET", "/v1/usage")
                while log.stat().st_size == initial_size:
                    assert (await client.request("GET", "/v1/status")).status == 200
            assert log.stat().st_size < initial_size / 2

    asyncio.run(main())


@needs_posix("removing an open file")
def test_failed_disk_write_halts_node_and_responds_503(tmp_path: Path) -> None:
    state_dir = tmp_path / "node"

    def script(event: Event) -> Iterable[Effect] | None:
        if is_usage_request(event):
            return [OpenLog(), Answer(token=event.token, status=200, body={})]
        return None

    async def check_halt_after_disk_error() -> None:
        """Make the next disk write fail, and check that the node responds with 503 and halts."""
        async with (
            serve_node(state_dir, script) as (_, driver, address),
            connect(address) as client,
        ):
            await client.request("GET", "/v1/status")
            # Remove the state directory, so that the next request cannot open the node's log.
            for file in state_dir.iterdir():
                file.unlink()
            state_dir.rmdir()
            assert (await client.request("GET", "/v1/usage")).status == 503

            exit_status = await driver.wait_halted()
            assert exit_status.exit_code == 1
            assert exit_status.reason.partition(":")[0] == "Cannot write the node's state"

    asyncio.run(check_halt_after_disk_error())


def raise_internal_error() -> Effect:
    raise LookupError("a defect")


def test_internal_error_halts_node_and_is_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:

    def crash_on_usage_request(event: Event) -> Iterable[Effect] | None:
        return [raise_internal_error()] if is_usage_request(event) else None

    async def main() -> None:
        async with (
            serve_node(tmp_path, crash_on_usage_request) as (_, driver, address),
            connect(address) as client,
        ):
            assert (await client.request("GET", "/v1/usage")).status == 503

            exit_status = await driver.wait_halted()
            assert exit_status.exit_code == 1
            assert "a bug" in exit_status.reason

    asyncio.run(main())
    # The log includes the message of the exception from raise_internal_error().
    assert "a defect" in caplog.text


def test_error_in_clock_change_handler_halts_before_next_event(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a wall clock jump, the driver sends ClockSet first. If that fails, nothing follows."""

    def script(event: Event) -> Iterable[Effect] | None:
        return [raise_internal_error()] if isinstance(event, ClockSet) else None

    async def main() -> None:
        async with serve_node(tmp_path, script) as (node, driver, _):
            # Set the wall clock back to 1970, then submit an event that must never be handled.
            monkeypatch.setattr("fakeserver.runtime.driver.wall_s", lambda: 0.0)
            driver.handle(Expired(features=frozenset()))
            assert (await driver.wait_halted()).exit_code == 1
            assert [type(event) for event in node.events][-1] is ClockSet

    asyncio.run(main())


def test_due_timer_runs_before_queued_client_requests(tmp_path: Path) -> None:
    """Otherwise a burst of checkouts could delay heartbeats until the master is deposed."""

    async def main() -> None:
        async with serve_node(tmp_path) as (node, driver, _):
            # Queue two requests, and then make the timer due.
            for _ in range(2):
                driver.submit(ClientCall(request=Status()), lambda _: None)
            node.wake_at = now_s()
            node.events.clear()
            await asyncio.sleep(0)

            # The requests follow the tick, batched into one event.
            assert [type(event) for event in node.events][:2] == [Tick, ClientCalls]

    asyncio.run(main())


def test_halt_with_reason_sets_exit_code_2(tmp_path: Path) -> None:
    """A node that halts itself with a reason rejects the current request and exits with 2."""

    def script(event: Event) -> Iterable[Effect] | None:
        return [Halt(reason="Not my cluster.")] if is_usage_request(event) else None

    async def main() -> None:
        async with serve_node(tmp_path, script) as (_, driver, address), connect(address) as client:
            assert (await client.request("GET", "/v1/usage")).status == 503
            assert await driver.wait_halted() == NodeExitStatus(
                reason="Not my cluster.", exit_code=2
            )

    asyncio.run(main())


def test_normal_stop_sets_exit_code_0(tmp_path: Path) -> None:
    async def main() -> None:
        async with serve_node(tmp_path) as (_, driver, _):
            driver.stop()
            assert await driver.wait_halted() == NodeExitStatus(reason="", exit_code=0)

    asyncio.run(main())


def test_idle_connection_is_closed_after_keep_alive_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "KEEP_ALIVE_TIMEOUT_S", 0.001)

    async def main() -> None:
        async with serve_node(tmp_path) as (_, _, address), connect(address) as client:
            client.send("GET", "/v1/status")
            assert (await client.read_response()).status == 200
            await client.wait_closed()

    asyncio.run(main())


def test_reset_connection_is_freed_without_waiting_for_idle_timeout(tmp_path: Path) -> None:
    """Clients reset their connection to cancel a request, which must not leak server memory."""

    def live_connections() -> list[HttpConnection]:
        gc.collect()
        return [obj for obj in gc.get_objects() if isinstance(obj, HttpConnection)]

    async def check_reset_frees_connection() -> None:
        """Reset an open connection, and wait until the server has freed its object."""
        async with serve_node(tmp_path) as (_, _, address), connect(address) as client:
            client.send("GET", "/v1/status")
            assert (await client.read_response()).status == 200
            assert len(live_connections()) == 1

            # With a linger time of zero, close() sends a TCP reset.
            client.writer.get_extra_info("socket").setsockopt(
                socket.SOL_SOCKET, socket.SO_LINGER, struct.pack(LINGER_FORMAT, 1, 0)
            )
            client.writer.close()
            async with asyncio.timeout(WAIT_TIMEOUT_S):
                while live_connections():  # noqa: ASYNC110 - no event to await
                    await asyncio.sleep(0)

    asyncio.run(check_reset_frees_connection())


def test_node_is_notified_when_long_poll_client_disconnects(tmp_path: Path) -> None:

    async def main() -> None:
        async with serve_node(tmp_path, leave_usage_pending) as (node, _, address):
            async with connect(address) as client:
                client.send("GET", "/v1/usage", headers="prefer: wait=30\r\nafter-term: 4\r\n")
                call = await node.wait_for_event(ClientCall)
                assert isinstance(call, ClientCall)
                # The node gets the values of the Prefer and After-Term headers.
                assert call.park_s == 30.0
                assert call.after_term == 4
            assert await node.wait_for_event(ClientGone) == ClientGone(token=call.token)

    asyncio.run(main())


def test_stopping_node_responds_503_to_pending_long_poll(tmp_path: Path) -> None:

    async def stop_node_during_long_poll() -> None:
        """Stop the node while a request is pending, which must get a no-quorum error."""
        async with (
            serve_node(tmp_path, leave_usage_pending) as (node, driver, address),
            connect(address) as client,
        ):
            client.send("GET", "/v1/usage", headers="prefer: wait=30\r\n")
            await node.wait_for_event(ClientCall)
            driver.stop()
            status, _, body = await client.read_response()

            assert status == 503
            assert body["type"] == "urn:palclient:problem:no-quorum"
            assert body.items() >= NODE_INFO.items()

    asyncio.run(stop_node_during_long_poll())


def leave_usage_pending(event: Event) -> Iterable[Effect] | None:
    """A node script that never responds to usage requests, and handles the rest as usual."""
    return [] if is_usage_request(event) else None


H11_ONLY_HEADER = "te: trailers\r\n"  # forces the h11 parser


@pytest.mark.parametrize("headers", ["", H11_ONLY_HEADER])
def test_pipelined_requests_get_ordered_responses_with_backpressure(
    tmp_path: Path, headers: str
) -> None:
    """Requests behind a pending one must wait, without being buffered indefinitely.

    The node withholds the usage response until another client sends a renewal. ``headers`` selects
    the fast-path or the h11 parser.
    """
    pending_tokens: list[int] = []

    def script(event: Event) -> Iterable[Effect] | None:
        if is_usage_request(event):
            pending_tokens.append(event.token)
            return []
        if isinstance(event, ClientCall) and isinstance(event.request, Renew):
            return [
                Answer(token=token, status=200, body={"usage": True}) for token in pending_tokens
            ]
        return None

    async def pipeline_behind_pending_request() -> None:
        """Flood a connection whose first request is pending, and check the response order."""
        async with (
            serve_node(tmp_path, script) as (node, _, address),
            connect(address) as client,
            connect(address) as other_client,
        ):
            client.send("GET", "/v1/usage", headers=headers)
            await node.wait_for_event(ClientCall)
            client.send("GET", "/v1/status", headers=headers)
            client.send("GET", "/v1/status", headers=f"x: {'y' * 1000}\r\n", times=20_000)
            await let_server_run(iterations=1_000)

            # The server has stopped reading, instead of buffering 20 MB of requests.
            assert client.writer.transport.get_write_buffer_size() > 0

            # This renewal makes the scripted node send the withheld usage response.
            other_client.send("POST", "/v1/renewals", body=b'{"ids":[]}')
            assert (await client.read_response()).body == {"usage": True}
            assert (await client.read_response()).body == NODE_INFO
            assert (await client.read_response()).body == NODE_INFO
            client.writer.transport.abort()

    asyncio.run(pipeline_behind_pending_request())


def test_all_effects_of_event_run_before_next_pipelined_request(tmp_path: Path) -> None:
    """A renewal releases a withheld usage response, and then writes a journal line.

    The status request pipelined behind the usage request must already see that line.
    """
    pending_tokens: list[int] = []

    def withhold_usage_until_renewal(event: Event) -> Iterable[Effect] | None:
        """Script the node to delay usage responses until a renewal, then write a journal line.

        Any other request gets the journal's current text, which shows whether that line was
        written.
        """
        if is_usage_request(event):
            pending_tokens.append(event.token)
            return []
        if isinstance(event, ClientCall) and isinstance(event.request, Renew):
            return [
                *(Answer(token=token, status=200, body={}) for token in pending_tokens),
                JournalLine(name="released"),
            ]
        if isinstance(event, ClientCall):
            return [
                Answer(
                    token=event.token,
                    status=200,
                    body=NODE_INFO | {"journal": (tmp_path / "journal.jsonl").read_text()},
                )
            ]
        return None

    async def check_journal_written_before_next_request() -> None:
        """Pipeline two requests; the second must see the journal line written after the first."""
        async with (
            serve_node(tmp_path, withhold_usage_until_renewal) as (node, _, address),
            connect(address) as client,
            connect(address) as other_client,
        ):
            client.send("GET", "/v1/usage")
            await node.wait_for_event(ClientCall)
            client.send("GET", "/v1/status")
            await let_server_run()

            # This renewal makes the scripted node respond to the first request, then log
            # "released".
            other_client.send("POST", "/v1/renewals", body=b'{"ids":[]}')

            assert (await client.read_response()).body == {}
            assert "released" in str((await client.read_response()).body)

    asyncio.run(check_journal_written_before_next_request())


def test_server_stops_processing_requests_when_client_does_not_read(tmp_path: Path) -> None:
    """Otherwise unsent responses would use unbounded memory."""

    def script(event: Event) -> Iterable[Effect] | None:
        if is_usage_request(event):
            return [Answer(token=event.token, status=200, body={"much": "x" * 8_000_000})]
        return None

    async def main() -> None:
        async with serve_node(tmp_path, script) as (node, _, address), connect(address) as client:
            for _ in range(20):
                client.send("GET", "/v1/usage")
                await let_server_run()
            # The unread 8 MB responses fill the send buffer, so most of the 20 requests wait.
            assert sum(isinstance(event, ClientCall) for event in node.events) <= 2
            client.writer.transport.abort()

    asyncio.run(main())


def test_request_boundaries_are_kept_when_data_arrives_in_pieces(tmp_path: Path) -> None:
    """The fast-path parser and h11 must agree on where the next request starts."""

    async def check_split_requests() -> None:
        """Send requests in two pieces, and check that the second is not parsed as a new request."""
        async with serve_node(tmp_path) as (node, _, address), connect(address) as client:
            # A body that looks like a request is only invalid JSON.
            usage_request = b"GET /v1/usage HTTP/1.1\r\nhost: [::1]\r\n\r\n"
            client.writer.write(
                b"POST /v1/renewals HTTP/1.1\r\nhost: [::1]\r\ncontent-length: %d\r\n\r\n"
                % len(usage_request)
            )
            await let_server_run()
            client.writer.write(usage_request)

            assert (await client.read_response()).status == 400
            assert not [event for event in node.events if is_usage_request(event)]

            # A request that is split within its first line is reassembled.
            status_request = usage_request.replace(b"usage", b"status")
            client.writer.write(status_request[:10])
            await let_server_run()
            client.writer.write(status_request[10:])
            assert (await client.read_response()).status == 200

            # A header value that looks like a request is only a header value.
            client.writer.write(b"GET /v1/status HTTP/1.1\r\nx: ")
            await let_server_run()
            client.writer.write(usage_request)
            assert (await client.read_response()).status == 200

    asyncio.run(check_split_requests())


def test_client_and_peer_requests_have_separate_size_limits() -> None:
    """Peer messages may be larger, because they can contain a whole seat table."""
    responses: list[codec.Reply] = []

    class NeverCalledEndpoint:
        def submit(self, call: ClientCall, _respond: object) -> Callable[[], None]:
            raise AssertionError(call)

        def handle_peer_request(self, message: Message) -> Message:
            raise AssertionError(message)

        def node_info(self) -> dict[str, object]:
            return NODE_INFO

    server = HttpServer(NeverCalledEndpoint())
    for path, limit in (
        ("/v1/renewals", codec.MAX_REQUEST_BYTES),
        ("/v1/peer/append", MAX_PEER_MESSAGE_BYTES),
    ):
        for size in (limit, limit + 1):
            request = HttpRequest(method="POST", path=path, headers=(), body=b" " * size)
            assert server.handle_request(request, responses.append) is None
    # At the limit, the body is parsed and is invalid JSON. One byte more is too large.
    assert [response.status for response in responses] == [400, 413, 400, 413]


def test_oversized_body_gets_413_and_connection_stays_usable(tmp_path: Path) -> None:
    """The limit of 64 KiB applies both with Content-Length and with chunked encoding."""
    body = b"x" * (64 * 1024 + 1)
    chunked_body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)

    async def check_oversized_requests() -> None:
        """Check that plain and chunked oversized bodies get 413, and the connection still works."""
        async with serve_node(tmp_path) as (_, _, address), connect(address) as client:
            client.send("PUT", f"/v1/checkouts/{CHECKOUT_ID}", body=body)
            client.send(
                "PUT",
                f"/v1/checkouts/{CHECKOUT_ID}",
                headers="transfer-encoding: chunked\r\n",
                body=chunked_body,
            )
            for _ in range(2):
                status, _, problem = await client.read_response()
                assert status == 413
                assert problem["type"] == "urn:palclient:problem:too-large"
                assert problem.items() >= NODE_INFO.items()
            assert (await client.request("GET", "/v1/status")).status == 200

    asyncio.run(check_oversized_requests())


def test_head_response_has_same_headers_as_get_and_no_body(tmp_path: Path) -> None:
    """A body after the HEAD response would corrupt the pipelined GET response."""

    async def compare_head_with_get() -> None:
        """Pipeline HEAD and GET, and check that both responses have the same header names."""
        async with serve_node(tmp_path) as (_, _, address), connect(address) as client:
            client.send("HEAD", "/v1/status")
            client.send("GET", "/v1/status")
            head_status, head_headers = await client.read_head()
            status, headers, body = await client.read_response()

            assert head_status == 200
            assert head_headers.keys() == headers.keys()
            assert head_headers["content-type"] == "application/json"
            assert status == 200
            assert headers["content-type"] == "application/json"
            assert body.items() >= NODE_INFO.items()

    asyncio.run(compare_head_with_get())


def test_invalid_method_path_or_body_gets_bad_request_problem(tmp_path: Path) -> None:
    cases = [
        (405, "GET", "/v1/peer/heartbeat", b""),
        (400, "POST", "/v1/peer/heartbeat", b"{}"),
        (400, "POST", "/v1/peer/gossip", b"{}"),
        (405, "DELETE", "/v1/status", b""),
        (404, "GET", "/v1/elsewhere", b""),
        (404, "GET", "/v1/else%0Awhere", b""),
        (400, "DELETE", "/v1/checkouts/a%0Ab", b""),
    ]

    async def main() -> None:
        async with serve_node(tmp_path) as (_, _, address), connect(address) as client:
            for expected_status, method, path, body in cases:
                status, headers, problem = await client.request(method, path, body=body)
                assert status == expected_status
                assert headers["content-type"] == "application/problem+json"
                assert problem["type"] == "urn:palclient:problem:bad-request"
                assert problem.items() >= NODE_INFO.items()

    asyncio.run(main())


def test_peer_message_and_its_response_are_delivered_as_events(tmp_path: Path) -> None:
    """The node is its own peer here, so it receives both its heartbeat and the response."""

    def script(event: Event) -> Iterable[Effect] | None:
        return [PeerSend(to=Role.SECONDARY, message=HEARTBEAT)] if isinstance(event, Tick) else None

    async def main() -> None:
        async with serve_node(tmp_path, script) as (node, _, _):
            assert isinstance(call := await node.wait_for_event(PeerCall), PeerCall)
            assert call.message == HEARTBEAT
            assert await node.wait_for_event(PeerReply) == PeerReply(message=HEARTBEAT_RESPONSE)

    asyncio.run(main())


def test_node_gets_tick_no_earlier_than_requested_wake_time(tmp_path: Path) -> None:

    async def main() -> None:
        async with serve_node(tmp_path) as (node, driver, _):
            node.events.clear()
            node.wake_at = now_s() + 0.02
            driver.node_info()  # any event makes the server read `wake_at` again
            await node.wait_for_event(Tick)

            assert now_s() >= node.wake_at

    asyncio.run(main())


def test_sigterm_stops_node_and_signal_handlers_are_restored(tmp_path: Path) -> None:
    original_handlers = signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)

    async def main() -> None:
        async with serve_node(tmp_path) as (node, _, _):
            signal.raise_signal(signal.SIGTERM)
            await node.wait_for_event(Stop)

    try:
        asyncio.run(main())
    finally:
        assert (
            signal.getsignal(signal.SIGTERM),
            signal.getsignal(signal.SIGINT),
        ) == original_handlers


def test_replication_starts_before_disk_flush_and_response_waits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both nodes can then write in parallel, and no response confirms data that could be lost."""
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
        if is_usage_request(event):
            response = Answer(token=event.token, status=200, body={})
            records = AppendRecords(records=(RECORD,), lineage=())
            return [records, response, heartbeat, PeerSend(to=Role.SECONDARY, message=append)]
        return None

    async def check_messages_sent_before_flush() -> None:
        """Record what has been sent when the disk is flushed: only the replication request."""
        async with serve_node(tmp_path, script) as (_, driver, address), connect(address) as client:
            states_at_flush = list[tuple[set[str], int]]()

            def record_state(_disk: NodeStorage) -> None:
                sent_kinds = {kind for _, kind in driver._peers._clients}
                pending_responses = len(driver._response_callbacks)
                states_at_flush.append((sent_kinds, pending_responses))

            driver._disk.open_log(is_new=True)
            monkeypatch.setattr(NodeStorage, "flush", record_state)

            assert (await client.request("GET", "/v1/usage")).status == 200
            # At the flush, only the append had been sent, and the client was still waiting.
            assert ({"append"}, 1) in states_at_flush

    asyncio.run(check_messages_sent_before_flush())


def test_stale_heartbeat_connection_reconnects_others_to_same_peer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A firewall that has dropped one connection to a peer has dropped all of them."""
    reconnected = list[PeerClient]()

    def record_reconnect(client: PeerClient) -> None:
        reconnected.append(client)

    monkeypatch.setattr(PeerClient, "reconnect", record_reconnect)

    async def check_only_same_peer_reconnects() -> None:
        """Reconnect one peer's heartbeat; only that peer's replication connection may follow."""
        async with serve_node(tmp_path) as (_, driver, _):
            heartbeat_client = driver._peers._create_client(Role.SECONDARY, "heartbeat")
            append_client = driver._peers._create_client(Role.SECONDARY, "append")
            driver._peers._create_client(Role.TERTIARY, "append")
            # Only the heartbeat client detects stale connections.
            assert heartbeat_client._stale_timeout_s is not None
            assert append_client._stale_timeout_s is None

            heartbeat_client._on_reconnected()
            assert reconnected == [append_client]

    asyncio.run(check_only_same_peer_reconnects())


@pytest.mark.parametrize(
    "senders, immediate_count",
    [((Role.SECONDARY, Role.TERTIARY), 1), ((Role.TERTIARY, Role.SECONDARY), 2)],
)
def test_redundant_ack_is_delayed_only_if_from_tertiary(
    tmp_path: Path, senders: tuple[Role, Role], immediate_count: int
) -> None:
    """Both standbys acknowledge a replicated write, in the order of ``senders``.

    The first ack commits it, so no client waits for the second. If that is the tertiary's, it is
    delayed so that the master can batch writes to it. Otherwise both are delivered immediately.
    """

    async def check_ack_delivery() -> None:
        """Send one ack per standby; check how many arrive immediately, and their final order."""
        delivered_acks: asyncio.Queue[Role] = asyncio.Queue()

        def record_ack(event: Event) -> None:
            if isinstance(event, PeerReply):
                delivered_acks.put_nowait(event.message.sender)

        async with serve_node(tmp_path, record_ack) as (_, driver, _):
            for sender in senders:
                envelope = {"reply": True, "sender": sender.value, "cluster": "c", "term": 1}
                ack = envelope | {"sent_at": 0.0, "accepted": True, "op": 5}
                driver._on_peer_response("append", json.dumps(ack).encode())
            assert delivered_acks.qsize() == immediate_count
            assert (await delivered_acks.get(), await delivered_acks.get()) == senders

    asyncio.run(check_ack_delivery())

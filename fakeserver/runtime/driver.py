"""The I/O driver that feeds events to a node's state machine and executes its effects.

The clock is read when an event is handled, not when it arrives. After the process is paused, the
event loop delivers old events first, and the node needs the current time to detect that.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import ssl
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import count, filterfalse
from typing import Any, Protocol

from fakeserver.consensus.durable_state import INITIAL_NOOP
from fakeserver.faults.behavior import PeerFilter
from fakeserver.faults.failpoints import FailpointMatcher
from fakeserver.http.server import Cancel, Respond
from fakeserver.model import events, peer_messages
from fakeserver.model.errors import EXIT_FAILED, EXIT_REJECTED
from fakeserver.node.inactive import extract_node_info
from fakeserver.runtime.clock import NodeClock, now_s, wall_s
from fakeserver.runtime.compaction import LogCompactor
from fakeserver.runtime.journal import NodeLogWriter
from fakeserver.runtime.peer_links import PeerClientPool
from fakeserver.runtime.storage import NodeStorage
from palserver.model.requests import ClientCall, Request, Status
from palserver.model.roles import Role
from palserver.model.seats import INITIAL_VERSION, RecordVersion
from palserver.wire import codec

MAX_SLEEP_S = 1.0  # The loop's timers do not count time spent suspended.
MAX_WALL_CLOCK_ERROR_S = 0.1  # The maximum error of the timestamps that the node writes.

DISK_FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT})

REDUNDANT_ACK_DELAY_S = 0.005
"""How long to delay the tertiary's acknowledgment of an operation that is already committed.

No client is waiting for it, and the delay batches the next operations into one message.
"""

LOGGING_EFFECTS = frozenset({events.DebugLine, events.ReportLine, events.JournalLine})
OUTBOUND_EFFECTS = frozenset({events.Answer, events.PeerAnswer, events.PeerSend, events.Halt})
"""Externally visible effects. They run after all writes, so that the writes can be batched."""

log = logging.getLogger("fakeserver")


class StateMachine(Protocol):
    """The logic that a `StateMachineDriver` runs: a `NodeStateMachine` or a stand-in."""

    wake_at: float

    def handle(self, event: events.Event, now: float) -> tuple[events.Effect, ...]:
        """See `NodeStateMachine.handle`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeExitStatus:
    """A node's exit code and reason. The reason is empty after a clean shutdown."""

    reason: str
    exit_code: int


class StateMachineDriver:
    """Feeds events to a node and executes its effects. Use it from one event loop only.

    Attributes:
        filter: Drops or delays peer messages, for fault injection.
        clock: The node's clock, whose rate a fault can change.
        failpoint: The name and matcher of the point at which to call ``crash``.
        on_disk_full: Handles a full disk. If it is None, the node halts.
        on_event_handled: Called after each event.
    """

    def __init__(
        self,
        node: StateMachine,
        *,
        disk: NodeStorage,
        log_writer: NodeLogWriter,
        peers: Mapping[Role, tuple[str, int]],
        peer_timeout_s: float,
        peer_secret: str = "",
        peer_tls: ssl.SSLContext | None = None,
    ) -> None:
        self.filter = PeerFilter()
        self.clock = NodeClock()
        self.failpoint: tuple[str, FailpointMatcher] | None = None
        self.crash: Callable[[], object] = _crash_not_configured
        self.on_disk_full: Callable[[OSError], object] | None = None
        self.on_event_handled: Callable[[], object] | None = None
        self._node = node
        self._disk = disk
        self._log_writer = log_writer
        self._peers = PeerClientPool(
            peers,
            timeout_s=peer_timeout_s,
            secret=peer_secret,
            tls=peer_tls,
            log_writer=log_writer,
            on_response=self._on_peer_response,
        )
        self._tokens = count(1)
        self._response_callbacks: dict[int, Respond] = {}
        self._batch: dict[int, ClientCall] = {}  # Requests from this event loop iteration.
        self._peer_responses: dict[int, peer_messages.Message] = {}
        self._highest_acked = INITIAL_VERSION
        self._timer: asyncio.TimerHandle | None = None
        self._compactor = LogCompactor(disk)
        self._wall_epoch_s = wall_s() - now_s()
        self._last_node_info: dict[str, object] = {}
        self._halted: asyncio.Future[NodeExitStatus] = asyncio.get_running_loop().create_future()
        self._effect_handlers: dict[type[events.Effect], Callable[[Any], None]] = {
            events.Answer: self._respond_to_client,
            events.PeerSend: self._send_to_peer,
            events.PeerAnswer: self._respond_to_peer,
            events.SaveBallot: disk.save_ballot,
            events.OpenLog: lambda effect: disk.open_log(is_new=effect.is_new),
            events.AppendPiece: disk.append,
            events.AdoptPieces: disk.append,
            events.CompactLog: self._compactor.start,
            events.DebugLine: lambda effect: log_writer.debug(effect.text),
            events.ReportLine: lambda effect: log_writer.report(effect.members, now_s()),
            events.JournalLine: lambda effect: self.write_journal(effect.name, effect.facts),
            events.Halt: lambda effect: self.halt(
                effect.reason, EXIT_REJECTED * bool(effect.reason)
            ),
        }

    async def wait_halted(self) -> NodeExitStatus:
        """Wait until the node has halted."""
        return await asyncio.shield(self._halted)

    @property
    def has_halted(self) -> bool:
        """Whether the node has halted."""
        return self._halted.done()

    def handle(self, event: events.Event) -> None:
        """Pass an event to the state machine and execute its effects, halting on fatal errors."""
        epoch_s = wall_s() - now_s()
        if abs(epoch_s - self._wall_epoch_s) > MAX_WALL_CLOCK_ERROR_S:
            # The wall clock jumped, as it often does when NTP synchronizes after boot.
            self._wall_epoch_s = epoch_s
            self.handle(events.ClockSet(wall_epoch_s=epoch_s))
        if self._halted.done():
            return
        try:
            effects = self._node.handle(event, self.clock.now_s())
            if self.failpoint is not None:
                effects = self._crash_at_failpoint(event, effects)
            self._execute(effects)
        except OSError as error:
            # A write failed. The remaining effects may depend on it, so they are skipped.
            if error.errno in DISK_FULL_ERRNOS and self.on_disk_full is not None:
                self.on_disk_full(error)
            else:
                self.halt(f"Cannot write the node's state: {error}.", EXIT_FAILED)
        # After a bug, the node's state is unknown, so it must stop granting seats.
        except Exception:
            log.exception("unexpected error while handling event %r", event)
            self.halt("The node crashed because of a bug in the fake server.", EXIT_FAILED)
        if self._halted.done():
            self._reject_pending(_stopping_error())
        else:
            self._set_timer()
        if self.on_event_handled is not None:
            self.on_event_handled()

    def _execute(self, effects: Iterable[events.Effect]) -> None:
        """Execute effects as a group commit: batch the writes, flush, then send the responses.

        Replication requests are sent before the local flush, so that all nodes write in parallel.
        Client requests that arrive in the meantime share the next flush.
        """
        outbound: list[events.Effect] = []
        pending_writes: list[events.AppendRecords] = []
        for effect in effects:
            if isinstance(effect, events.AppendRecords):
                pending_writes.append(effect)
            elif type(effect) in OUTBOUND_EFFECTS:
                outbound.append(effect)
            else:
                if type(effect) not in LOGGING_EFFECTS:
                    self._write_batch(pending_writes)  # Keep disk operations in order.
                self._effect_handlers[type(effect)](effect)
        self._write_batch(pending_writes)
        for effect in filter(_is_replication, outbound):
            self._effect_handlers[type(effect)](effect)
        self._log_writer.flush()
        # Responses, votes and acknowledgments must not be sent until their state is on disk.
        self._disk.flush()
        for effect in filterfalse(_is_replication, outbound):
            self._effect_handlers[type(effect)](effect)

    def _write_batch(self, effects: list[events.AppendRecords]) -> None:
        """Write the records of several effects in one call, and clear the list."""
        if effects:
            records = tuple(record for effect in effects for record in effect.records)
            lineage = effects[-1].lineage
            effects.clear()
            self._disk.append(events.AppendRecords(records=records, lineage=lineage))

    def replace_node(self, node: StateMachine, error: codec.Refused) -> None:
        """Switch state machines, failing pending requests and discarding queued peer messages."""
        self._node = node
        # Force a `ClockSet` event: the new node's configuration may have a stale epoch.
        self._wall_epoch_s = 0.0
        self._peers.discard_pending()
        self._reject_pending(error)
        self.restart_timer()

    def write_journal(self, name: str, facts: Mapping[str, object]) -> None:
        """Add an entry to the journal."""
        self._log_writer.write_journal(name, facts, now_s())

    def stop(self) -> None:
        """Stop the node gracefully."""
        self._last_node_info = self.node_info()
        self.handle(events.Stop())

    def submit(self, call: ClientCall, respond: Respond) -> Cancel:
        """Queue a client request for the next batch, and return a function that cancels it."""
        self._raise_if_halted()
        token = next(self._tokens)
        self._response_callbacks[token] = respond
        if not self._batch:
            asyncio.get_running_loop().call_soon(self._handle_batch)
        # Copy the call and its long-poll options, adding the token that identifies its response.
        self._batch[token] = ClientCall(
            token=token, request=call.request, park_s=call.park_s, after_term=call.after_term
        )
        return partial(self._cancel_request, token)

    def _handle_batch(self) -> None:
        """Handle the requests from one event loop iteration together, so they share a write."""
        if self.clock.now_s() >= self._node.wake_at:
            # Run overdue timers first, so that a large batch does not delay a heartbeat.
            self.handle(events.Tick())
        calls = tuple(self._batch.values())
        self._batch.clear()
        if len(calls) == 1:
            self.handle(calls[0])
        elif calls:
            self.handle(events.ClientCalls(calls=calls))

    async def execute_request(self, request: Request) -> events.Answer | None:
        """Execute a request without HTTP. Return None if the node halts or is reset first."""
        future = asyncio.get_running_loop().create_future()
        try:
            cancel = self.submit(ClientCall(request=request), future.set_result)
        except codec.Refused:
            return None
        try:
            response = await future
        finally:
            cancel()
        return response if isinstance(response, events.Answer) else None

    def _cancel_request(self, token: int) -> None:
        is_waiting = self._response_callbacks.pop(token, None) is not None
        if self._batch.pop(token, None) is None and is_waiting:
            self.handle(events.ClientGone(token=token))

    def handle_peer_request(self, message: peer_messages.Message) -> peer_messages.Message:
        """Pass a peer's request to the node, and return its response.

        Raises Refused if a simulated network partition drops the request or the response.
        """
        self._raise_if_halted()
        response = None
        if message.sender not in self.filter.lost_from:
            token = next(self._tokens)
            self.handle(events.PeerCall(token=token, message=message))
            response = self._peer_responses.pop(token, None)
        if response is None or message.sender in self.filter.lost_to:
            # Peers ignore error responses, so this looks like packet loss to them.
            raise codec.Refused("The message was lost.", name="no-quorum")
        return response

    def node_info(self) -> dict[str, object]:
        """Return the fields that identify the node in every response."""
        if self._halted.done():
            return self._last_node_info
        return extract_node_info(self.status())

    def status(self) -> Mapping[str, object]:
        """Query the node's status synchronously. Raises Refused if the node has halted."""
        self._raise_if_halted()
        token = next(self._tokens)
        responses: list[events.Answer | codec.Refused] = []
        self._response_callbacks[token] = responses.append
        self.handle(ClientCall(token=token, request=Status()))
        if isinstance(responses[0], codec.Refused):
            raise responses[0]
        return responses[0].body

    def abort(self) -> None:
        """Stop all activity and output immediately, as if the process had been killed."""
        self._response_callbacks.clear()
        self.halt("killed", EXIT_FAILED)
        self._release_resources()

    async def close(self) -> None:
        """Close the connections and files of this node."""
        self._release_resources()
        await asyncio.sleep(0)  # Let the connections close.

    def _release_resources(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._compactor.cancel()
        self._peers.close()
        self._disk.close()
        self._log_writer.close()

    def _reject_pending(self, error: codec.Refused) -> None:
        """Fail all pending client requests with ``error``."""
        self._batch.clear()
        while self._response_callbacks:
            _, respond = self._response_callbacks.popitem()
            respond(error)

    def _crash_at_failpoint(
        self, event: events.Event, effects: tuple[events.Effect, ...]
    ) -> tuple[events.Effect, ...]:
        """Simulate a crash partway through ``effects`` if they match the armed failpoint.

        Returns the effects that remain to be executed: all of them, or none after a crash.
        """
        assert self.failpoint is not None
        name, find_crash_index = self.failpoint
        index = find_crash_index(event, effects)
        if index is None:
            return effects
        self._execute(effects[:index])
        self.failpoint = None
        self.write_journal("failpoint", {"place": name})
        self.crash()
        return ()

    def _raise_if_halted(self) -> None:
        if self._halted.done():
            raise _stopping_error()

    # --- effects ----------------------------------------------------------------------------------

    def _respond_to_client(self, effect: events.Answer) -> None:
        respond = self._response_callbacks.pop(effect.token, None)
        if respond is not None:
            respond(effect)

    def _respond_to_peer(self, effect: events.PeerAnswer) -> None:
        self._peer_responses[effect.token] = effect.message

    def _send_to_peer(self, effect: events.PeerSend) -> None:
        if effect.to not in self.filter.lost_to:
            self._peers.send(effect, self.filter.delay)

    def _on_peer_response(self, kind: str, body: bytes) -> None:
        """Decode a peer's response and pass it on, unless a simulated partition drops it."""
        try:
            message = peer_messages.decode(kind, codec.decode_json_object(body))
        except (ValueError, codec.Refused) as error:
            log.warning("ignoring a malformed response to a %s request: %s", kind, error)
            return
        if message.sender in self.filter.lost_from:
            return
        response = events.PeerReply(message=message)
        is_redundant_ack = False
        if isinstance(message, peer_messages.AppendResponse) and message.accepted:
            version = RecordVersion(message.term, message.op)
            # One follower's ack commits an operation, so no client waits for the second one.
            is_committed = version <= self._highest_acked
            is_redundant_ack = is_committed and message.op > INITIAL_NOOP
            self._highest_acked = max(self._highest_acked, version)
        if is_redundant_ack and message.sender is Role.TERTIARY:
            # The third node never becomes master, so it may lag. Delaying its ack lets more
            # operations accumulate for its next append request.
            loop = asyncio.get_running_loop()
            loop.call_later(REDUNDANT_ACK_DELAY_S, self._handle_delayed, self._node, response)
        else:
            self.handle(response)

    def _handle_delayed(self, node: StateMachine, response: events.PeerReply) -> None:
        if node is self._node:
            self.handle(response)

    def halt(self, reason: str, exit_code: int) -> None:
        """Mark the node as halted. Only the first reason and exit code are kept."""
        if not self._halted.done():
            self._halted.set_result(NodeExitStatus(reason=reason, exit_code=exit_code))

    # --- timers -----------------------------------------------------------------------------------

    def set_clock_rate(self, rate: float) -> None:
        """Run the node's clock at ``rate`` times real time, to simulate clock drift."""
        self.clock.set_rate(rate)
        self.restart_timer()

    def restart_timer(self) -> None:
        """Reschedule the timer after the state machine or the clock rate has changed."""
        if self._timer is not None:
            self._timer.cancel()
        self._set_timer()

    def _set_timer(self) -> None:
        """Make sure that a timer fires by the state machine's next deadline."""
        delay_s = min(max(self.clock.seconds_until(self._node.wake_at), 0.0), MAX_SLEEP_S)
        loop = asyncio.get_running_loop()
        due = loop.time() + delay_s
        if self._timer is not None:
            if self._timer.when() <= due and not self._timer.cancelled():
                return  # An early timer reschedules itself, so most requests need no new one.
            self._timer.cancel()
        self._timer = loop.call_at(due, self._on_timer)

    def _on_timer(self) -> None:
        """Run the state machine's timers if they are due, or else go back to sleep."""
        self._timer = None
        # Only the master logs periodic timestamps. The line is flushed with the next event.
        if self._log_writer.is_timestamp_due() and self._is_master():
            self._log_writer.add_timestamp()
        if self.clock.now_s() >= self._node.wake_at:
            self.handle(events.Tick())
        else:
            self._set_timer()

    def _is_master(self) -> bool:
        return not self.has_halted and self.status()["state"] == "master"


def _is_replication(effect: events.Effect) -> bool:
    """Whether this sends an append request, the only message that may precede the flush."""
    return isinstance(effect, events.PeerSend) and effect.message.kind == "append"


def _crash_not_configured() -> None:
    raise RuntimeError("set `crash` before `failpoint`")


def _stopping_error() -> codec.Refused:
    return codec.Refused("This node is stopping.", name="no-quorum")

"""Drive one node: pass events to it, and execute the effects that it returns.

Contains no policy. ``NodeDriver`` passes every event to the node with a fresh reading of the clock,
and executes the effects in order. After a freeze, the event loop delivers old events first. The
fresh reading shows the node how late they are.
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

from fakeserver.consensus.durable_state import BARRIER_OP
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

MAX_SLEEP_S = 1.0  # the loop's timers do not count the time the machine sleeps
MAX_WALL_CLOCK_ERROR_S = 0.1  # the largest error of the dates that the node writes

DISK_FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT})

REDUNDANT_ACK_DELAY_S = 0.005
"""How long the tertiary's acknowledgement waits if it is the second one.

No client needs it, and the tertiary gets the operations of this time in one message.
"""

LOGGING_EFFECTS = frozenset({events.DebugLine, events.ReportLine, events.JournalLine})
OUTBOUND_EFFECTS = frozenset({events.Answer, events.PeerAnswer, events.PeerSend, events.Halt})
"""Effects that others notice. They follow all writes, so that the writes can be combined."""

log = logging.getLogger("fakeserver")


class StateMachine(Protocol):
    """Decides for a ``NodeDriver``: a ``Node``, or a replacement in tests."""

    wake_at: float

    def handle(self, event: events.Event, now: float) -> tuple[events.Effect, ...]:
        """See ``Node.handle``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeExitStatus:
    """Why a node has ended (empty after an orderly stop), and its exit code."""

    reason: str
    exit_code: int


class NodeDriver:
    """Executes the effects of a node in order, and passes events to it.

    All calls must come from one event loop.

    Faults set the public attributes (F). ``filter`` drops or delays messages between nodes.
    ``clock`` is the node's clock. ``failpoint`` and ``die`` end the node at a given effect.
    ``when_full`` handles a full disk; if it is None, the node ends. ``when_handled`` is called
    after each event.
    """

    def __init__(
        self,
        node: StateMachine,
        *,
        disk: NodeStorage,
        recorder: NodeLogWriter,
        peers: Mapping[Role, tuple[str, int]],
        peer_timeout_s: float,
        peer_secret: str = "",
        peer_tls: ssl.SSLContext | None = None,
    ) -> None:
        self.filter = PeerFilter()
        self.clock = NodeClock()
        self.failpoint: tuple[str, FailpointMatcher] | None = None
        self.crash: Callable[[], object] = _die_is_not_set
        self.on_disk_full: Callable[[OSError], object] | None = None
        self.on_event_handled: Callable[[], object] | None = None
        self._node = node
        self._disk = disk
        self._recorder = recorder
        self._peers = PeerClientPool(
            peers,
            timeout_s=peer_timeout_s,
            secret=peer_secret,
            tls=peer_tls,
            recorder=recorder,
            on_response=self._on_peer_response,
        )
        self._tokens = count(1)
        self._response_callbacks: dict[int, Respond] = {}
        self._batch: dict[int, ClientCall] = {}
        self._peer_answers: dict[int, peer_messages.Message] = {}
        self._acknowledged = INITIAL_VERSION
        self._timer: asyncio.TimerHandle | None = None
        self._compaction = LogCompactor(disk)
        self._wall_epoch_s = wall_s() - now_s()
        self._last_info: dict[str, object] = {}
        self._halted: asyncio.Future[NodeExitStatus] = asyncio.get_running_loop().create_future()
        self._actions: dict[type[events.Effect], Callable[[Any], None]] = {
            events.Answer: self._answer,
            events.PeerSend: self._send,
            events.PeerAnswer: self._answer_peer,
            events.SaveBallot: disk.save_ballot,
            events.OpenLog: lambda effect: disk.open_log(is_new=effect.is_new),
            events.AppendPiece: disk.append,
            events.AdoptPieces: disk.append,
            events.CompactLog: self._compaction.start,
            events.DebugLine: lambda effect: recorder.debug(effect.text),
            events.ReportLine: lambda effect: recorder.report(effect.members, now_s()),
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
        """Pass an event to the node, and execute the effects."""
        epoch_s = wall_s() - now_s()
        if abs(epoch_s - self._wall_epoch_s) > MAX_WALL_CLOCK_ERROR_S:
            # Many machines get the right time only after they have started their servers.
            self._wall_epoch_s = epoch_s
            self.handle(events.ClockSet(wall_epoch_s=epoch_s))
        if self._halted.done():
            return
        try:
            effects = self._node.handle(event, self.clock.now_s())
            if self.failpoint is not None:
                effects = self._stop_at_failpoint(event, effects)
            self._execute(effects)
        except OSError as error:
            # The disk is full or broken. Effects that depend on the write must not be executed.
            if error.errno in DISK_FULL_ERRNOS and self.on_disk_full is not None:
                self.on_disk_full(error)
            else:
                self.halt(f"The state cannot be written: {error}.", EXIT_FAILED)
        # A defect of this package: a node in an unknown state must not grant seats.
        except Exception:
            log.exception("the node failed on event %r", event)
            self.halt("The node failed; this is a defect of the fake server.", EXIT_FAILED)
        if self._halted.done():
            self._refuse_pending(_stopping())
        else:
            self._set_timer()
        if self.on_event_handled is not None:
            self.on_event_handled()

    def _execute(self, effects: Iterable[events.Effect]) -> None:
        """Write with as few calls as possible, then answer and send.

        A master's records go to the other nodes before it flushes its own log, so that all disks
        work at the same time. Requests that arrive meanwhile share the next flush.
        """
        last: list[events.Effect] = []
        written: list[events.AppendRecords] = []
        for effect in effects:
            if isinstance(effect, events.AppendRecords):
                written.append(effect)
            elif type(effect) in OUTBOUND_EFFECTS:
                last.append(effect)
            else:
                if type(effect) not in LOGGING_EFFECTS:
                    self._append(written)
                self._actions[type(effect)](effect)
        self._append(written)
        for effect in filter(_is_append, last):
            self._actions[type(effect)](effect)
        self._recorder.flush()
        # Flush before any answer, vote or acknowledgement leaves: each promises stored state (E7).
        self._disk.flush()
        for effect in filterfalse(_is_append, last):
            self._actions[type(effect)](effect)

    def _append(self, effects: list[events.AppendRecords]) -> None:
        """Write the records of several effects in one call, and forget the effects."""
        if effects:
            records = tuple(record for effect in effects for record in effect.records)
            lineage = effects[-1].lineage
            effects.clear()
            self._disk.append(events.AppendRecords(records=records, lineage=lineage))

    def replace_node(self, node: StateMachine, why: codec.Refused) -> None:
        """Continue with another node. Refuse pending requests, and drop pending messages."""
        self._node = node
        # Force a `ClockSet` event: the new node's configuration may have a stale epoch.
        self._wall_epoch_s = 0.0
        self._peers.discard_pending()
        self._refuse_pending(why)
        self.restart_timer()

    def write_journal(self, name: str, facts: Mapping[str, object]) -> None:
        """Add an entry to the journal."""
        self._recorder.write_journal(name, facts, now_s())

    def stop(self) -> None:
        """Stop the node gracefully."""
        self._last_info = self.node_info()
        self.handle(events.Stop())

    def submit(self, call: ClientCall, respond: Respond) -> Cancel:
        """See ``Endpoint.begin``."""
        self._refuse_when_halted()
        token = next(self._tokens)
        self._response_callbacks[token] = respond
        if not self._batch:
            asyncio.get_running_loop().call_soon(self._handle_arrived)
        self._batch[token] = ClientCall(
            token=token, request=call.request, park_s=call.park_s, after_term=call.after_term
        )
        return partial(self._give_up, token)

    def _handle_arrived(self) -> None:
        """Handle the requests of one turn of the event loop together."""
        if self.clock.now_s() >= self._node.wake_at:
            # A heartbeat must not wait until a hundred checkouts are decided.
            self.handle(events.Tick())
        calls = tuple(self._batch.values())
        self._batch.clear()
        if len(calls) == 1:
            self.handle(calls[0])
        elif calls:
            self.handle(events.ClientCalls(calls=calls))

    async def execute_request(self, request: Request) -> events.Answer | None:
        """Answer a request of this process, or return None if the node halts or is reset."""
        answered = asyncio.get_running_loop().create_future()
        try:
            give_up = self.submit(ClientCall(request=request), answered.set_result)
        except codec.Refused:
            return None
        try:
            answer = await answered
        finally:
            give_up()
        return answer if isinstance(answer, events.Answer) else None

    def _give_up(self, token: int) -> None:
        is_waiting = self._response_callbacks.pop(token, None) is not None
        if self._batch.pop(token, None) is None and is_waiting:
            self.handle(events.ClientGone(token=token))

    def handle_peer_request(self, message: peer_messages.Message) -> peer_messages.Message:
        """Return the node's reply to a peer's message. Raises Refused if either is lost."""
        self._refuse_when_halted()
        reply = None
        if message.sender not in self.filter.lost_from:
            token = next(self._tokens)
            self.handle(events.PeerCall(token=token, message=message))
            reply = self._peer_answers.pop(token, None)
        if reply is None or message.sender in self.filter.lost_to:
            # A peer ignores every status but 200.
            raise codec.Refused("The message was lost.", name="no-quorum")
        return reply

    def node_info(self) -> dict[str, object]:
        """Return the members that every reply contains."""
        if self._halted.done():
            return self._last_info
        return extract_node_info(self.status())

    def status(self) -> Mapping[str, object]:
        """Return the status of the node. Raises Refused if the node has halted."""
        self._refuse_when_halted()
        token = next(self._tokens)
        answers: list[events.Answer | codec.Refused] = []
        self._response_callbacks[token] = answers.append
        self.handle(ClientCall(token=token, request=Status()))
        if isinstance(answers[0], codec.Refused):
            raise answers[0]
        return answers[0].body

    def abort(self) -> None:
        """Stop all activity and output at once, as if the process had been killed."""
        self._response_callbacks.clear()
        self.halt("killed", EXIT_FAILED)
        self._release()

    async def close(self) -> None:
        """Close the connections and files of this node."""
        self._release()
        await asyncio.sleep(0)  # lets the connections close

    def _release(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._compaction.cancel()
        self._peers.close()
        self._disk.close()
        self._recorder.close()

    def _refuse_pending(self, why: codec.Refused) -> None:
        """Refuse all pending requests."""
        self._batch.clear()
        while self._response_callbacks:
            self._response_callbacks.popitem()[1](why)

    def _stop_at_failpoint(
        self, event: events.Event, effects: tuple[events.Effect, ...]
    ) -> tuple[events.Effect, ...]:
        """End the node if these effects reach the failpoint, after the effects before it."""
        assert self.failpoint is not None
        name, find = self.failpoint
        index = find(event, effects)
        if index is None:
            return effects
        self._execute(effects[:index])
        self.failpoint = None
        self.write_journal("failpoint", {"place": name})
        self.crash()
        return ()

    def _refuse_when_halted(self) -> None:
        if self._halted.done():
            raise _stopping()

    # --- effects ----------------------------------------------------------------------------------

    def _answer(self, effect: events.Answer) -> None:
        respond = self._response_callbacks.pop(effect.token, None)
        if respond is not None:
            respond(effect)

    def _answer_peer(self, effect: events.PeerAnswer) -> None:
        self._peer_answers[effect.token] = effect.message

    def _send(self, effect: events.PeerSend) -> None:
        if effect.to not in self.filter.lost_to:
            self._peers.send(effect, self.filter.delay)

    def _on_peer_response(self, kind: str, body: bytes) -> None:
        try:
            message = peer_messages.decode(kind, codec.decode_json_object(body))
        except (ValueError, codec.Refused) as error:
            log.warning("ignored an unreadable reply to a %s message: %s", kind, error)
            return
        if message.sender in self.filter.lost_from:
            return
        reply = events.PeerReply(message=message)
        is_second = False
        if isinstance(message, peer_messages.AppendResponse) and message.accepted:
            version = RecordVersion(message.term, message.op)
            is_second = version <= self._acknowledged and message.op > BARRIER_OP
            self._acknowledged = max(self._acknowledged, version)
        if is_second and message.sender is Role.TERTIARY:
            loop = asyncio.get_running_loop()
            loop.call_later(REDUNDANT_ACK_DELAY_S, self._handle_late, self._node, reply)
        else:
            self.handle(reply)

    def _handle_late(self, node: StateMachine, reply: events.PeerReply) -> None:
        if node is self._node:
            self.handle(reply)

    def halt(self, reason: str, exit_code: int) -> None:
        """Halt, for this reason."""
        if not self._halted.done():
            self._halted.set_result(NodeExitStatus(reason=reason, exit_code=exit_code))

    # --- time -------------------------------------------------------------------------------------

    def set_clock_rate(self, rate: float) -> None:
        """Run the node's clock ``rate`` times as fast from now on (F)."""
        self.clock.set_rate(rate)
        self.restart_timer()

    def restart_timer(self) -> None:
        """Set the timer again, after a change of the node or its clock."""
        if self._timer is not None:
            self._timer.cancel()
        self._set_timer()

    def _set_timer(self) -> None:
        delay_s = min(max(self.clock.seconds_until(self._node.wake_at), 0.0), MAX_SLEEP_S)
        loop = asyncio.get_running_loop()
        due = loop.time() + delay_s
        if self._timer is not None:
            if self._timer.when() <= due and not self._timer.cancelled():
                return  # it fires in time and checks again, so most requests need no new timer
            self._timer.cancel()
        self._timer = loop.call_at(due, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        # Only a master has a debug log (T6). The next event writes the line.
        if self._recorder.is_timestamp_due() and self._is_master():
            self._recorder.add_timestamp()
        if self.clock.now_s() >= self._node.wake_at:
            self.handle(events.Tick())
        else:
            self._set_timer()

    def _is_master(self) -> bool:
        return not self.has_halted and self.status()["state"] == "master"


def _is_append(effect: events.Effect) -> bool:
    """Whether it sends a master's records. All other messages may promise what is on the disk."""
    return isinstance(effect, events.PeerSend) and effect.message.kind == "append"


def _die_is_not_set() -> None:
    raise RuntimeError("set `die` before `failpoint`")


def _stopping() -> codec.Refused:
    return codec.Refused("This node is stopping.", name="no-quorum")

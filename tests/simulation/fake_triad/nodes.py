"""Runs a fakeserver node with a simulated disk, clock and process."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from itertools import filterfalse
from typing import TYPE_CHECKING, Any

from fakeserver.consensus.states import ReplicaState
from fakeserver.model import peer_messages
from fakeserver.model.events import (
    AdoptPieces,
    Answer,
    AppendPiece,
    AppendRecords,
    ClientGone,
    CompactLog,
    DebugLine,
    DiskImage,
    Effect,
    Event,
    Halt,
    JournalLine,
    OpenLog,
    PeerAnswer,
    PeerCall,
    PeerReply,
    PeerSend,
    SaveBallot,
    Stop,
    Tick,
)
from fakeserver.model.node_config import FakeNodeConfig
from fakeserver.model.table_log import LogEntry, TableLogReplayer
from fakeserver.node.node import NodeStateMachine
from fakeserver.runtime import driver
from palserver.model import seats
from palserver.model.requests import Checkout
from palserver.wire import codec
from tests.simulation.engine.descriptions import describe_response
from tests.simulation.engine.nodes import RESET, ReplyCallback, RequestKey, decode_call
from tests.simulation.engine.shortcuts import UnencodedRequest

if TYPE_CHECKING:
    from palclient.core.flow import HttpRequest
    from tests.simulation.engine.world import DiscreteEventSimulator, DriftingClock

SERVING_STATES = (ReplicaState.SERVING, ReplicaState.DRAINING)
LOG_EFFECTS = (OpenLog, AppendRecords, AppendPiece, AdoptPieces, CompactLog)
JOURNAL_TEMPLATES = {
    "stood": "requests votes in term {term}",
    "voted": "votes for the {for} in term {term}",
    "elected": "has the votes for term {term} and sends its table to a second node",
    "serving": "serves as master in term {term}",
    "deposed": "stops being master in term {term}: {reason}",
    "handed_over": "hands over to the {to}, which may lead in term {term}",
    "expired": "frees {seats} expired seats",
}


class SimulatedDisk:
    """The data that outlives a process.

    ``flushed`` counts the log entries that survive a power cut. With ``fsync``, that is all but
    those of a flush in progress. The ballot is always flushed (E7).
    """

    def __init__(self, *, fsync: bool) -> None:
        self.fsync = fsync
        self.ballot: SaveBallot | None = None
        self.entries: list[LogEntry] = []
        self.flushed = 0
        self.must_flush = False
        self.may_lack_records = False
        self.has_lost_records = False  # ever

    def write(self, effect: LogEntry | OpenLog | CompactLog) -> None:
        """Open, append to or compact the log.

        Without ``fsync``, a power cut may lose all of a new log.
        """
        if isinstance(effect, OpenLog):
            self.may_lack_records = False
            if effect.is_new:
                self.entries = []
                self.flushed = 0
        elif not isinstance(effect, CompactLog):
            self.entries.append(effect)
        elif not self.fsync:
            self.entries = [AppendRecords(records=effect.records, lineage=effect.lineage)]
            self.flushed = 0

        # Borrowed seats are flushed even without fsync. `AdoptPieces` completes a table transfer,
        # whose seats are in earlier entries.
        written = self.entries if isinstance(effect, AdoptPieces) else [effect]
        self.must_flush |= any(
            seats.has_borrowed_seat(getattr(entry, "records", ())) for entry in written
        )

    def save_ballot(self, ballot: SaveBallot) -> None:
        """Store the term and vote. Flush the log first, since the ballot may call it complete."""
        self.flush()
        self.ballot = ballot

    def flush(self) -> None:
        """Make the log durable if fsync is enabled or a borrowed seat was written."""
        if self.fsync or self.must_flush:
            self.flushed = len(self.entries)
        self.must_flush = False

    def lose_power(self, keep: int) -> None:
        """Reboot the machine: of the unflushed entries, the first ``keep`` are left."""
        surviving = self.entries[: self.flushed + keep]
        if not self.fsync:
            self.has_lost_records |= len(surviving) < len(self.entries)
            self.may_lack_records = True
        self.entries = surviving
        self.flushed = len(surviving)

    def image(self) -> DiskImage:
        """Return what a process reads at its start."""
        log = TableLogReplayer()
        for entry in self.entries:
            log.apply(entry)
        return DiskImage(
            ballot=self.ballot,
            records=tuple(log.records.values()),
            lineage=log.lineage,
            may_lack_records=self.may_lack_records,
        )


class SimulatedNodeProcess:
    """A fakeserver node whose process can crash, freeze or lose power.

    ``after_step`` is called after each event. ``use_codecs`` encodes responses and peer messages. A
    flush takes 50% to 100% of ``flush_s``, during which new records travel to the other nodes and
    the process is blocked.
    """

    def __init__(
        self,
        config: FakeNodeConfig,
        world: DiscreteEventSimulator,
        clock: DriftingClock,
        *,
        fsync: bool,
        use_codecs: bool,
        flush_s: float = 0.0,
    ) -> None:
        self.config = config
        self.name = config.role.value
        self.world = world
        self.clock = clock
        self.disk = SimulatedDisk(fsync=fsync)
        self.use_codecs = use_codecs
        self.flush_s = flush_s
        # If set, the next flush ends in a power cut that this many of its entries survive.
        self.entries_surviving_flush: int | None = None
        self.peers: dict[object, SimulatedNodeProcess] = {}
        self.node: NodeStateMachine | None = None
        self.is_paused = False
        self.start_count = 0
        # If set, the node crashes after this many effects of its next step.
        self.crash_after_effects: int | None = None
        self.after_step: Callable[[SimulatedNodeProcess, tuple[Effect, ...]], None] = (
            lambda _node, _effects: None
        )
        self._inbox: list[Event] = []
        # Effects that wait for the current flush, or None if there is no flush.
        self._deferred_effects: tuple[Effect, ...] | None = None
        self._last_token = 0
        self._open_requests: dict[int, tuple[RequestKey, ReplyCallback]] = {}
        self._disconnected: set[RequestKey] = set()
        self._checkout_ids: dict[RequestKey, str] = {}
        # IDs of checkouts that arrived or were served after their client had stopped waiting.
        self.late_checkout_ids: set[str] = set()
        self._peer_callbacks: dict[int, Callable[[peer_messages.Message], None]] = {}
        # Other effects are ignored.
        self._effect_handlers: dict[type[Effect], Callable[[Any], None]] = {
            PeerAnswer: self._respond_to_peer,
            PeerSend: self._send_to_peer,
            Answer: self._respond_to_client,
            SaveBallot: self._save_ballot,
            **dict.fromkeys(LOG_EFFECTS, self._write),
            Halt: self._halt,
            DebugLine: lambda effect: self.world.record(self.name, f"log: {effect.text}"),
            JournalLine: lambda effect: self.world.record(
                self.name, describe_journal_entry(effect)
            ),
        }
        self._timer_at = float("inf")

    @property
    def local_now(self) -> float:
        """Return the time on this node's clock."""
        return self.clock.to_local(self.world.now)

    @property
    def term(self) -> int:
        """Return the current term."""
        return self.node._replica.ballot.term if self.node is not None else 0

    @property
    def table(self) -> seats.SeatTable:
        """The node's seat table."""
        return self.node._replica.durable.table

    @property
    def may_serve(self) -> bool:
        """Whether the node would respond as master now or, if frozen, on resuming."""
        if self.node is None:
            return False
        replica = self.node._replica
        return replica.state in SERVING_STATES and self.local_now < replica.lease_until

    @property
    def accepts_connections(self) -> bool:
        """Whether its port accepts connections, as it does even while the process is frozen."""
        return self.node is not None

    @property
    def is_up(self) -> bool:
        """Return whether the process runs."""
        return self.node is not None and not self.is_paused

    @property
    def is_blocked(self) -> bool:
        """Return whether the process waits for its disk, and reads no message."""
        return self._deferred_effects is not None

    # --- process ---

    def start(self) -> None:
        """Start the process from the contents of the disk."""
        if self.node is not None:
            return
        self.start_count += 1
        self._timer_at = float("inf")
        self.world.record(self.name, "starts")
        self.node = NodeStateMachine(self.config, self.disk.image(), self.local_now)
        self._set_timer()

    def crash(self, *, power_cut: bool = False, keep: int = 0) -> None:
        """Kill the process; a power cut also loses all but ``keep`` of the unflushed records."""
        if self.node is None:
            return
        self.world.record(self.name, "loses power" if power_cut else "is killed")
        self.node = None
        self.is_paused = False
        self._deferred_effects = None
        self._inbox.clear()
        if not power_cut:
            for _, reply in self._open_requests.values():
                reply(RESET, b"")
        self._open_requests.clear()
        self._peer_callbacks.clear()
        if power_cut:
            self.disk.lose_power(keep)

    def pause(self) -> None:
        """Stop the process as SIGSTOP does."""
        if self.is_up:
            self.world.record(self.name, "is frozen")
            self.is_paused = True

    def resume(self) -> None:
        """Continue the process as SIGCONT does.

        It reads everything that arrived meanwhile, at the current time of its clock.
        """
        if self.node is None or not self.is_paused:
            return
        self.world.record(self.name, "is thawed")
        self.is_paused = False
        if not self.is_blocked:
            self._read_inbox()

    def stop(self) -> None:
        """Shut down gracefully, handing over the master role (E6)."""
        self.world.record(self.name, "is ordered to stop")
        self.handle(Stop())

    def _read_inbox(self) -> None:
        inbox = self._inbox
        self._inbox = []
        for event in inbox:
            self.handle(event)
        self._fire_timer(self.start_count)

    # --- incoming requests and messages ---

    def receive_request(
        self, key: RequestKey, request: HttpRequest | UnencodedRequest, reply: ReplyCallback
    ) -> None:
        """Receive a client's request."""
        call = request.call if isinstance(request, UnencodedRequest) else decode_call(request)
        self._last_token += 1
        self._open_requests[self._last_token] = key, reply
        token = self._last_token
        self.handle(replace(call, token=token))
        if isinstance(call.request, Checkout):
            self._checkout_ids[key] = call.request.id
        if key in self._disconnected:  # The client disconnected while the request was in transit.
            self._close_connection(key)

    def on_disconnect(self, key: RequestKey) -> None:
        """Handle the closed connection of a request, which may not have arrived yet."""
        self._disconnected.add(key)
        self._close_connection(key)

    def _close_connection(self, key: RequestKey) -> None:
        """Tell the node that the client of this request has disconnected."""
        tokens = [
            token for token, (request_key, _) in self._open_requests.items() if request_key == key
        ]

        # A checkout that is not waiting in a long poll can no longer be cancelled. Record it, so
        # that the checker does not blame the client for the abandoned seat.
        if (
            key in self._checkout_ids
            and self.node is not None
            and not any(token in self.node._long_polls.requests for token in tokens)
        ):
            self.late_checkout_ids.add(self._checkout_ids[key])

        for token in tokens:
            # The request is already gone if the node crashed in an earlier iteration.
            if self._open_requests.pop(token, None) is not None:
                self.handle(ClientGone(token=token))

    def receive_peer_message(
        self, message: peer_messages.Message, reply: Callable[[peer_messages.Message], None]
    ) -> None:
        """Receive a peer's message."""
        if self.node is None:
            return
        self._last_token += 1
        self._peer_callbacks[self._last_token] = reply
        self.handle(PeerCall(token=self._last_token, message=self._codec_round_trip(message)))

    def handle(self, event: Event, *, not_before: float = 0.0) -> None:
        """Pass an event to the node and execute its effects, or queue it if the node cannot run.

        ``not_before`` is the earliest time that the node may see, so that rounding errors cannot
        make a timer fire early.
        """
        if self.node is None:
            return
        if self.is_paused or self.is_blocked:
            self._inbox.append(event)
            return

        effects = self.node.handle(event, max(self.clock.to_local(self.world.now), not_before))
        effects_before_crash = self.crash_after_effects
        self.crash_after_effects = None
        if effects_before_crash is not None:
            self._apply_effects(effects[:effects_before_crash])
        elif not any(isinstance(effect, LOG_EFFECTS) for effect in effects):
            self._apply_effects(effects)
        elif self.flush_s:
            # The step writes to a slow disk, so its responses must wait for the flush.
            self._begin_flush(effects)
        else:
            self._apply_effects(effects)
            self.disk.flush()

        self.after_step(self, effects)
        if effects_before_crash is not None:
            self.crash()
        elif self.node is not None:
            self._set_timer()

    def _apply_effects(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            handler = self._effect_handlers.get(type(effect))
            if handler is not None:
                handler(effect)

    def _begin_flush(self, effects: tuple[Effect, ...]) -> None:
        """Start a slow disk flush, ordering the effects as the product's driver does.

        Local writes and replication happen now. All other messages wait until the flush finishes.
        """
        outbound = [effect for effect in effects if type(effect) in driver.OUTBOUND_EFFECTS]
        self._apply_effects(
            effect for effect in effects if type(effect) not in driver.OUTBOUND_EFFECTS
        )
        self._apply_effects(filter(driver._is_replication, outbound))
        self._deferred_effects = tuple(filterfalse(driver._is_replication, outbound))
        flush_s = self.flush_s * (1 + self.world.rng.random()) / 2
        self.world.after(
            flush_s, partial(self._end_flush, self.start_count, self._deferred_effects)
        )

    def _end_flush(self, start_count: int, deferred: tuple[Effect, ...]) -> None:
        """Apply the deferred effects, unless a power cut is scheduled for this flush."""
        if self.node is None or start_count != self.start_count:
            return
        keep = self.entries_surviving_flush
        self.entries_surviving_flush = None
        if keep is not None:
            self.crash(power_cut=True, keep=keep)
        elif self.is_paused:
            self.world.after(self.flush_s, partial(self._end_flush, start_count, deferred))
        else:
            self.disk.flush()
            self._deferred_effects = None
            self._apply_effects(deferred)
            self._read_inbox()

    # --- effects ---

    def _respond_to_peer(self, effect: PeerAnswer) -> None:
        self._peer_callbacks.pop(effect.token)(effect.message)

    def _write(self, effect: LogEntry | OpenLog | CompactLog) -> None:
        self.disk.write(effect)

    def _save_ballot(self, effect: SaveBallot) -> None:
        self.disk.save_ballot(effect)

    def _halt(self, effect: Halt) -> None:
        self.world.record(self.name, f"halts {effect.reason}")
        self.node = None

    def _respond_to_client(self, effect: Answer) -> None:
        if effect.token not in self._open_requests:
            return
        (client_name, _), reply = self._open_requests.pop(effect.token)
        body = effect.body
        if self.use_codecs:
            body = codec.write_reply(effect.status, effect.body).body
        self.world.record(self.name, describe_response(client_name, effect.status, effect.body))
        reply(effect.status, body)

    def _send_to_peer(self, effect: PeerSend) -> None:
        target = self.peers[effect.to]

        def reply(message: peer_messages.Message) -> None:
            self.world.send(
                target.name,
                self.name,
                lambda: self.handle(PeerReply(message=self._codec_round_trip(message))),
            )

        self.world.send(
            self.name, target.name, lambda: target.receive_peer_message(effect.message, reply)
        )

    def _codec_round_trip(self, message: peer_messages.Message) -> peer_messages.Message:
        return (
            peer_messages.decode(message.kind, peer_messages.encode(message))
            if self.use_codecs
            else message
        )

    def _set_timer(self) -> None:
        assert self.node is not None
        wake_at = self.node.wake_at
        if wake_at < self._timer_at:
            self._timer_at = wake_at
            self.world.at(self.clock.to_true(wake_at), partial(self._fire_timer, self.start_count))

    def _fire_timer(self, start_count: int) -> None:
        """Tick the node if it is due. Timers from before a restart are ignored."""
        if self.node is None or start_count != self.start_count or self.is_paused:
            return
        self._timer_at = float("inf")
        if self.local_now >= self.node.wake_at - 1e-9:
            self.handle(Tick(), not_before=self.node.wake_at)
        else:
            self._set_timer()


def describe_journal_entry(entry: JournalLine) -> str:
    """Describe an entry of a node's journal."""
    template = JOURNAL_TEMPLATES.get(entry.name)
    return template.format_map(entry.facts) if template else f"{entry.name} {dict(entry.facts)}"

"""The simulated triad: the product's own nodes.

Each has a disk, a clock and a process that can crash or be stopped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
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
from palserver.licensing.tracking.queue import is_queue_record
from palserver.licensing.tracking.sharing import is_group_member
from palserver.model import seats
from palserver.model.requests import Checkout, ClientCall
from palserver.wire import codec
from tests.simulation.fake_triad.descriptions import answered, happened
from tests.simulation.fake_triad.shortcuts import Carried

if TYPE_CHECKING:
    from palclient.core.flow import HttpRequest
    from tests.simulation.fake_triad.world import Clock, World

SERVING = (ReplicaState.SERVING, ReplicaState.DRAINING)
LOGGED = (OpenLog, AppendRecords, AppendPiece, AdoptPieces, CompactLog)
RESET = 0  # in place of a status: the process died, and the system closed its connections
Body = bytes | Mapping[str, object]  # a mapping where the wire's codecs are left out
Reply = Callable[[int, Body], object]
Key = tuple[str, int]  # a client's name and the number of its request


class Disk:
    """The data that outlives a process.

    ``flushed`` counts the entries of the log that a power cut leaves. With ``fsync`` it lacks only
    those of a turn whose flush has not ended. The ballot is always flushed (E7).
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
        """Continue the log, append to it, or replace it by the table.

        Without ``fsync`` a power cut may lose all of a new log.
        """
        if isinstance(effect, OpenLog):
            self.may_lack_records = False
            if effect.is_new:
                self.entries, self.flushed = [], 0
        elif not isinstance(effect, CompactLog):
            self.entries.append(effect)
        elif not self.fsync:
            self.entries = [AppendRecords(records=effect.records, lineage=effect.lineage)]
            self.flushed = 0
        # What is about borrowed seats is flushed in any case (B1).
        written = self.entries if isinstance(effect, AdoptPieces) else [effect]
        self.must_flush |= any(
            seats.has_borrowed_seat(getattr(entry, "records", ())) for entry in written
        )

    def save_ballot(self, ballot: SaveBallot) -> None:
        """Replace the ballot, which may say that the log is complete."""
        self.flush()
        self.ballot = ballot

    def flush(self) -> None:
        """Flush the log, if a power cut must not lose what the last turn wrote."""
        if self.fsync or self.must_flush:
            self.flushed = len(self.entries)
        self.must_flush = False

    def lose_power(self, keep: int) -> None:
        """Reboot the machine: of the unflushed entries, the first ``keep`` are left."""
        left = self.entries[: self.flushed + keep]
        if not self.fsync:
            self.has_lost_records |= len(left) < len(self.entries)
            self.may_lack_records = True
        self.entries, self.flushed = left, len(left)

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


class VirtualNode:
    """One node.

    ``after_turn`` is called after each of its decisions; ``uses_wire`` sends answers and peer
    messages through their codecs. A flush takes ``flush_s``, or down to half of it. Meanwhile the
    new records are on their way to the other nodes, and the process does nothing else.
    """

    def __init__(
        self,
        config: FakeNodeConfig,
        world: World,
        clock: Clock,
        *,
        fsync: bool,
        uses_wire: bool,
        flush_s: float = 0.0,
    ) -> None:
        self.config = config
        self.name = config.role.value
        self.world = world
        self.clock = clock
        self.disk = Disk(fsync=fsync)
        self.uses_wire = uses_wire
        self.flush_s = flush_s
        # Whether the next flush ends with a power cut, and how many of its entries are left.
        self.keep_in_flush: int | None = None
        self.peers: dict[object, VirtualNode] = {}
        self.node: NodeStateMachine | None = None
        self.is_paused = False
        self.start_count = 0
        # How many effects of the next turn are executed before the node crashes; None: no crash.
        self.crash_after: int | None = None
        self.after_turn: Callable[[VirtualNode, tuple[Effect, ...]], None] = (
            lambda _node, _effects: None
        )
        self._inbox: list[Event] = []
        # What waits for the end of a flush; None while there is none.
        self._held_back: tuple[Effect, ...] | None = None
        self._tokens = 0
        self._clients: dict[int, tuple[Key, Reply]] = {}
        self._gone: set[Key] = set()
        self._asked: dict[Key, str] = {}
        # Ids of checkouts that arrived or were served after their client had stopped waiting.
        self.overtaken: set[str] = set()
        self._callers: dict[int, Callable[[peer_messages.Message], None]] = {}
        self._actions: dict[
            type[Effect], Callable[[Any], None]
        ] = {  # of what is missing here nothing is seen
            PeerAnswer: self._answer_peer,
            PeerSend: self._send,
            Answer: self._answer,
            SaveBallot: self._save_ballot,
            **dict.fromkeys(LOGGED, self._write),
            Halt: self._halt,
            DebugLine: lambda effect: self.world.record(self.name, f"log: {effect.text}"),
            JournalLine: lambda effect: self.world.record(self.name, happened(effect)),
        }
        self._timer_at = float("inf")

    @property
    def local_now(self) -> float:
        """Return the time on this node's clock."""
        return self.clock.local(self.world.now)

    @property
    def term(self) -> int:
        """Return the current term."""
        return self.node._replica.ballot.term if self.node is not None else 0

    @property
    def table(self) -> seats.SeatTable:
        """Return the seats that it knows."""
        return self.node._replica.durable.table

    @property
    def may_serve(self) -> bool:
        """See `may_serve`."""
        if self.node is None:
            return False
        replica = self.node._replica
        return replica.state in SERVING and self.local_now < replica.lease_until

    @property
    def accepts(self) -> bool:
        """Return whether its port accepts connections; that of a stopped process does."""
        return self.node is not None

    @property
    def is_up(self) -> bool:
        """Return whether the process runs."""
        return self.node is not None and not self.is_paused

    @property
    def is_blocked(self) -> bool:
        """Return whether the process waits for its disk, and reads no message."""
        return self._held_back is not None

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
        self._held_back = None
        self._inbox.clear()
        if not power_cut:
            for _, reply in self._clients.values():
                reply(RESET, b"")
        self._clients.clear()
        self._callers.clear()
        if power_cut:
            self.disk.lose_power(keep)

    def pause(self) -> None:
        """Stop the process as SIGSTOP does."""
        if self.is_up:
            self.world.record(self.name, "is frozen")
            self.is_paused = True

    def thaw(self) -> None:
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
        """Shut down in order (E6)."""
        self.world.record(self.name, "is ordered to stop")
        self.handle(Stop())

    def _read_inbox(self) -> None:
        inbox, self._inbox = self._inbox, []
        for event in inbox:
            self.handle(event)
        self._ring(self.start_count)

    # --- incoming requests and messages ---

    def ask(self, key: Key, request: HttpRequest | Carried, reply: Reply) -> None:
        """Receive a client's request."""
        call = request.call if isinstance(request, Carried) else read_call(request)
        self._tokens += 1
        self._clients[self._tokens] = key, reply
        token = self._tokens
        self.handle(replace(call, token=token))
        if isinstance(call.request, Checkout):
            self._asked[key] = call.request.id
        if key in self._gone:  # its connection closes after it
            self._close(key)

    def client_gone(self, key: Key) -> None:
        """Handle the closed connection of a request, which may not have arrived yet."""
        self._gone.add(key)
        self._close(key)

    def _close(self, key: Key) -> None:
        tokens = [token for token, (of, _) in self._clients.items() if of == key]
        if (
            key in self._asked
            and self.node is not None
            and not any(token in self.node._long_polls.requests for token in tokens)
        ):
            self.overtaken.add(self._asked[key])
        for token in tokens:
            if self._clients.pop(token, None) is not None:  # a crash during a turn closes them all
                self.handle(ClientGone(token=token))

    def call_peer(
        self, message: peer_messages.Message, reply: Callable[[peer_messages.Message], None]
    ) -> None:
        """Receive a peer's message."""
        if self.node is None:
            return
        self._tokens += 1
        self._callers[self._tokens] = reply
        self.handle(PeerCall(token=self._tokens, message=self._over_wire(message)))

    def handle(self, event: Event, *, not_before: float = 0.0) -> None:
        """Pass an event to the node and execute the effects in order.

        A timer never fires before the local instant it was set for, not even by a rounding error.
        """
        if self.node is None:
            return
        if self.is_paused or self.is_blocked:
            self._inbox.append(event)
            return
        effects = self.node.handle(event, max(self.clock.local(self.world.now), not_before))
        limit, self.crash_after = self.crash_after, None
        if limit is not None:
            self._carry_out(effects[:limit])
        elif not any(isinstance(effect, LOGGED) for effect in effects):
            self._carry_out(effects)
        elif self.flush_s:
            self._begin_flush(effects)
        else:
            self._carry_out(effects)
            self.disk.flush()
        self.after_turn(self, effects)
        if limit is not None:
            self.crash()
        elif self.node is not None:
            self._set_timer()

    def _carry_out(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            carry_out = self._actions.get(type(effect))
            if carry_out is not None:
                carry_out(effect)

    def _begin_flush(self, effects: tuple[Effect, ...]) -> None:
        """Write, and send the new records, as the product's driver does before a flush."""
        last = [effect for effect in effects if type(effect) in driver.OUTBOUND_EFFECTS]
        self._carry_out(effect for effect in effects if type(effect) not in driver.OUTBOUND_EFFECTS)
        self._carry_out(filter(driver._is_replication, last))
        self._held_back = tuple(filterfalse(driver._is_replication, last))
        flush_s = self.flush_s * (1 + self.world.rng.random()) / 2
        self.world.after(flush_s, partial(self._end_flush, self.start_count, self._held_back))

    def _end_flush(self, start_count: int, held_back: tuple[Effect, ...]) -> None:
        """Carry out what waited for the flush, unless the machine loses power before its end."""
        if self.node is None or start_count != self.start_count:
            return
        keep, self.keep_in_flush = self.keep_in_flush, None
        if keep is not None:
            self.crash(power_cut=True, keep=keep)
        elif self.is_paused:
            self.world.after(self.flush_s, partial(self._end_flush, start_count, held_back))
        else:
            self.disk.flush()
            self._held_back = None
            self._carry_out(held_back)
            self._read_inbox()

    # --- effects ---

    def _answer_peer(self, effect: PeerAnswer) -> None:
        self._callers.pop(effect.token)(effect.message)

    def _write(self, effect: LogEntry | OpenLog | CompactLog) -> None:
        self.disk.write(effect)

    def _save_ballot(self, effect: SaveBallot) -> None:
        self.disk.save_ballot(effect)

    def _halt(self, effect: Halt) -> None:
        self.world.record(self.name, f"halts {effect.reason}")
        self.node = None

    def _answer(self, effect: Answer) -> None:
        waiting = self._clients.pop(effect.token, None)
        if waiting is not None:
            content = (
                codec.write_reply(effect.status, effect.body).body
                if self.uses_wire
                else effect.body
            )
            self.world.record(self.name, answered(waiting[0][0], effect.status, effect.body))
            waiting[1](effect.status, content)

    def _send(self, effect: PeerSend) -> None:
        target = self.peers[effect.to]

        def reply(message: peer_messages.Message) -> None:
            self.world.send(
                target.name,
                self.name,
                lambda: self.handle(PeerReply(message=self._over_wire(message))),
            )

        self.world.send(self.name, target.name, lambda: target.call_peer(effect.message, reply))

    def _over_wire(self, message: peer_messages.Message) -> peer_messages.Message:
        return (
            peer_messages.decode(message.kind, peer_messages.encode(message))
            if self.uses_wire
            else message
        )

    def _set_timer(self) -> None:
        assert self.node is not None
        wake_at = self.node.wake_at
        if wake_at < self._timer_at:
            self._timer_at = wake_at
            self.world.at(self.clock.true(wake_at), partial(self._ring, self.start_count))

    def _ring(self, start_count: int) -> None:
        if self.node is None or start_count != self.start_count or self.is_paused:
            return
        self._timer_at = float("inf")
        if self.local_now >= self.node.wake_at - 1e-9:
            self.handle(Tick(), not_before=self.node.wake_at)
        else:
            self._set_timer()


def read_call(request: HttpRequest) -> ClientCall:
    """Return what a server reads from the bytes of a client's request."""
    headers = [(name.lower().encode(), value.encode()) for name, value in request.headers]
    try:
        return codec.decode_request(
            method=request.method, path=request.target, headers=headers, body=request.body
        )
    except codec.Refused as refused:
        raise AssertionError(
            f"the node rejects the client's request: {request} {refused}"
        ) from refused


# --- read-only access for the checkers ------------------------------------------------------------


def may_serve(node: VirtualNode) -> bool:
    """Return whether the node would answer as master now, or, if frozen, when it continues."""
    return node.may_serve


def users_of_seats(node: VirtualNode) -> list[str]:
    """Return the user of each checkout that has seats of its own."""
    table = node.table
    return [table.first_seat(key).grant.holder["user"] for key, n in taken_seats(node).items() if n]


def taken_seats(node: VirtualNode) -> dict[str, int]:
    """Return the number of seats that the node counts for each checkout id.

    A queue place is a record of the same table and counts no seat; nor does a group's sharer.
    """
    assert node.node is not None
    table = node.table
    return {
        seat.grant.id: 0 if is_group_member(seat) else len(table.seats_held_by(seat.grant.id))
        for seat in table.held_checkouts()
        if seat.grant is not None and not is_queue_record(seat)
    }

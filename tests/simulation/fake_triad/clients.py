"""Simulated clients.

They run the product's own flows, triad knowledge and lease table on a virtual clock and network.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from palclient.core import checkout as flows
from palclient.core.borrowing import BorrowReply, BorrowRequest
from palclient.core.dispatch import send_to_master
from palclient.core.flow import (
    FailureKind,
    Flow,
    FlowEvent,
    FlowStep,
    HttpResponse,
    PendingRequest,
    RequestFailure,
    TimerFired,
)
from palclient.core.lease_table import LeaseRecord, LeaseTable
from palclient.core.protocol import CheckoutRequest
from palclient.core.renewal import checkin_loop, claim_loop, expiry_loop, renewal_loop
from palclient.core.retry import RetryPolicy
from palclient.core.routing import MasterResponse, MasterUnavailableResult, RequestRoutingContext
from palclient.core.seat_files import BorrowedSeatRecord, SeatOwnerId
from palclient.core.topology import TopologyTracker, new_topology
from palclient.errors import PalError
from palclient.events import Event as LeaseEvent
from palclient.models import Holder, ServerName
from palclient.values import replace
from tests.simulation.fake_triad.nodes import RESET

if TYPE_CHECKING:
    from tests.simulation.fake_triad.nodes import VirtualNode
    from tests.simulation.fake_triad.strangers import Judged, Wire
    from tests.simulation.fake_triad.world import Clock, World

CLOSE_AGAIN_S = 0.5
WALL_S = 1.7e9  # the date at which each history begins
WALL_ERRORS_S = (0.0, -20.0, 5.0)


@dataclass(eq=False, slots=True)
class Task:
    """A running flow."""

    flow: Flow[Any]
    on_done: Callable[[Any, PalError | None], None]
    # by call id: the call, and its name in the simulation
    open: dict[int, tuple[PendingRequest, tuple[str, int]]] = field(default_factory=dict)
    inbox: list[tuple[FlowEvent, PendingRequest | None]] = field(default_factory=list)
    resumed: int = 0
    is_over: bool = False


class VirtualClient:
    """One client process.

    ``beliefs`` lists every lease that it was ever granted, for the checkers.
    """

    def __init__(
        self,
        number: int,
        world: World,
        nodes: tuple[VirtualNode, ...],
        servername: ServerName,
        clock: Clock,
        *,
        reacquire: bool = True,
    ) -> None:
        self.number = number
        self.name = self.user = f"client{number}"
        self.world = world
        self.nodes = nodes
        self.clock = clock
        self.reacquire = reacquire
        self.is_dead = False
        self.is_asleep = False
        self.ids = 0
        self.calls = 0
        self.records: dict[str, LeaseRecord] = {}
        self.wire: Wire | None = None  # for a client that checks signatures
        self.owner = SeatOwnerId(machine=self.name, user=self.name)
        self.borrowed: dict[str, BorrowedSeatRecord] = {}  # all that it ever asked for, by id
        self.copied: list[BorrowedSeatRecord] = []  # borrowed by others
        self.set_back_s = 0.0  # by how much its owner has set the date back
        self.under_way: set[str] = set()  # ids with a checkout or a return in progress
        self.doubled: set[str] = set()  # ids whose request the network duplicated
        self.on_event: Callable[[VirtualClient, LeaseEvent], None] = lambda _client, _event: None
        self.on_answer: Callable[[VirtualClient, PendingRequest, HttpResponse], None] = (
            lambda _client, _call, _answer: None
        )
        self.after_turn: Callable[[VirtualClient], None] = lambda _client: None
        random = world.rng.random
        self.knowledge = TopologyTracker(new_topology(servername), nullcontext(), self._emit)
        self.leases = LeaseTable(nullcontext(), random, self._emit, self._wake)
        self.context = RequestRoutingContext(
            tracker=self.knowledge, policy=RetryPolicy(), random=random
        )
        self._renewal_tasks: list[Task] = []
        self._tasks: list[Task] = []
        now = self.local_now
        for flow in (
            renewal_loop(self.leases, self.context, now=now),
            expiry_loop(self.leases, self.context),
            claim_loop(self.leases, self.context, now=now),
            checkin_loop(self.leases, self.context, now=now),
        ):
            self._renewal_tasks.append(self._begin(flow, self._renewal_ended))

    @property
    def local_now(self) -> float:
        """Return the time on this client's clock."""
        return self.clock.local(self.world.now)

    # --- application calls ---

    def checkout(
        self,
        feature: str,
        count: int,
        timeout_s: float,
        wait_s: float,
        on_done: Callable[[str, PalError | None], None],
    ) -> str:
        """Request seats; ``on_done`` receives the checkout id and the result."""
        self.ids += 1
        lease_id = f"00000000-0000-4000-8000-{self.number:06x}{self.ids:06x}"
        holder = Holder(user=self.user, host=self.name)
        request = CheckoutRequest(
            id=lease_id, feature=feature, version="0", count=count, holder=holder, nonce=lease_id
        )
        progress = flows.CheckoutProgress()
        limits = flows.CheckoutTimeouts(timeout_s=timeout_s, wait_s=wait_s)

        def done(taken: flows.CheckoutResult | None, error: PalError | None) -> None:
            self.under_way.discard(lease_id)
            if taken is not None:
                record = LeaseRecord(
                    taken.grant, request, sent_at=taken.sent_at, reacquire=self.reacquire
                )
                self.records[lease_id] = record
                self.leases.add(record)
            elif progress.may_hold_seats:
                self.leases.queue_checkin(lease_id, now=self.local_now)
            self.world.record(
                self.name,
                f"checkout {lease_id}:"
                f" {f'granted seq {taken.grant.seq}' if taken else type(error).__name__}",
            )
            on_done(lease_id, error)

        self.under_way.add(lease_id)
        self.world.record(self.name, f"asks for {count} of {feature} as {lease_id}")
        self._begin(
            flows.checkout(
                request, self.context, limits, progress, now=self.local_now, on_waiting=self._emit
            ),
            done,
        )
        return lease_id

    def checkin(self, lease_id: str) -> None:
        """Return a lease, as ``Lease.checkin`` does."""
        if self.leases.remove(lease_id) is None:
            return
        self.world.record(self.name, f"returns {lease_id}")
        self.after_turn(self)
        del self.records[lease_id]
        self.under_way.add(lease_id)

        def done(taken: flows.CheckinResult, _error: PalError | None) -> None:
            self.under_way.discard(lease_id)
            if not taken.ids:
                self.leases.queue_checkin(lease_id, now=self.local_now)

        self._begin(
            flows.send_checkin((lease_id,), self.context, now=self.local_now, timeout_s=2.0), done
        )

    # --- borrowed seats ---

    @property
    def wall_s(self) -> float:
        """Return the date on this client's computer; some clocks are slow or fast by seconds."""
        error_s = WALL_ERRORS_S[self.number % 3] - self.set_back_s
        return WALL_S + self.world.now * self.clock.rate + error_s

    def borrow(
        self, feature: str, for_s: float, timeout_s: float, on_done: Callable[[str, bool], None]
    ) -> str:
        """Borrow a seat; ``on_done`` receives its id, and whether it was lent."""
        self.ids += 1
        seat_id = f"00000000-0000-4000-8000-{self.number:06x}{self.ids:06x}"
        asked = CheckoutRequest(
            id=seat_id,
            feature=feature,
            version="0",
            count=1,
            holder=Holder(user=self.user, host=self.name),
            nonce=self.owner.nonce(seat_id),
        )
        sent_at = self.wall_s
        pending = BorrowedSeatRecord(
            id=seat_id,
            feature=feature,
            version="0",
            count=1,
            until=sent_at + for_s,
            used_at=sent_at,
        )
        self.borrowed[seat_id] = pending

        def done(ended: MasterResponse | MasterUnavailableResult, _error: PalError | None) -> None:
            reply = ended.reply if isinstance(ended, MasterResponse) else None
            if isinstance(reply, BorrowReply):
                body: Any = reply.response.body
                if not isinstance(body, bytes):
                    reply = replace(
                        reply, response=replace(reply.response, body=json.dumps(body).encode())
                    )
                self.borrowed[seat_id] = pending.with_confirmation(reply, sent_at=sent_at)
                self.after_turn(self)
            self.world.record(self.name, f"borrows {seat_id}: {isinstance(reply, BorrowReply)}")
            on_done(seat_id, isinstance(reply, BorrowReply))

        now = self.local_now
        request = BorrowRequest(checkout=asked, for_s=for_s)
        self._begin(send_to_master(request, self.context, now=now, deadline=now + timeout_s), done)
        return seat_id

    def return_borrowed(self, seat_id: str, timeout_s: float = 2.0) -> None:
        """Return a borrowed seat early, as ``Client.return_borrowed`` does."""
        seat = self.borrowed[seat_id]
        self.borrowed[seat_id] = replace(seat, is_returning=True)
        self.world.record(self.name, f"returns {seat_id}, which is borrowed")

        def done(ended: MasterResponse | MasterUnavailableResult, _error: PalError | None) -> None:
            left = seat.after_return(ended)
            # An id without an answer is no seat, but remains known to the checks.
            self.borrowed[seat_id] = replace(seat, answer="") if left is None else left
            self.after_turn(self)

        request, now = seat.build_return_request(), self.local_now
        self._begin(send_to_master(request, self.context, now=now, deadline=now + timeout_s), done)

    def borrowed_seats(self) -> int:
        """Return how many borrowed seats this client could use now."""
        now, check = self.wall_s, None if self.wire is None else self.wire.explain_untrusted
        seats = [seat for seat in (*self.borrowed.values(), *self.copied) if now < seat.until]
        return sum(
            [seat.count for seat in seats if not seat.explain_unusable(self.owner, now, check)]
        )

    def set_clock_back(self, by_s: float) -> None:
        """Set the date back, in order to use the borrowed seats for longer."""
        # Their files note when they were used last.
        self.borrowed = {
            seat_id: replace(seat, used_at=max(seat.used_at, self.wall_s))
            for seat_id, seat in self.borrowed.items()
        }
        self.set_back_s += by_s

    def die(self) -> None:
        """Kill the process: nothing is returned, and its connections close."""
        self.world.record(self.name, "is killed")
        self.is_dead = True
        for task in (*self._tasks, *self._renewal_tasks):
            self._close(task)

    def sleep(self) -> None:
        """Suspend the machine: its clock runs on, the process does not."""
        self.world.record(self.name, "sleeps")
        self.is_asleep = True

    def wake_up(self) -> None:
        """Resume the machine: process what arrived meanwhile and confirm all leases again."""
        if self.is_dead or not self.is_asleep:
            return
        self.world.record(self.name, "wakes")
        self.is_asleep = False
        self.leases.make_all_due(self.local_now)
        for task in [*self._tasks, *self._renewal_tasks]:
            self._drain(task)

    def valid_seats(self) -> int:
        """Return how many seats the product reports as valid on this client now."""
        # The file of a borrowed seat outlives the process.
        borrowed = self.borrowed_seats() if self.borrowed else 0
        if self.is_dead:
            return borrowed
        now = self.local_now
        return borrowed + sum(
            [record.grant.count for record in self.records.values() if record.is_valid(now)]
        )

    # --- the runner ---

    def _begin(self, flow: Flow[Any], on_done: Callable[[Any, PalError | None], None]) -> Task:
        task = Task(flow, on_done)
        self._tasks.append(task)
        self._advance(task, lambda: next(flow))
        return task

    def _renewal_ended(self, _result: object, error: PalError | None) -> None:
        raise AssertionError(f"the renewal flow ended: {error!r}")

    def _emit(self, event: LeaseEvent) -> None:
        self.world.record(self.name, f"event {event}")
        self.on_event(self, event)

    def _wake(self) -> None:
        for task in self._renewal_tasks:
            self.world.after(0.0, partial(self._wake_task, task))

    def _wake_task(self, task: Task) -> None:
        self._post(task, TimerFired(now=self.local_now))

    def _post(self, task: Task, event: FlowEvent, call: PendingRequest | None = None) -> None:
        if self.is_dead or task.is_over:
            return
        task.inbox.append((event, call))
        if not self.is_asleep:
            self._drain(task)

    def _drain(self, task: Task) -> None:
        heard = False
        while task.inbox and not task.is_over and not self.is_asleep:
            event, call = task.inbox.pop(0)
            if call is not None:
                if task.open.get(call.id, (None,))[0] is not call:
                    continue  # cancelled while its result was queued here
                del task.open[call.id]
                if isinstance(event, HttpResponse):
                    self.on_answer(self, call, event)
                    heard = True
            now = self.local_now
            if event.now < now:  # after a resume, a message counts as received when it is read
                event = replace(event, now=now)
            self._advance(task, partial(task.flow.send, event))
        if heard:  # only an answer can extend what a client believes
            self.after_turn(self)

    def _advance(self, task: Task, resume: Callable[[], FlowStep]) -> None:
        task.resumed += 1
        try:
            step = resume()
        except StopIteration as end:
            self._close(task)
            task.on_done(end.value, None)
            return
        except PalError as error:
            self._close(task)
            task.on_done(None, error)
            return
        for request_id in step.cancel:
            found = task.open.pop(request_id, None)
            if found is not None:
                self._cancel(*found)
        for call in step.start:
            self._start(task, call)
        if step.wake_at is not None:
            resumed, wake_at = task.resumed, step.wake_at
            self.world.at(self.clock.true(wake_at), lambda: self._wake_if(task, resumed, wake_at))

    def _wake_if(self, task: Task, resumed: int, wake_at: float) -> None:
        if task.resumed == resumed:
            # the conversion to true time and back is inexact in the last bit
            self._post(task, TimerFired(now=max(self.local_now, wake_at)))

    def _close(self, task: Task) -> None:
        task.is_over = True
        for call, key in task.open.values():
            self._cancel(call, key)
        task.open.clear()
        task.flow.close()
        if task in self._tasks:
            self._tasks.remove(task)

    def _cancel(self, call: PendingRequest, key: tuple[str, int]) -> None:
        """Close the connection; retry the notification until the other end receives it."""
        node = self.nodes[call.node]
        if not self.world.send(self.name, node.name, lambda: node.client_gone(key)):
            self.world.after(CLOSE_AGAIN_S, partial(self._cancel, call, key))

    # --- calls ---

    def _start(self, task: Task, call: PendingRequest) -> None:
        node, sent_at = self.nodes[call.node], self.local_now
        self.calls += 1
        key = (self.name, self.calls)
        task.open[call.id] = call, key
        judged: Judged = (lambda event: event) if self.wire is None else self.wire.send(call)
        arrivals = 0

        def is_open() -> bool:
            # a later call may have the same number; ignore answers to a cancelled one
            return task.open.get(call.id, (None,))[0] is call

        def fail(outcome: FailureKind, detail: str, *, sent: bool) -> None:
            if is_open():
                self._post(
                    task,
                    RequestFailure(
                        request_id=call.id,
                        now=self.local_now,
                        kind=outcome,
                        sent=sent,
                        detail=detail,
                    ),
                    call,
                )

        def answer(status: int, body: Any) -> None:
            if status == RESET:
                fail(FailureKind.RESET, "reset", sent=True)
            elif is_open():
                now = self.local_now
                event = HttpResponse(
                    request_id=call.id,
                    now=now,
                    sent_at=sent_at,
                    status=status,
                    content_type="application/json",
                    body=body,
                )
                self._post(task, judged(event), call)

        def arrive() -> None:
            nonlocal arrivals
            arrivals += 1
            if arrivals == 2:
                self.doubled.add(call.request.target.rpartition("/")[2])
            if not node.accepts:
                self.world.send(
                    node.name, self.name, lambda: fail(FailureKind.REFUSED, "refused", sent=False)
                )
                return
            node.ask(
                key,
                call.request,
                lambda status, body: self.world.send(
                    node.name, self.name, lambda: answer(status, body)
                ),
            )

        self.world.send(self.name, node.name, arrive)
        self.world.at(
            self.clock.true(call.response_deadline),
            lambda: fail(FailureKind.TIMED_OUT, "no answer", sent=True),
        )

"""Apply the active faults of a node to its HTTP server, messages, clock, disk and pools.

While no fault is active, the HTTP server calls the node directly and writes to the socket itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial, reduce
from typing import Protocol

from fakeserver.faults import catalog
from fakeserver.faults.behavior import (
    Behavior,
    Delivery,
    Fault,
    PeerFilter,
    PortState,
    Signing,
    Tls,
    build_peer_filter,
)
from fakeserver.faults.connections import FaultyPort, FaultyTransport
from fakeserver.faults.failpoints import FailpointMatcher
from fakeserver.faults.synthetic_holders import SyntheticSeatHolder
from fakeserver.http.server import Cancel, HttpServer, RequestHandler, Respond
from fakeserver.model.events import Answer, Event, Expired
from fakeserver.model.peer_messages import Message
from palserver.model.requests import Checkout, ClientCall, Request
from palserver.wire import codec


class NodeDriverProtocol(Protocol):
    """The part of a ``NodeDriver`` that faults use."""

    filter: PeerFilter
    failpoint: tuple[str, FailpointMatcher] | None

    def status(self) -> Mapping[str, object]:
        """Return the status of the node."""

    def handle(self, event: Event) -> None:
        """Pass an event to the node."""

    def set_clock_rate(self, rate: float) -> None:
        """Run the node's clock ``rate`` times as fast."""

    def execute_request(self, request: Request) -> Awaitable[Answer | None]:
        """Return the node's answer to a request, without the effect of faults."""


class FaultyRequestHandler:
    """Answers requests instead of the node, or withholds the node's answers.

    ``endpoint`` is that of the node, ``holders`` take second seats. ``behaviors`` are those of the
    active faults, oldest first.
    """

    def __init__(
        self, endpoint: RequestHandler, node: NodeDriverProtocol, holders: SyntheticSeatHolder
    ) -> None:
        self.behaviors: tuple[Behavior, ...] = ()
        self._node_handler = endpoint
        self._node = node
        self._holders = holders
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def is_silent(self) -> bool:
        """Whether clients get no answers."""
        return any(each.is_silent for each in self.behaviors)

    def submit(self, call: ClientCall, respond: Respond) -> Cancel | None:
        """See ``RequestHandler.begin``."""
        request = call.request

        def reply(answer: Answer | codec.Refused) -> None:
            # Each fault counts the replies that it loses.
            if not any(each.loses_reply(request) for each in self.behaviors if each.loses_reply):
                respond(answer)

        if self.is_silent:
            return None
        answers = (
            each.answer(request, self._node.status()) for each in self.behaviors if each.answer
        )
        instead = next((answer for answer in answers if answer is not None), None)
        if instead is not None:
            reply(instead)
            return None
        if isinstance(request, Checkout):
            return self._node_handler.submit(
                call, partial(self._respond_to_checkout, request, reply)
            )
        return self._node_handler.submit(call, reply)

    def handle_peer_request(self, message: Message) -> Message:
        """See ``RequestHandler.call_peer``. A lost reply is lost after the node has acted."""
        reply = self._node_handler.handle_peer_request(message)
        if any(each.loses_peer_reply() for each in self.behaviors if each.loses_peer_reply):
            raise codec.Refused("The message was lost.", name="no-quorum")
        return reply

    def node_info(self) -> dict[str, object]:
        """See ``RequestHandler.node_info``."""
        return self._node_handler.node_info()

    def plan_delivery(self, data: bytes, *, to_peer: bool) -> Delivery | None:
        """Return how to send a reply, or None if it is lost."""
        if to_peer:
            return Delivery(data=data, delay=self._node.filter.delay)
        if self.is_silent:
            return None
        changes = [each.deliver for each in self.behaviors if each.deliver]
        return reduce(lambda delivery, change: change(delivery), changes, Delivery(data=data))

    def _respond_to_checkout(
        self, request: Checkout, reply: Respond, answer: Answer | codec.Refused
    ) -> None:
        """Reply to a checkout, after taking a second seat if a fault requires it."""
        if isinstance(answer, codec.Refused) or not any(
            each.second_seat(request, answer) for each in self.behaviors if each.second_seat
        ):
            reply(answer)
            return
        task = asyncio.create_task(self._holders.duplicate_checkout(request), name="second seat")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: reply(answer))


class FaultInjector:
    """Plays and heals faults on one node.

    Args:
        server: the HTTP server of the node.
        node: the driver of the node.
        ttl_s: the lease time of the node in seconds.
        set_disk_full: makes writes fail, or succeed again.
        set_credentials: changes signatures and TLS; None restores the node's own.
    """

    def __init__(
        self,
        server: HttpServer,
        node: NodeDriverProtocol,
        *,
        ttl_s: float,
        set_disk_full: Callable[[bool], object],
        set_credentials: Callable[[Signing | None, Tls | None], object],
    ) -> None:
        self._server = server
        self._node = node
        self._set_disk_full = set_disk_full
        self._set_credentials = set_credentials
        self._active: dict[Fault, Behavior] = {}
        self._holders = SyntheticSeatHolder(node.execute_request, ttl_s=ttl_s)
        self._node_handler = server.endpoint
        self._faulty_handler = FaultyRequestHandler(self._node_handler, node, self._holders)
        self._faulty_transport = FaultyTransport(self._faulty_handler.plan_delivery)
        self.port = FaultyPort(server)

    async def inject(self, fault: Fault) -> None:
        """Play a fault, instead of an earlier one with the same key.

        Raises:
            NotImplementedError: the operating system does not support it.
            OSError: the port cannot be bound again.
        """
        before = self._active
        behavior = fault.behavior()
        *kept, _ = catalog.with_fault(before, fault)
        try:
            await self._apply({each: before[each] for each in kept} | {fault: behavior})
        except (NotImplementedError, OSError):
            await self._apply(before)
            raise
        if behavior.filled:
            await self._holders.fill(*behavior.filled)

    async def heal(self, name: str | None = None, target: str = "") -> None:
        """Remove faults by name, with ``target`` only that of a feature or peer; None: all."""
        before = self._active
        kept = catalog.without_fault(before, name, target) if name else ()
        await self._apply({fault: before[fault] for fault in kept})
        for behavior in [before[fault] for fault in before if fault not in kept]:
            if behavior.filled:
                await self._holders.release(behavior.filled[0])
            if behavior.second_seat:
                await self._holders.release(None)

    async def reset(self) -> None:
        """Remove all faults before the lease table of the node is deleted."""
        self._holders.clear()
        await self._apply({})

    def abort_connections(self) -> None:
        """Close all connections and accept none, as when a process ends.

        Call ``port.close`` some turns of the event loop later.
        """
        self._server.stop_accepting()
        for connection in tuple(self._server.connections):
            connection.transport.abort()

    async def close(self) -> None:
        """Stop the tasks of all faults."""
        await self._holders.close()

    async def _apply(self, played: dict[Fault, Behavior]) -> None:
        """Apply exactly these faults."""
        self._active = played
        behaviors = tuple(played.values())
        self._node.filter = build_peer_filter(behaviors)
        self._apply_to_http(behaviors)
        self._set_credentials(
            next((each.signing for each in behaviors if each.signing), None),
            next((each.tls for each in behaviors if each.tls), None),
        )
        self._node.failpoint = next((each.failpoint for each in behaviors if each.failpoint), None)
        rates = [each.clock_rate for each in behaviors if each.clock_rate != 1.0]
        self._node.set_clock_rate(next(iter(rates), 1.0))
        ports = {each.port for each in behaviors}
        blocked = (each for each in (PortState.CLOSED, PortState.UNANSWERED) if each in ports)
        await self.port.set_state(next(blocked, PortState.OPEN))
        self._set_disk_full(any(each.is_disk_full for each in behaviors))
        expired = frozenset(each.expired for each in behaviors if each.expired)
        self._node.handle(Expired(features=expired))

    def _apply_to_http(self, behaviors: tuple[Behavior, ...]) -> None:
        """Intercept requests and replies only if a fault concerns them."""
        before = {each.deliver for each in self._faulty_handler.behaviors if each.deliver}
        self._faulty_handler.behaviors = behaviors
        is_silent = self._faulty_handler.is_silent
        is_faulty = is_silent or any(
            each.answer or each.loses_reply or each.loses_peer_reply or each.second_seat
            for each in behaviors
        )
        self._server.endpoint = self._faulty_handler if is_faulty else self._node_handler
        changes = {each.deliver for each in behaviors if each.deliver}
        is_slow = is_silent or changes or self._node.filter.delay
        self._server.send_hook = self._faulty_transport.send if is_slow else None
        if not before <= changes:
            self._faulty_transport.flush()

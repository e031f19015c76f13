"""Apply the active faults of a node to its HTTP server, messages, clock, disk and pools.

While no fault is active, the HTTP server calls the node directly and writes to the socket itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Protocol, TypeVar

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

T = TypeVar("T")


class NodeDriverProtocol(Protocol):
    """The part of a ``StateMachineDriver`` that faults use."""

    filter: PeerFilter
    failpoint: tuple[str, FailpointMatcher] | None

    def status(self) -> Mapping[str, object]:
        """Return the status of the node."""

    def handle(self, event: Event) -> None:
        """Pass an event to the node."""

    def set_clock_rate(self, rate: float) -> None:
        """Run the node's clock ``rate`` times as fast."""

    def execute_request(self, request: Request) -> Awaitable[Answer | None]:
        """Execute a request on the node, bypassing all faults."""


class FaultyRequestHandler:
    """Wraps a node's request handler to drop, replace or double-count requests.

    ``behaviors`` holds the effects of the active faults, oldest first.
    """

    def __init__(
        self, node_handler: RequestHandler, node: NodeDriverProtocol, holders: SyntheticSeatHolder
    ) -> None:
        self.behaviors: tuple[Behavior, ...] = ()
        self._node_handler = node_handler
        self._node = node
        self._holders = holders
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def is_silent(self) -> bool:
        """Whether a fault makes the node ignore its clients."""
        return any(behavior.is_silent for behavior in self.behaviors)

    def submit(self, call: ClientCall, respond: Respond) -> Cancel | None:
        """Pass a client request to the node, unless an injected fault drops or intercepts it.

        Returns a function that cancels the request, or None if there is nothing to cancel.
        """
        request = call.request

        def respond_or_drop(response: Answer | codec.Refused) -> None:
            # ``loses_reply`` counts the responses it drops, so call it only once per response.
            for behavior in self.behaviors:
                if behavior.loses_reply and behavior.loses_reply(request):
                    return
            respond(response)

        if self.is_silent:
            return None
        for behavior in self.behaviors:
            if behavior.answer:  # This fault may respond in place of the node.
                substitute = behavior.answer(request, self._node.status())
                if substitute is not None:
                    respond_or_drop(substitute)
                    return None
        if isinstance(request, Checkout):
            on_response = partial(self._respond_to_checkout, request, respond_or_drop)
            return self._node_handler.submit(call, on_response)
        return self._node_handler.submit(call, respond_or_drop)

    def handle_peer_request(self, message: Message) -> Message:
        """Let the node process a peer's message, then drop the response if a fault says so."""
        response = self._node_handler.handle_peer_request(message)
        if any(fault.loses_peer_reply() for fault in self.behaviors if fault.loses_peer_reply):
            raise codec.Refused("The message was lost.", name="no-quorum")
        return response

    def node_info(self) -> dict[str, object]:
        """See ``RequestHandler.node_info``."""
        return self._node_handler.node_info()

    def plan_delivery(self, data: bytes, *, to_peer: bool) -> Delivery | None:
        """Apply the active faults to an outgoing response. Return None to drop it."""
        if to_peer:
            return Delivery(data=data, delay=self._node.filter.delay)
        if self.is_silent:
            return None
        delivery = Delivery(data=data)
        for behavior in self.behaviors:
            if behavior.deliver:
                delivery = behavior.deliver(delivery)
        return delivery

    def _respond_to_checkout(
        self, request: Checkout, respond: Respond, response: Answer | codec.Refused
    ) -> None:
        """Send a checkout's response, first taking an extra seat if a fault double-counts it."""
        is_double_counted = not isinstance(response, codec.Refused) and any(
            fault.second_seat(request, response) for fault in self.behaviors if fault.second_seat
        )
        if not is_double_counted:
            respond(response)
            return
        task = asyncio.create_task(self._holders.duplicate_checkout(request), name="second seat")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: respond(response))


class FaultInjector:
    """Injects and clears faults on one node."""

    def __init__(
        self,
        server: HttpServer,
        node: NodeDriverProtocol,
        *,
        ttl_s: float,
        set_disk_full: Callable[[bool], object],
        set_credentials: Callable[[Signing | None, Tls | None], object],
    ) -> None:
        """Prepare the wrappers that inject faults into ``server``, without installing them yet.

        Args:
            server: the node's HTTP server.
            node: gives access to the node's clock, peer messages and state machine.
            ttl_s: the lease TTL, for renewing the seats that faults check out.
            set_disk_full: turns simulated write failures on or off.
            set_credentials: overrides response signing and TLS; None restores the default.
        """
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
        """Activate a fault, replacing any of the same type and target. Rolls back on failure.

        Raises:
            NotImplementedError: the operating system does not support it.
            OSError: the port cannot be bound again.
        """
        previous = self._active
        behavior = fault.behavior()
        key = catalog.fault_key(fault)
        active = {other: previous[other] for other in previous if catalog.fault_key(other) != key}
        active[fault] = behavior
        try:
            await self._apply(active)
        except (NotImplementedError, OSError):
            await self._apply(previous)
            raise
        if behavior.filled:  # This fault exhausts a feature by checking out all its free seats.
            feature, checkout_id = behavior.filled
            await self._holders.fill(feature, checkout_id)

    async def heal(self, name: str | None = None, target: str = "") -> None:
        """Clear the named fault, or all faults. ``target`` limits this to one feature or peer.

        Some faults simulate a license shortage by occupying seats, so those seats are freed too.
        """
        previous = self._active
        remaining = catalog.without_fault(previous, name, target) if name else ()
        await self._apply({fault: previous[fault] for fault in remaining})
        cleared = [previous[fault] for fault in previous if fault not in remaining]
        for behavior in cleared:
            if behavior.filled:  # It took all of a feature's free seats.
                feature, _ = behavior.filled
                await self._holders.release_filled(feature)
            if behavior.second_seat:  # It counted checkouts twice.
                await self._holders.release_duplicates()

    async def reset(self) -> None:
        """Clear all faults, without check-ins, because the seat table is about to be wiped."""
        self._holders.clear()
        await self._apply({})

    def abort_connections(self) -> None:
        """Abort all connections and stop accepting new ones, as if the process had exited.

        Call ``port.close`` a few event loop iterations later.
        """
        self._server.stop_accepting()
        for connection in tuple(self._server.connections):
            connection.transport.abort()

    async def close(self) -> None:
        """Stop the tasks of all faults."""
        await self._holders.close()

    async def _apply(self, active: dict[Fault, Behavior]) -> None:
        """Reconfigure the node's network, credentials, clock and disk for this set of faults.

        ``active`` maps each injected fault to its effects. If several faults override the same
        setting, the oldest wins.
        """
        self._active = active
        behaviors = tuple(active.values())
        self._node.filter = build_peer_filter(behaviors)
        self._apply_to_http(behaviors)
        signing = _first_override(behavior.signing for behavior in behaviors)
        tls = _first_override(behavior.tls for behavior in behaviors)
        self._set_credentials(signing, tls)
        self._node.failpoint = _first_override(behavior.failpoint for behavior in behaviors)
        rates = [behavior.clock_rate for behavior in behaviors if behavior.clock_rate != 1.0]
        self._node.set_clock_rate(rates[0] if rates else 1.0)
        await self.port.set_state(_strictest_port_state(behaviors))
        self._set_disk_full(any(behavior.is_disk_full for behavior in behaviors))
        expired = frozenset(behavior.expired for behavior in behaviors if behavior.expired)
        self._node.handle(Expired(features=expired))

    def _apply_to_http(self, behaviors: tuple[Behavior, ...]) -> None:
        """Install or remove the HTTP server hooks through which faults alter its traffic.

        A hook is only installed while a fault needs it, to keep the normal path fast.
        """
        old_delivery_hooks = {
            fault.deliver for fault in self._faulty_handler.behaviors if fault.deliver
        }
        self._faulty_handler.behaviors = behaviors
        is_silent = self._faulty_handler.is_silent  # All client traffic is dropped.
        hook_requests = is_silent or any(map(_intercepts_requests, behaviors))
        self._server.endpoint = self._faulty_handler if hook_requests else self._node_handler
        new_delivery_hooks = {fault.deliver for fault in behaviors if fault.deliver}
        hook_responses = is_silent or new_delivery_hooks or self._node.filter.delay
        self._server.send_hook = self._faulty_transport.send if hook_responses else None
        # When a delivery fault such as latency is cleared, send the responses it was holding.
        if old_delivery_hooks - new_delivery_hooks:
            self._faulty_transport.flush()


def _intercepts_requests(behavior: Behavior) -> bool:
    return bool(
        behavior.answer or behavior.loses_reply or behavior.loses_peer_reply or behavior.second_seat
    )


def _first_override(values: Iterable[T | None]) -> T | None:
    return next(filter(None, values), None)


def _strictest_port_state(behaviors: Iterable[Behavior]) -> PortState:
    states = {behavior.port for behavior in behaviors}
    for state in (PortState.CLOSED, PortState.UNANSWERED):
        if state in states:
            return state
    return PortState.OPEN

"""What the sessions of one client share in one process."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import Any, Generic, Protocol, TypeVar

from palclient import logs
from palclient.client.arguments import describe_process
from palclient.client.listeners import Listeners, Tally
from palclient.client.name_log import NameLog
from palclient.client.route import UNSET, Connector, Route
from palclient.config import Config
from palclient.core.flow import Flow
from palclient.core.retry import RetryPolicy
from palclient.core.topology import Knowledge, new_topology
from palclient.events import Event, Lost, MasterChanged
from palclient.platforms.locks import new_lock
from palclient.runtime.parent_check import new_parent_check
from palclient.values import replace


class AnySession(Protocol):
    """What a family needs of its sessions."""

    def note_new_cluster(self, knowledge: Knowledge) -> None:
        """End the leases if these are the session's servers, where another cluster answers now."""


Member = TypeVar("Member", bound=AnySession)


class Family(Generic[Member]):
    """The listeners, counts, locks and routes of a client.

    A client begins with one session. It gets another when its settings lead to other servers, since
    each lease stays with the former servers until the new ones give it a seat. They close together.

    Attributes:
        current: The session for new checkouts; None until the first one is opened.
        follow: Returns the flow with which a session follows its settings.
        lock: The lock of all tables, so that a lease moves between two of them in one step.
        loan_lock: Held while a lease looks for a borrowed seat.
        changed: Notified at every event. Its lock is ``changing``.
        watchers: Called at every event; they must not block.
    """

    def __init__(
        self,
        connector: Connector,
        policy: RetryPolicy,
        listeners: Listeners,
        follow: Callable[[Member], Flow[None]],
        *,
        keeps_orphans: bool,
    ) -> None:
        self.policy = policy
        self.listeners = listeners
        self.follow = follow
        self.has_parent = (lambda: True) if keeps_orphans else new_parent_check()
        self.pid = os.getpid()
        self.holder = describe_process()
        self.sessions: list[Member] = []
        self.current: Member | None = None
        self.is_closed = False
        self.tally = Tally()
        self.names = NameLog()
        self.lock = new_lock()
        self.loan_lock = new_lock()
        self.changing: Any = new_lock()
        self.changed = threading.Condition(self.changing)
        self.watchers: set[Callable[[], None]] = set()
        self._connector = connector
        self._routes: dict[object, Route] = {}
        logs.register()
        logs.show_if_asked()

    def find_route(self, config: Config, typed_key: object = None, *, warns: bool = True) -> Route:
        """Return the route for a configuration. Blocks to make a new one; raises ConfigError.

        A key that the user has just typed may be wrong, so it gets a route of its own.
        """
        trusted = self._connector.choose_trusted(config)
        name = (config.servername, trusted, config.proxy.choice, typed_key)
        if (known := self._routes.get(name)) is not None:
            known.take_key(config)
            return known
        transport = self._connector.connect(config)
        config = replace(config, ignored=(*config.ignored, *self._connector.list_unused(config)))
        if warns:
            config.report_ignored()
        route = Route(config, self._new_knowledge(config), transport, has_tls=trusted is not False)
        return self._routes.setdefault(name, route)

    def new_unset_route(self) -> Route:
        """Return the route of a session for local licenses, which has no configuration."""
        return Route(UNSET, self._new_knowledge(UNSET), None)

    def _new_knowledge(self, config: Config) -> Knowledge:
        topology, lock = new_topology(config.servername), new_lock()

        def tell_sessions() -> None:
            for session in tuple(self.sessions):
                session.note_new_cluster(knowledge)

        knowledge = Knowledge(topology, lock, self.report, tell_sessions, self.names.check)
        return knowledge

    def note_followed(self, former: Member, successor: Member) -> None:
        """Send new checkouts to the servers that have given a seat in place of the former ones."""
        if self.current is former:
            self.current = successor

    def report(self, event: Event) -> None:
        """Log an event, and pass it to the listeners. Does not block."""
        logs.write("warning" if isinstance(event, Lost) else "info", "%r", event)
        self.wake_waiters()
        self.listeners.deliver(event)
        if isinstance(event, MasterChanged):
            self.tally.add(failovers=1)

    def wake_waiters(self) -> None:
        """Let those who wait for a change of a lease look at it."""
        # Acquired directly: KeyboardInterrupt in a method of Condition would leave it locked.
        with self.changing:
            self.changed.notify_all()
        for wake in tuple(self.watchers):
            wake()

    def close_routes(self, besides: list[Route]) -> None:
        """Close the connections of the routes that no session uses."""
        for route in tuple(self._routes.values()):
            if route not in besides:
                route.close()

    def forget(self) -> None:
        """In a forked child: release what belongs to the parent."""
        self.changing = new_lock()
        self.changed = threading.Condition(self.changing)
        for route in self._routes.values():
            route.forget()

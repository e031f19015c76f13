"""What the sessions of one client share in one process."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import Any, Generic, Protocol, TypeVar
from weakref import WeakValueDictionary

from palclient import logs
from palclient.client.event_log import EventLog
from palclient.client.listeners import Listeners, Tally
from palclient.client.route import UNSET, Address, Connector, Route
from palclient.client.settings import Settings
from palclient.config import Config
from palclient.core.retry import RetryPolicy
from palclient.core.topology import Knowledge
from palclient.events import Event, MasterChanged
from palclient.platforms.locks import new_lock
from palclient.runtime.parent_check import new_parent_check
from palclient.values import replace


class AnySession(Protocol):
    """The part of a ``Session`` that its family uses."""

    route: Route

    def note_new_cluster(self) -> None:
        """Mark the leases as lost, because the servers now report another cluster ID."""


class AnyFollower(Protocol):
    """The part of a ``Follower`` that the layers below it use."""

    settings: Settings | None

    def start(self, urgent: Settings | None = None) -> None:
        """Start rereading the settings in the background. Does not block."""

    def note_unanswered(self) -> bool:
        """Reread the settings because a background request got no response; return False."""


Member = TypeVar("Member", bound=AnySession)


class Family(Generic[Member]):
    """The sessions of a client, and the listeners, counts, locks and routes that they share.

    A client begins with one session. When its settings name other servers, it opens a second
    session for them. The first session stays open, because its leases move only when the new
    servers give them seats. Closing the client closes all its sessions. The clients that
    ``palclient.checkout`` creates all share one family.

    Attributes:
        sessions: The ``Session`` objects.
        new_follower: Makes a session's ``Follower``, which reads the settings again on failures.
        lock: The one lock of all sessions' lease tables. Under it, a lease moves from one table to
            another atomically.
        loan_lock: Held while a lease looks for a borrowed seat.
        changed: A condition variable that is notified at every event; ``wait_lost`` waits on it.
        changing: The lock of ``changed``.
        watchers: Functions that are called at every event; they must not block.
    """

    def __init__(
        self,
        policy: RetryPolicy,
        listeners: Listeners,
        new_follower: Callable[[Member], AnyFollower],
        *,
        keeps_orphans: bool,
    ) -> None:
        self.policy = policy
        self.listeners = listeners
        self.new_follower = new_follower
        self.has_parent = (lambda: True) if keeps_orphans else new_parent_check()
        self.pid = os.getpid()
        self.sessions: list[Member] = []
        self.is_closed = False
        self.tally = Tally()
        self.event_log = EventLog()
        self.lock = new_lock()
        self.loan_lock = new_lock()
        self.changing: Any = new_lock()
        self.changed = threading.Condition(self.changing)
        self.watchers: set[Callable[[], None]] = set()
        # For the leases of a client that has license files, and no configuration.
        self.unset_route = Route(UNSET, Address(UNSET.servername), None, policy)
        # A route is forgotten when no session and no ``Settings`` refer to it.
        self._routes = WeakValueDictionary[object, Route]()
        logs.register()

    def list_routes(self) -> list[Route]:
        """Return the client's routes that a session or another object still refers to."""
        return [route for each in self._routes.valuerefs() if (route := each()) is not None]

    def find_route(
        self,
        config: Config,
        connector: Connector,
        former: Route | None,
        *,
        warns: bool = True,
        checks: bool = False,
    ) -> Route:
        """Return the route for a configuration, creating it if needed. Blocks; raises ConfigError.

        Equal settings give the same `Route` object, so callers detect a change with ``is``.

        Args:
            config: The settings that were just read.
            connector: Creates the transport of a new route.
            former: The route used until now, or None. If ``config`` names the same servers but its
                access key is malformed, the access key of ``former`` is used instead.
            warns: Whether to warn of settings in ``config`` that are ignored.
            checks: Whether an unusable file of trusted certificates raises ConfigError here,
                instead of making each request fail later.
        """
        address = connector.find_address(config)
        if config.key_warning and former is not None and former.address == address:
            config = replace(config, access_key=former.config.access_key)
        config = replace(config, ignored=(*config.ignored, *connector.list_unused(config)))
        name = _name_route(address, config)
        if (route := self._routes.get(name)) is not None:
            route.config = config
            return route
        if same := [each for each in self.list_routes() if each.address == address]:
            route = same[0].with_key(config)
        else:
            route = Route(config, address, connector.connect(address, checks=checks), self.policy)
            route.listen(self._note_new_master, self._note_new_cluster)
            if warns:
                config.report_ignored()
        with self.lock:
            return self._routes.setdefault(name, route)

    def renew_route(self, route: Route) -> Route:
        """Replace ``route`` by a copy that knows no master or cluster id, and return the copy.

        This lets the client start afresh when another cluster answers under the same server names.
        """
        name = _name_route(route.address, route.config)
        with self.lock:
            if (latest := self._routes.get(name, route)) is route:
                latest = self._routes[name] = route.with_key(route.config)
                latest.answer = None
                latest.listen(self._note_new_master, self._note_new_cluster)
        return latest

    def _note_new_master(self, knowledge: Knowledge, event: MasterChanged) -> None:
        self.tally.add(failovers=1)
        self.event_log.write(event)
        self.report(event, lambda session: session.route.knowledge is knowledge)

    def _note_new_cluster(self, knowledge: Knowledge) -> None:
        for session in tuple(self.sessions):
            if session.route.knowledge is knowledge:
                session.note_new_cluster()

    def report(self, event: Event, concerns: Callable[[Member], bool] | None = None) -> None:
        """Pass an event to the ``on_event`` listeners. Does not block.

        Pass ``concerns`` for an event that belongs to no single lease, such as a change of master.
        It is called with a session. If it returns True, the listeners of that session's leases get
        the event.
        """
        self.wake_waiters()
        if concerns is None:
            self.listeners.deliver(event)
        else:
            self.listeners.deliver_shared(event, concerns)

    def wake_waiters(self) -> None:
        """Wake the threads and event loops that wait for a change of a lease."""
        # Acquired directly: KeyboardInterrupt in a method of Condition would leave it locked.
        with self.changing:
            self.changed.notify_all()
        for wake in tuple(self.watchers):
            wake()

    def close_unused_routes(self) -> None:
        """Close the connections of the routes that no session uses."""
        used = [each.route.address for each in self.sessions]
        for route in self.list_routes():
            if route.address not in used:
                route.close()

    def forget(self) -> None:
        """In a forked child, drop the inherited connections and replace the condition variable."""
        self.changing = new_lock()
        self.changed = threading.Condition(self.changing)
        for route in self.list_routes():
            route.forget()


def _name_route(address: Address, config: Config) -> object:
    return address, config.access_key and config.access_key.header

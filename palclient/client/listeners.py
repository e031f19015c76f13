"""Who hears the events of a client, and the counts that a client reports."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from palclient.core.flow import Flow, Result
from palclient.events import Event, Listener, Returned
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import new_lock
from palclient.runtime.event_dispatch import AnyDispatcher


class Listeners:
    """The listener of a client and those of its leases. The first one creates the dispatcher."""

    def __init__(
        self, on_event: Listener | None, new_dispatcher: Callable[[], AnyDispatcher]
    ) -> None:
        self._lock = new_lock()
        self._new_dispatcher = new_dispatcher
        self._dispatcher: AnyDispatcher | None = None
        self._of_client = None if on_event is None else self._get_dispatcher().bind_client(on_event)
        # By lease id: its listener, and its ``Origin``, which knows the session that has the lease.
        self._of_leases: dict[str, tuple[Listener, Any]] = {}
        # palclient's own listeners, which are called at once and must not block.
        self.inner: set[Listener] = set()

    @property
    def dropped(self) -> int:
        """The number of events that were dropped because a listener was too slow."""
        return 0 if self._dispatcher is None else self._dispatcher.dropped

    def bind(self, listener: Listener | None = None) -> Listener | None:
        """Return the listener to notify for this one. Called on the caller's thread or loop."""
        if listener is None and self._dispatcher is None:
            return None
        return self._get_dispatcher().bind(listener)

    def add(self, lease_id: str, listener: Listener, origin: object) -> None:
        """Tell a bound listener the events of a lease, until that is returned."""
        self._of_leases[lease_id] = listener, origin

    def remove(self, lease_id: str) -> None:
        """Forget the listener of a lease, if it has one."""
        self._of_leases.pop(lease_id, None)

    def deliver(self, event: Event) -> None:
        """Queue an event for the listeners of the client and of its lease. Does not block."""
        for listener in tuple(self.inner):
            listener(event)
        if self._dispatcher is not None:
            own, _ = self._of_leases.get(getattr(event, "lease_id", ""), (None, None))
            self._dispatcher.deliver([self._of_client, own], event)
        if isinstance(event, Returned):
            self.remove(event.lease_id)

    def deliver_shared(self, event: Event, concerns: Callable[[Any], bool]) -> None:
        """Queue an event for the client, and for each lease in a session that it ``concerns``."""
        if self._dispatcher is not None:
            leases = tuple(self._of_leases.values())
            own = [listener for listener, origin in leases if concerns(origin.session)]
            self._dispatcher.deliver([self._of_client, *own], event)

    def stop(self) -> None:
        """End the dispatcher after the events that are queued."""
        if self._dispatcher is not None:
            self._dispatcher.stop()

    def _get_dispatcher(self) -> AnyDispatcher:
        with self._lock:
            if self._dispatcher is None:
                self._dispatcher = self._new_dispatcher()
            return self._dispatcher


class Tally:
    """The counts behind ``Client.counters``. Thread-safe."""

    def __init__(self) -> None:
        self._lock = new_lock()
        self.checkouts, self.failovers, self.spent_s = 0, 0, 0.0
        # The renewals of retired sessions; each other session counts its own.
        self.renewals = 0

    def add(self, *, checkouts: int = 0, failovers: int = 0, spent_s: float = 0.0) -> None:
        """Raise the counts."""
        with self._lock:
            self.checkouts += checkouts
            self.failovers += failovers
            self.spent_s += spent_s

    def time_flow(self, flow: Flow[Result]) -> Flow[Result]:
        """Run the flow, and add its duration."""
        began = monotonic()
        try:
            return (yield from flow)
        finally:
            self.add(spent_s=monotonic() - began)

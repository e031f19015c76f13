"""The events that ``on_event`` is called with."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from palclient.models import Endpoint, Grant
from palclient.values import Value, field


def _unpickle(lease_id: str, grant: Grant) -> Acquired:
    return Acquired(lease_id=lease_id, grant=grant)


class Acquired(Value):
    """A seat was granted.

    ``lease_ref`` refers weakly to the lease, so that kept events do not keep seats.
    """

    lease_id: str
    grant: Grant
    lease_ref: Callable[[], Any] = field(default=lambda: None, compare=False, repr=False)

    @property
    def lease(self) -> Any:
        """What ``checkout`` returns: a listener may be called before its caller has it.

        None if the application has dropped it, and in a copy that was pickled.
        """
        return self.lease_ref()

    def __reduce__(self) -> tuple[object, ...]:
        # A lease belongs to its process.
        return _unpickle, (self.lease_id, self.grant)


class Waiting(Value):
    """The pool is full; the checkout is at place ``position`` (from 1) of ``of`` in the queue."""

    lease_id: str
    position: int
    of: int


class Suspect(Value):
    """A due renewal is not confirmed; the lease is still valid for ``expires_in_s`` seconds."""

    lease_id: str
    expires_in_s: float


class Recovered(Value):
    """A master confirmed a suspect lease; it was valid all the time."""

    lease_id: str


class MasterChanged(Value):
    """Another node is master, in a new ``term``. ``old`` is None if none was known."""

    old: Endpoint | None
    new: Endpoint
    term: int


class Reacquired(Value):
    """The lease has a new grant: after a loss, from another source, or because its loan changed.

    ``same_seat`` is False if somebody else may have held the seat in between. ``grant.seq``
    compares only within one ``grant.cluster``.
    """

    lease_id: str
    grant: Grant
    same_seat: bool


class Lost(Value):
    """The lease is no longer valid."""

    lease_id: str
    reason: str


class Returned(Value):
    """The seat was returned. ``confirmed`` is False if no master has confirmed it yet."""

    lease_id: str
    confirmed: bool


class Resumed(Value):
    """The machine slept, or the process was stopped, for ``gap_s`` seconds."""

    gap_s: float


Event = (
    Acquired
    | Waiting
    | Suspect
    | Recovered
    | MasterChanged
    | Reacquired
    | Lost
    | Returned
    | Resumed
)
Listener = Callable[[Event], None]

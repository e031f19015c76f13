"""Release the seats of a lease that was garbage-collected without ``checkin()``, and warn."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable

from palclient.client.sessions.record_context import get_lease_context
from palclient.client.sessions.session import ClusterSession
from palclient.core.leases.lease_record import LeaseRecord
from palclient.core.leases.lease_states import LeasePhase
from palclient.messages import logs
from palclient.platforms.clock import monotonic


class LeaseFinalizer:
    """The second stage of a lease's finalizer, which runs when the lease is deallocated.

    The finalizers of a reference cycle run in any order, so the lease's owner may still check it in
    after ``Lease.__del__``. That method therefore only stores this object in the lease. It is
    freed after all finalizers of the cycle have run.
    """

    __slots__ = ("_description", "_record", "_session", "is_checked_in")

    def __init__(self, session: ClusterSession, record: LeaseRecord, description: str) -> None:
        self._session = session
        self._record = record
        self._description = description
        self.is_checked_in = False

    # A default argument, because module globals may be gone when the interpreter exits.
    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        """Release the seats of a lease that was never checked in, and warn about the leak."""
        # KeyboardInterrupt in __init__ may leave the attribute unset.
        if is_finalizing() or getattr(self, "is_checked_in", True):
            return
        record = self._record
        # The lease may have moved to another session. Its context tracks the current one.
        session = self._session if record.context is None else get_lease_context(record).session
        if record.phase is LeasePhase.RETURNED or session.is_inherited:
            return
        # There is no calling frame during sys.exit(). Holding a lease until exit is not a leak.
        is_exiting = sys._getframe().f_back is None  # noqa: SLF001 - a documented function
        was_valid = record.is_valid(monotonic())
        session.pool.events.event_log.remove(record.id)
        session.leases.on_garbage_collected(record.id)
        if was_valid and not is_exiting:
            logs.warn_visibly(
                ("dropped-lease", record.grant.feature),
                "%s: the lease was garbage-collected, so its license was released. Keep a reference"
                " to the lease until you call checkin(), or use it in a with statement.",
                record.grant.feature,
            )
        # This comes last, because a warning filter may turn it into an exception.
        warnings.warn(
            f"{self._description} was dropped without checkin(); releasing its seats",
            ResourceWarning,
            stacklevel=2,
            source=record,
        )

"""The four flows of ``core/renewal.py`` and their lease table, on the virtual clock."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from typing import Any

from palclient.core.flow import PendingRequest
from palclient.core.leases.lease_states import LeasePhase
from palclient.core.leases.lease_table import RENEWABLE, LeaseRecord, LeaseTable
from palclient.core.renewal import checkin_loop, claim_loop, expiry_loop, renewal_loop
from palclient.events import Event
from palclient.models import Grant
from tests.support.simulated.scripted_triad import (
    CLUSTER_ID,
    ROLE_NAMES,
    ScriptedTriad,
    grant_body,
    make_checkout_request,
    request_kind,
)

# Lets a fixture check every renewer that a test created.
CREATED_RENEWERS: list[SimulatedLeaseRenewer] = []


class SimulatedLeaseRenewer:
    """Runs the flows of the client's renewal thread against a `ScriptedTriad`, without a thread.

    The client already knows the master. Times are in seconds since the start.
    """

    def __init__(self, *, ttl_s: float = 180.0, random: float = 0.0) -> None:
        """Start the client's four background loops against a scripted triad, with no leases yet.

        ``random`` is the fixed value that replaces random jitter.
        """
        self.triad = ScriptedTriad(random=random)
        self.runner = self.triad.runner
        self.started_at = self.runner.now
        self.ttl_s = ttl_s
        for role, behavior in zip(ROLE_NAMES, self.triad.behaviors, strict=True):
            self.triad.set_behavior(role, replace(behavior, ttl_s=ttl_s))
        self.triad.set_known_master()
        self.triad.on_replaced = self._wake

        self.events: list[tuple[float, Event]] = []
        self._is_wakeup_scheduled = False
        self.leases = LeaseTable(
            nullcontext(), lambda: self.triad.random, self._record_event, self._wake
        )

        now = self.runner.now
        context = self.triad.context
        self.tasks: list[Any] = []
        self.tasks += [
            self.triad.spawn(renewal_loop(self.leases, context, now=now)),
            self.triad.spawn(expiry_loop(self.leases, context)),
        ]
        self.tasks += [
            self.triad.spawn(claim_loop(self.leases, context, now=now)),
            self.triad.spawn(checkin_loop(self.leases, context, now=now)),
        ]
        CREATED_RENEWERS.append(self)

    def add_leases(
        self,
        first_id: str,
        *other_ids: str,
        ttl_s: float | None = None,
        reacquire: bool = True,
        seq: int = 42,
        cluster: str = CLUSTER_ID,
    ) -> LeaseRecord:
        """Add newly granted leases to the lease table, and return the record of the first."""
        for lease_id in (first_id, *other_ids):
            grant = Grant(
                **grant_body(lease_id, ttl_s=ttl_s or self.ttl_s, seq=seq),
                node="27000@lic1",
                role=None,
                cluster=cluster,
                term=7,
            )
            request = make_checkout_request(lease_id=lease_id)
            self.leases.add(
                LeaseRecord(grant, request, sent_at=self.runner.now, reacquire=reacquire)
            )
        return self.leases._records[first_id]

    def advance_to(self, elapsed_s: float) -> None:
        """Run the flows until ``elapsed_s`` after the start, and check for failed or stuck ones.

        A flow is stuck if it has work to do, but neither a timer nor a pending request.
        """
        self.runner.run_until(self.started_at + elapsed_s)
        assert [task.error for task in self.tasks] == [None] * 4
        assert all(
            task.wake_at is not None or task.pending_requests or self._is_idle(index)
            for index, task in enumerate(self.tasks)
        )

    def _is_idle(self, index: int) -> bool:
        """Return whether the lease table has no work for the flow at this index of `tasks`."""
        phases = {record.phase for record in self.leases._records.values()}
        # In the order of `tasks`: renewal, expiry, claim and check-in.
        has_work = (
            not phases.isdisjoint(RENEWABLE),
            not phases.isdisjoint(RENEWABLE),
            LeasePhase.CLAIMING in phases,
            bool(self.leases.pending_checkins),
        )
        return not has_work[index]

    def requests_of_kind(self, kind: str) -> list[tuple[float, PendingRequest]]:
        """Return (seconds since the start, request) for requests of a kind, such as "renewals"."""
        return [
            (round(entry.at - self.started_at, 4), entry.request)
            for entry in self.runner.sent_requests
            if request_kind(entry.request) == kind
        ]

    def event_times(self, event_type: type[Event]) -> list[float]:
        """Return when events of this type were emitted, in seconds since the start."""
        return [at for at, event in self.events if type(event) is event_type]

    def _record_event(self, event: Event) -> None:
        self.events.append((round(self.runner.now - self.started_at, 4), event))

    def _wake(self) -> None:
        """Schedule a wakeup of all flows. Repeated calls are coalesced, as in the real thread."""
        if not self._is_wakeup_scheduled:
            self._is_wakeup_scheduled = True
            self.runner.call_later(0.0, self._wake_all)

    def _wake_all(self) -> None:
        self._is_wakeup_scheduled = False
        for task in self.tasks:
            self.runner.wake(task)

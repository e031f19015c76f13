"""The four flows of ``core/renewal.py`` and their lease table, on the virtual clock."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from typing import Any

from palclient.core.flow import PendingRequest
from palclient.core.lease_states import LeasePhase
from palclient.core.lease_table import RENEWABLE, LeaseRecord, LeaseTable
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

CREATED_RENEWERS: list[SimulatedRenewer] = []  # for those who look at all that a test made


class SimulatedRenewer:
    """The renewal thread without a thread: four flows, the lease table, and the events."""

    def __init__(self, *, ttl_s: float = 180.0, random: float = 0.0) -> None:
        self.triad = ScriptedTriad(random=random)
        self.runner = self.triad.runner
        self.started_at = self.runner.now
        self.ttl_s = ttl_s
        for name, part in zip(ROLE_NAMES, self.triad.behaviors, strict=True):
            self.triad.set_behavior(name, replace(part, ttl_s=ttl_s))
        self.triad.set_known_master()
        self.triad.on_replaced = self._wake
        self.events: list[tuple[float, Event]] = []
        self._is_woken = False
        self.leases = LeaseTable(nullcontext(), lambda: self.triad.random, self._emit, self._wake)
        now, context = self.runner.now, self.triad.context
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
        first: str,
        *more: str,
        ttl_s: float | None = None,
        reacquire: bool = True,
        seq: int = 42,
        cluster: str = CLUSTER_ID,
    ) -> LeaseRecord:
        """Add leases that are granted now; return the record of the first."""
        for lease_id in (first, *more):
            own = Grant(
                **grant_body(lease_id, ttl_s=ttl_s or self.ttl_s, seq=seq),
                node="27000@lic1",
                role=None,
                cluster=cluster,
                term=7,
            )
            asked = make_checkout_request(lease_id=lease_id)
            self.leases.add(LeaseRecord(own, asked, sent_at=self.runner.now, reacquire=reacquire))
        return self.leases._records[first]

    def advance_to(self, after_s: float) -> None:
        """Run the flows until this time."""
        self.runner.run_until(self.started_at + after_s)
        assert [task.error for task in self.tasks] == [None] * 4
        assert all(
            task.wake_at is not None or task.pending_requests or self._is_idle(index)
            for index, task in enumerate(self.tasks)
        )

    def _is_idle(self, index: int) -> bool:
        """Return whether the flow waits for nothing but a wake-up."""
        phases = {record.phase for record in self.leases._records.values()}
        has_work = (
            not phases.isdisjoint(RENEWABLE),
            not phases.isdisjoint(RENEWABLE),
            LeasePhase.CLAIMING in phases,
            bool(self.leases.pending_checkins),
        )
        return not has_work[index]

    def requests_of_kind(self, kind: str) -> list[tuple[float, PendingRequest]]:
        """Return the times of all calls of one kind."""
        return [
            (round(one.at - self.started_at, 4), one.request)
            for one in self.runner.sent_requests
            if request_kind(one.request) == kind
        ]

    def event_times(self, kind: type[Event]) -> list[float]:
        """Return the times of all events of one type."""
        return [at for at, event in self.events if type(event) is kind]

    def _emit(self, event: Event) -> None:
        self.events.append((round(self.runner.now - self.started_at, 4), event))

    def _wake(self) -> None:
        """Wake all flows soon, and once however often this is called before, as the thread does."""
        if not self._is_woken:
            self._is_woken = True
            self.runner.call_later(0.0, self._wake_all)

    def _wake_all(self) -> None:
        self._is_woken = False
        for task in self.tasks:
            self.runner.wake(task)

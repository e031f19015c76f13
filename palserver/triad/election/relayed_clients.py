"""Track on the master which machines depend on a relay. Times are `clock.elapsed_s` values.

A relay hides a fault from users, so administrators get a warning instead. If the fault affects many
machines or all of them, they count as stranded, and the master may step aside as usual.

Clients also ask for a relay when the master is merely slow, which must not count as a fault.

Relayed machines count as stranded once there are five within a TTL, or once the master has had no
direct license request for a TTL.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from palserver.model.requests import Checkout, Renew
from palserver.model.timing import LONG_AGO, NEVER
from palserver.triad.election.roster import ClusterState
from palserver.triad.election.stranded_clients import MAX_REPORTED_CLIENTS

MIN_STRANDED_MACHINES = 5

MIN_FAULT_DURATION_S = 3.0
"""A relayed client stops trying the master, so only a later request shows that a fault persists."""

MIN_REQUESTS_TO_WARN = 2
"""One request is relayed whenever a router forgets a connection."""

REVIEW_INTERVAL_S = 0.5
"""A relay is assessed at least this much later, in case its direct copy is still to arrive."""

MAX_COPY_INTERVAL_S = 10.0
"""Requests with one ID are copies if they arrive within this time, and a quarter of the TTL."""

OVERLOAD_GRACE_S = 70.0
"""A client that turned to a relay during an overload may keep using it for a minute."""

REPORT_DURATION_S = 10.0
"""How long a relayed request counts as stranded: as long as a checkout would have waited."""

MAX_TRACKED_MACHINES = 20_000

log = logging.getLogger("palserver")


class RelayRecord(NamedTuple):
    """A relayed checkout or renewal.

    Attributes:
        standby: The name of the server that relayed it.
        lists_master: False if the client lists only one server.
        may_strand: Whether the client has just tried the master, and reaches the other candidate.
        is_overload: Whether the master was too busy to accept it, or new connections.
    """

    client: str
    request_id: str
    standby: str
    received_at: float
    lists_master: bool
    may_strand: bool
    is_overload: bool


class RelayedMachine:
    """A machine's last distinct request, their number, and when it failed to reach the master."""

    def __init__(self, record: RelayRecord) -> None:
        self.last = record
        self.request_count = 1
        self.first_stranded_at = NEVER
        self.stranded_at = LONG_AGO


def get_request_id(request: Checkout | Renew) -> str:
    """Return the ID by which copies of a request are recognized."""
    return request.id if isinstance(request, Checkout) else "".join(request.ids[:1])


class RelayedClientTracker:
    """The machines that were relayed to one term's master within the last TTL.

    Attributes:
        count: Their number, or 0 unless it warrants a warning.
        stranded: The ones that the other candidate should report as stranded.
    """

    def __init__(self, now: float) -> None:
        self.count = 0
        self.stranded: list[str] = []
        self._machines: dict[str, RelayedMachine] = {}
        self._unassessed: deque[RelayRecord] = deque()
        self._overloaded_at: dict[str, float] = {}
        self._reviewed_at = LONG_AGO
        self._last_direct_at = now
        # When direct requests arrived, by ID. Two generations are cheaper than expiring each ID.
        self._direct: dict[str, float] = {}
        self._older_direct: dict[str, float] = {}
        self._rotated_at = now

    def record_direct(self, request: Checkout | Renew, now: float) -> None:
        """Record that a request has arrived directly, even if it is then delayed or shed."""
        self._direct[get_request_id(request)] = now

    def record_served(self, now: float) -> None:
        """Record an authorized license request that has arrived directly."""
        self._last_direct_at = now

    def record_contact(self, client: str) -> None:
        """Record that a machine can connect. An application that lists one server stays relayed."""
        if (machine := self._machines.get(client)) and machine.last.lists_master:
            del self._machines[client]

    def record_relay(self, record: RelayRecord) -> None:
        """Record a relayed request, to be assessed by `review`."""
        self._unassessed.append(record)

    def review(self, ttl_s: float, now: float) -> None:
        """Assess the latest relays, and update ``count`` and ``stranded``."""
        if now < self._reviewed_at + REVIEW_INTERVAL_S:
            return
        self._reviewed_at = now
        while self._unassessed and self._unassessed[0].received_at <= now - REVIEW_INTERVAL_S:
            self._assess(self._unassessed.popleft(), min(MAX_COPY_INTERVAL_S, ttl_s / 4))
        self._expire(ttl_s, now)
        machines = self._machines
        request_count = sum(machine.request_count for machine in machines.values())
        self.count = len(machines) if request_count >= MIN_REQUESTS_TO_WARN else 0
        blocked = [name for name, machine in machines.items() if machine.stranded_at > now - ttl_s]
        is_idle = now >= self._last_direct_at + ttl_s
        is_widespread = is_idle or len(blocked) >= MIN_STRANDED_MACHINES
        first_at = min((machines[name].first_stranded_at for name in blocked), default=NEVER)
        last_at = max((machines[name].stranded_at for name in blocked), default=LONG_AGO)
        is_ongoing = last_at >= max(first_at + MIN_FAULT_DURATION_S, now - REPORT_DURATION_S)
        self.stranded = blocked[:MAX_REPORTED_CLIENTS] if is_widespread and is_ongoing else []

    def _assess(self, record: RelayRecord, copy_interval_s: float) -> None:
        client = record.client
        request_id = record.request_id
        copies_since = record.received_at - copy_interval_s
        direct_at = self._direct.get(request_id, self._older_direct.get(request_id, LONG_AGO))
        if record.is_overload or direct_at > copies_since:
            self._overloaded_at[client] = record.received_at
        if client in self._overloaded_at:
            return
        machine = self._machines.get(client)
        if machine is None:
            if len(self._machines) >= MAX_TRACKED_MACHINES:
                return
            log.info("%s is being relayed by %s.", client, record.standby)
            machine = self._machines[client] = RelayedMachine(record)
        elif machine.last.request_id != request_id or machine.last.received_at <= copies_since:
            machine.last = record
            machine.request_count += 1
        if record.lists_master and record.may_strand:
            machine.first_stranded_at = min(machine.first_stranded_at, record.received_at)
            machine.stranded_at = record.received_at

    def _expire(self, ttl_s: float, now: float) -> None:
        self._machines = {
            client: machine
            for client, machine in self._machines.items()
            if machine.last.received_at > now - ttl_s
        }
        self._overloaded_at = {
            client: at for client, at in self._overloaded_at.items() if at > now - OVERLOAD_GRACE_S
        }
        if now > self._rotated_at + MAX_COPY_INTERVAL_S:
            self._older_direct, self._direct = self._direct, {}
            self._rotated_at = now


def relay_warnings(cluster: ClusterState) -> Iterator[str]:
    """Yield a warning while clients are relayed to the master.

    Every server reports it, because administrators may not be able to reach the master either.
    """
    master = cluster.master_info
    if master and master.relayed_count:
        yield (
            f"Some clients do not reach the master, {master.name}, and are being relayed by a"
            " standby. Check the master's firewall and TLS certificate, and that SERVERNAME lists"
            " all three servers. A load balancer should route all requests to the master. The"
            " master's log names the clients."
        )

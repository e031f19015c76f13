"""Distinguish a rollback of the servers from a deposed master.

In both cases, a node acts as master in a term that the client considers outdated. But a deposed
master is alone and steps down within seconds, whereas servers restored from a snapshot agree with
each other and keep serving. So when a search rejects a master, it also polls the status of all
nodes. The client accepts that master if both conditions hold:

1. A majority of the cluster, or its only server, reports that master and its term in two polls at
   least `CONFIRMATION_PERIOD_S` apart. The polls may belong to different searches.
2. Since the first of those polls started, no node has reported a higher term or acted as master in
   the same term (`RollbackCandidate.is_refuted_by`).
"""

from __future__ import annotations

from math import inf

from palclient.core.failover.topology import RollbackCandidate, TopologyTracker, make_observation
from palclient.core.flow import FlowStepBuilder, HttpResponse, PendingRequest, RequestFailure
from palclient.core.lease_timing import MAX_ATTEMPT_TIMEOUT_S
from palclient.core.wire.json_fields import InvalidReplyError
from palclient.core.wire.protocol import NodeInfo, decode, encode
from palclient.core.wire.status_request import StatusReply, StatusRequest
from palclient.models import ROLES, Role

CONFIRMATION_PERIOD_S = 10.0
# The minimum interval between two polls of one search.
POLL_INTERVAL_S = 1.0


class RollbackDetector:
    """Runs the polls of one search. A confirmed rollback increases ``Topology.generation``."""

    def __init__(self, tracker: TopologyTracker, step: FlowStepBuilder, deadline: float) -> None:
        self._tracker = tracker
        self._step = step
        self._deadline = deadline
        self._polls: dict[int, RollbackPoll] = {}  # The latest one for each stale master.

    @property
    def is_polling(self) -> bool:
        """Whether a status request is unfinished."""
        return any(poll.in_flight for poll in self._polls.values())

    @property
    def has_seen_majority(self) -> bool:
        """Whether a majority follows a stale master, so that a rollback awaits confirmation."""
        return any(poll.candidate.majority_seen_at < inf for poll in self._polls.values())

    def check_stale_master(self, entry: int, sender: NodeInfo, now: float) -> None:
        """Ask whether the nodes follow this SERVERNAME entry, unless they were just polled."""
        candidate = self._tracker.record_rejected_master(entry, sender)
        previous = self._polls.get(entry)
        if now >= self._deadline or (previous is not None and not previous.may_repeat(now)):
            return
        if previous is not None:
            self._step.cancel(previous.in_flight)
        poll = RollbackPoll(
            self._tracker, candidate, now=now, deadline=self._deadline, first_id=self._step.next_id
        )
        self._polls[entry] = poll
        for pending in poll.in_flight.values():
            self._step.start(pending)

    def handle_event(self, event: HttpResponse | RequestFailure) -> bool:
        """Pass a request's result to its poll; return False if it belongs to none."""
        for poll in self._polls.values():
            if event.request_id in poll.in_flight:
                poll.handle_event(event)
                return True
        return False

    def cancel_polls(self) -> None:
        """Discard all polls, and cancel their requests."""
        for poll in self._polls.values():
            self._step.cancel(poll.in_flight)
        self._polls.clear()


class RollbackPoll:
    """One round of status requests that checks whether the cluster follows a stale master.

    Attributes:
        in_flight: The unfinished requests, by ID.
    """

    def __init__(
        self,
        tracker: TopologyTracker,
        candidate: RollbackCandidate,
        *,
        now: float,
        deadline: float,
        first_id: int,
    ) -> None:
        """Prepare to ask every node whether it follows ``candidate``, a master with an old term.

        The status requests get consecutive IDs, starting at ``first_id``.
        """
        self._tracker = tracker
        self.candidate = candidate
        self._started_at = now
        # The nodes that follow that master, each identified by its fixed role, such as primary.
        self._agreeing_roles: set[Role] = set()
        # Unknown until that master itself has sent its status.
        self._cluster_size = inf
        self.in_flight: dict[int, PendingRequest] = {}
        topology = tracker.topology
        request = encode(StatusRequest())
        response_deadline = min(now + MAX_ATTEMPT_TIMEOUT_S, deadline)
        for node in range(len(topology.nodes)):
            pending_requests = topology.build_requests(
                node,
                request,
                now=now,
                response_deadline=response_deadline,
                first_id=first_id + len(self.in_flight),
            )
            self.in_flight.update((pending.id, pending) for pending in pending_requests)

    def may_repeat(self, now: float) -> bool:
        """Return whether a new poll may replace this one."""
        # An unresponsive node must not delay the poll that could confirm the rollback.
        confirm_at = self.candidate.majority_seen_at + CONFIRMATION_PERIOD_S
        if self._started_at < confirm_at <= now:
            return True
        return not self.in_flight and now >= self._started_at + POLL_INTERVAL_S

    def handle_event(self, event: HttpResponse | RequestFailure) -> None:
        """Count one node's status as a vote on whether the cluster was restored from a backup.

        After a restore, the master has an outdated election term. The client accepts this stale
        master once a majority of the nodes has followed it for the whole confirmation period.
        """
        pending = self.in_flight.pop(event.request_id)
        status = _read_status(event)
        if status is None:
            return
        # A higher term or a rival master disproves the restore. Do not store the term itself,
        # because status responses are not fully authenticated.
        self._tracker.drop_refuted_rollbacks(make_observation(pending, status))
        stale_master = self.candidate
        if status.sender.role is None or not _follows_candidate(status, stale_master):
            return
        # One vote per server: its role (primary, secondary or tertiary) is fixed and unique,
        # whereas it may be configured under two host names.
        self._agreeing_roles.add(status.sender.role)
        if pending.node == stale_master.node and status.is_master:
            # Use the size that the master reports, since SERVERNAME may not list every server.
            self._cluster_size = len(status.triad) or len(ROLES)
        if 2 * len(self._agreeing_roles) > self._cluster_size:
            stale_master.majority_seen_at = min(stale_master.majority_seen_at, event.now)
            # Measure up to the start of this poll, so that network delays do not count.
            if self._started_at >= stale_master.majority_seen_at + CONFIRMATION_PERIOD_S:
                self._tracker.accept_rollback(stale_master)


def _read_status(event: HttpResponse | RequestFailure) -> StatusReply | None:
    if isinstance(event, RequestFailure):
        return None
    try:
        reply = decode(StatusRequest(), event)
    except InvalidReplyError:
        return None
    return reply if isinstance(reply, StatusReply) else None


def _follows_candidate(status: StatusReply, candidate: RollbackCandidate) -> bool:
    """Return whether a status reports ``candidate`` as master, in the same cluster and term."""
    reported = (status.sender.cluster, status.sender.term, status.master)
    return reported == (candidate.sender.cluster, candidate.sender.term, candidate.sender.role)

"""Explain why a search has found no master."""

from __future__ import annotations

from palclient.core.failover.attempt_log import FailedAttemptLog, RequestAttempt
from palclient.core.failover.attempt_tracker import AttemptTracker
from palclient.core.failover.node_table import NodeTable
from palclient.core.failover.routing import MasterUnavailableResult
from palclient.core.flow import FailureKind, RequestFailure
from palclient.core.wire.protocol import ErrorReply, Reply, Request
from palclient.models import Probe


class FailureSummary:
    """Collects the unsuccessful attempts of a search, for the error that is raised if it fails."""

    def __init__(self, request: Request, nodes: NodeTable, *, now: float) -> None:
        self._request_name = request.name
        self._nodes = nodes
        self._started_at = now
        self._log = FailedAttemptLog()

    def record_failure(self, attempt: RequestAttempt, failure: RequestFailure) -> None:
        """Record an attempt that got no usable response."""
        detail = failure.detail
        has_responded = self._nodes[attempt.pending.node].has_responded
        if failure.kind is FailureKind.TIMED_OUT and attempt.long_poll and has_responded:
            detail = f"held the request: {detail}"
        self._add(attempt, failure.now, failure.kind.value, detail, responded=False)

    def record_reply(self, attempt: RequestAttempt, reply: Reply, now: float) -> None:
        """Record a refusal, or a success that cannot be trusted."""
        if isinstance(reply, ErrorReply):
            self._add(attempt, now, reply.name, reply.description, responded=True)
        else:
            detail = "its term is outdated or another node also claims to be master"
            self._add(attempt, now, "stale master", detail, responded=True)

    def record_foreign_reply(
        self, attempt: RequestAttempt, reply: Reply, known_term: int, now: float
    ) -> None:
        """Record a reply with an unexpected cluster ID."""
        if isinstance(reply, ErrorReply) and not reply.sender.term and not known_term:
            # Both IDs are provisional, so the server's own error is the real cause.
            self.record_reply(attempt, reply, now)
        else:
            detail = f"{reply.sender.node} belongs to another triad"
            self._add(attempt, now, "another cluster", detail, responded=True)

    def build_result(
        self, attempts: AttemptTracker, now: float, *, is_rollback_pending: bool
    ) -> MasterUnavailableResult:
        """Record the attempts still in flight as timed out, and return the search's result."""
        for attempt in attempts:
            detail = "held the request" if attempt.long_poll else "no answer"
            self._add(attempt, now, FailureKind.TIMED_OUT.value, detail, responded=False)
        nodes = self._nodes
        # Errors count the entries in SERVERNAME, even if one has several addresses.
        entries = {nodes.get_entry(node) for node in range(len(nodes))}
        responding = {
            nodes.get_entry(node) for node, state in enumerate(nodes) if state.has_responded
        }
        all_outdated = not any(node.is_term_current for node in nodes)
        return MasterUnavailableResult(
            server_count=len(entries),
            may_be_rolled_back=all_outdated and any(node.is_stale_master for node in nodes),
            is_rollback_pending=is_rollback_pending,
            is_feature_missing=nodes.is_feature_unlicensed,
            probes=self._log.probes(),
            responding_nodes=len(responding),
            master_reported=any(node.knows_of_master for node in nodes),
            may_have_acted=attempts.may_have_acted(),
            took_s=now - self._started_at,
            now=now,
        )

    def _add(
        self, attempt: RequestAttempt, now: float, outcome: str, detail: str, *, responded: bool
    ) -> None:
        self._log.add(
            Probe(
                endpoint=attempt.pending.endpoint,
                asked=self._request_name,
                began_s=attempt.started_at - self._started_at,
                took_s=now - attempt.started_at,
                outcome=outcome,
                detail=detail,
                answered=responded,
            )
        )

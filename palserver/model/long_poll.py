"""Long polling: hold client requests until a master is elected, instead of rejecting them.

These requests wait for a master, never for a seat. If this server becomes master, it handles them
in arrival order, ahead of new requests. If a peer does, the client is redirected, but only if the
peer's term is greater than the client's ``After-Term``. Otherwise the client would be sent back to
the master that it just saw fail.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import islice

from palserver.model.limits import MAX_LONG_POLL_S
from palserver.model.matched_text import NO_MASTER, NO_PEERS
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import ClientCall
from palserver.model.roles import Role
from palserver.model.timing import NEVER

MAX_LONG_POLLS = 10_000
"""The maximum number of waiting requests. A master is designed for 1,000 clients."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MasterRedirectInfo:
    """What a non-master server tells clients about the current master and the quorum."""

    master: Role | None
    master_term: int
    quorum: bool
    retry_s: float
    cause: str = ""

    def redirect_or_reject(self) -> ApiResponse:
        """Build the immediate response: a redirect to the master, if one is known (T9)."""
        if self.master is None:
            return self.no_master_response()
        master = self.master.value
        return problem_response("not-master", f"The {master} is the master.", master=master)

    def no_master_response(self) -> ApiResponse:
        """Build the 503 response for a request that timed out waiting for a master.

        It tells the client whether the cluster has lost its quorum or is still holding an election.
        In the latter case, it names the last known master, if any.
        """
        if not self.quorum:
            detail = self.cause or f"{NO_PEERS}."
            return problem_response("no-quorum", detail, master=None, retry_after_s=self.retry_s)
        last_master = self.master.value if self.master else None
        detail = (
            f"{NO_MASTER} has replaced the {last_master} yet."
            if last_master
            else f"{NO_MASTER} has been elected yet."
        )
        return problem_response(
            "electing", self.cause or detail, master=last_master, retry_after_s=self.retry_s
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LongPollRequest:
    """A request that is waiting for a master. Times are monotonic, in seconds."""

    call: ClientCall
    received_at: float
    deadline: float

    def can_redirect(self, hint: MasterRedirectInfo) -> bool:
        """Whether the known master is newer than the one that the client saw fail."""
        return hint.master is not None and hint.master_term > self.call.after_term


class LongPollQueue:
    """The requests that are waiting for a master, oldest first.

    Attributes:
        requests: The requests, keyed by token.
        next_deadline: A lower bound on the earliest deadline.
    """

    def __init__(self) -> None:
        self.requests: dict[int, LongPollRequest] = {}
        self.next_deadline = NEVER
        self._last_master: tuple[Role | None, int] = (None, 0)

    def enqueue_or_reject(
        self, call: ClientCall, hint: MasterRedirectInfo, now: float
    ) -> ApiResponse | None:
        """Queue a request until a master is elected, and return None.

        Returns a response instead if the client does not want to wait (``park_s`` is its long-poll
        timeout), if it can already be redirected, or if the queue is full.
        """
        deadline = now + min(call.park_s, MAX_LONG_POLL_S)
        request = LongPollRequest(call=call, received_at=now, deadline=deadline)
        if call.park_s <= 0 or request.can_redirect(hint):
            return hint.redirect_or_reject()
        if not self.requests:
            self._last_master = hint.master, hint.master_term
        return self.enqueue(request, retry_s=hint.retry_s)

    def enqueue(self, request: LongPollRequest, *, retry_s: float) -> ApiResponse | None:
        """Append a request, or return an error response if the queue is full."""
        if len(self.requests) >= MAX_LONG_POLLS:
            detail = f"{MAX_LONG_POLLS} requests are already waiting for a master."
            return problem_response("overloaded", detail, retry_after_s=retry_s)
        self.requests[request.call.token] = request
        self.next_deadline = min(self.next_deadline, request.deadline)
        return None

    def discard(self, token: int) -> None:
        """Remove a request whose client has disconnected. It must never be processed."""
        self.requests.pop(token, None)
        if not self.requests:
            self.next_deadline = NEVER

    def pop_oldest(self, limit: int = MAX_LONG_POLLS) -> tuple[LongPollRequest, ...]:
        """Remove and return the oldest requests, when this server becomes master or stops."""
        requests = tuple(islice(self.requests.values(), limit))
        for request in requests:
            self.discard(request.call.token)
        return requests

    def pop_finished(self, hint: MasterRedirectInfo, now: float) -> list[tuple[int, ApiResponse]]:
        """Remove the waiting requests that can be redirected to a new master or have timed out.

        Returns each request's token and the response to send.
        """
        master = hint.master, hint.master_term
        if master == self._last_master and now < self.next_deadline:
            return []
        self._last_master = master
        requests = self.requests.values()
        finished = [
            (poll, hint.redirect_or_reject()) for poll in requests if poll.can_redirect(hint)
        ]
        finished += [
            (poll, hint.no_master_response())
            for poll in requests
            if now >= poll.deadline and not poll.can_redirect(hint)
        ]
        for poll, _ in finished:
            del self.requests[poll.call.token]
        self.next_deadline = min((poll.deadline for poll in self.requests.values()), default=NEVER)
        return [(poll.call.token, response) for poll, response in finished]

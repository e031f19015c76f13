"""Hold a client's request until there is a master, instead of refusing it.

A *parked* request waits for a master, never for a seat. If this server becomes master, it serves
the parked requests in order of arrival, and newcomers after them. If another server does, the
client is sent there. But that must be in a term above the client's ``After-Term``: otherwise the
client would be sent back to the master that it has just seen fail.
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
"""The most requests that are parked at a time. One master is built for 1,000 clients."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MasterHint:
    """What a server that is not master tells clients: the master if it is known, and the quorum."""

    master: Role | None
    master_term: int
    quorum: bool
    retry_s: float
    cause: str = ""

    def redirect_or_reject(self) -> ApiResponse:
        """The reply to a request that does not wait (T9)."""
        if self.master is None:
            return self.no_master_response()
        master = self.master.value
        return problem_response("not-master", f"The {master} is the master.", master=master)

    def no_master_response(self) -> ApiResponse:
        """The reply when no master was found in time.

        It names the master that the client has seen fail, if this server knows no newer one.
        """
        if not self.quorum:
            detail = self.cause or f"{NO_PEERS}."
            return problem_response("no-quorum", detail, master=None, retry_after_s=self.retry_s)
        known = self.master.value if self.master else None
        detail = (
            f"{NO_MASTER} follows the {known} yet." if known else f"{NO_MASTER} is elected yet."
        )
        return problem_response(
            "electing", self.cause or detail, master=known, retry_after_s=self.retry_s
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class LongPollRequest:
    """A request that waits for a master from ``received_at`` to ``until``, in seconds."""

    call: ClientCall
    received_at: float
    deadline: float

    def can_redirect(self, hint: MasterHint) -> bool:
        """Whether a master is known that the client has not seen fail."""
        return hint.master is not None and hint.master_term > self.call.after_term


class LongPollQueue:
    """The parked requests of one server, oldest first.

    Attributes:
        requests: By token.
        next_end: When the first wait ends, or earlier.
    """

    def __init__(self) -> None:
        self.requests: dict[int, LongPollRequest] = {}
        self.next_deadline = NEVER
        self._last_master: tuple[Role | None, int] = (None, 0)

    def enqueue_or_reject(
        self, call: ClientCall, hint: MasterHint, now: float
    ) -> ApiResponse | None:
        """Park a request, or return the refusal."""
        until = now + min(call.park_s, MAX_LONG_POLL_S)
        request = LongPollRequest(call=call, received_at=now, deadline=until)
        if call.park_s <= 0 or request.can_redirect(hint):
            return hint.redirect_or_reject()
        if not self.requests:
            self._last_master = hint.master, hint.master_term
        return self.enqueue(request, retry_s=hint.retry_s)

    def enqueue(self, request: LongPollRequest, *, retry_s: float) -> ApiResponse | None:
        """Add a request after all others, or return the refusal."""
        if len(self.requests) >= MAX_LONG_POLLS:
            detail = f"{MAX_LONG_POLLS} requests are parked here already."
            return problem_response("overloaded", detail, retry_after_s=retry_s)
        self.requests[request.call.token] = request
        self.next_deadline = min(self.next_deadline, request.deadline)
        return None

    def discard(self, token: int) -> None:
        """Forget a request whose client disconnected. It must never be served."""
        self.requests.pop(token, None)
        if not self.requests:
            self.next_deadline = NEVER

    def pop_oldest(self, limit: int = MAX_LONG_POLLS) -> tuple[LongPollRequest, ...]:
        """Remove the oldest requests, because this server is master now, or stops."""
        requests = tuple(islice(self.requests.values(), limit))
        for request in requests:
            self.discard(request.call.token)
        return requests

    def pop_finished(self, hint: MasterHint, now: float) -> list[tuple[int, ApiResponse]]:
        """Remove the requests whose wait is over: another server is master, or time is up."""
        master = hint.master, hint.master_term
        if master == self._last_master and now < self.next_deadline:
            return []
        self._last_master = master
        requests = self.requests.values()
        ended = [(each, hint.redirect_or_reject()) for each in requests if each.can_redirect(hint)]
        ended += [
            (each, hint.no_master_response())
            for each in requests
            if now >= each.deadline and not each.can_redirect(hint)
        ]
        for request, _ in ended:
            del self.requests[request.call.token]
        self.next_deadline = min((each.deadline for each in self.requests.values()), default=NEVER)
        return [(request.call.token, reply) for request, reply in ended]

"""A checkout that a master has granted is either returned to its caller or checked in."""

from collections import Counter
from dataclasses import dataclass, replace
from functools import partial
from random import Random

import pytest

from palclient.core.checkout import CheckoutProgress, CheckoutTimeouts, checkout
from palclient.core.failover.routing import RequestRoutingContext
from palclient.core.flow import FailureKind, PendingRequest
from palclient.errors import PalError
from tests.support.simulated.manual_search import (
    ELECTING,
    POLICY,
    make_tracker,
    redirect_to,
    relays_to,
)
from tests.support.simulated.runner import (
    CONNECTION_REFUSED,
    NO_RESPONSE,
    ScriptedFailure,
    ScriptedResponse,
    VirtualTimeScheduler,
)
from tests.support.simulated.scripted_triad import (
    ROLE_NAMES,
    get_header,
    grant_body,
    lease_ids_of,
    make_checkout_request,
    problem_body,
    sender_fields,
)

HISTORIES = 150
LATENCIES_S = (0.001, 0.001, 0.04, 0.3, 0.9)
# The client assumes that no master is elected between a denial and the cancellation that follows.
ELECTION_S = 2 * max(LATENCIES_S) + 0.1


@dataclass(eq=False)
class ReceivedRequest:
    """A copy of a checkout at one node. Its latency applies in both directions."""

    pending: PendingRequest
    checkout_id: str
    latency_s: float
    is_resent: bool
    is_relayed: bool = False
    has_response: bool = False


class RandomTriad:
    """A triad with a nearly full pool and an unreliable network, and one client's checkouts.

    Attributes:
        grants: The request that took the seat, by checkout ID.
    """

    def __init__(self, seed):
        self.random = Random(seed)
        self.runner = VirtualTimeScheduler([self._send] * 3, now=0.0)
        self.term = 7
        self.master = self.random.randrange(3)
        self.refusal_rates = self.random.choices([0, 0, 0.5, 1], k=3)
        self.requests = []
        self.grants = {}
        self.tasks = {}
        self.progress = {}
        tracker = make_tracker(master=self.random.choice([None, self.master]))
        self.context = RequestRoutingContext(
            tracker=tracker, policy=POLICY, random=self.random.random
        )

    def run(self):
        """Run three overlapping checkouts, sometimes during a failover."""
        for checkout_id in "abc":
            self.runner.call_at(self.random.uniform(0, 2), partial(self._check_out, checkout_id))
        if self.random.random() < 0.3:
            failure_at = self.random.uniform(0, 2)
            self.runner.call_at(failure_at, partial(setattr, self, "master", None))
            self.runner.call_at(failure_at + ELECTION_S, self._elect)
        self.runner.run_until(60)

    def is_cancelled(self, request):
        """Return whether the node has seen the client disconnect."""
        seen_until = self.runner.now - request.latency_s
        cancelled = self.runner.cancelled_requests
        return any(log.request is request.pending and log.at <= seen_until for log in cancelled)

    def _check_out(self, checkout_id):
        timeout_s = self.random.choice([0, 0.5, 2, 5])
        limits = CheckoutTimeouts(timeout_s=timeout_s, wait_s=self.random.choice([0, 0, 1]))
        request = make_checkout_request(lease_id=checkout_id)
        progress = self.progress.setdefault(checkout_id, CheckoutProgress())
        flow = checkout(
            request, self.context, limits, progress, now=self.runner.now, on_waiting=lambda _: None
        )
        self.tasks[checkout_id] = self.runner.spawn(flow)
        if self.random.random() < 0.1:
            interrupt = partial(self.runner.close, self.tasks[checkout_id])
            self.runner.call_later(self.random.random(), interrupt)

    def _elect(self):
        self.term += 1
        self.master = self.random.randrange(3)
        for request in self.requests:
            if not request.has_response and not self.is_cancelled(request):
                self._handle(request)

    def _send(self, pending, _now):
        if (
            pending.request.method == "GET"
            or self.random.random() < self.refusal_rates[pending.node]
        ):
            return replace(CONNECTION_REFUSED, after_s=self.random.choice(LATENCIES_S))
        (checkout_id,) = lease_ids_of(pending)
        received = [(other.checkout_id, other.pending.node) for other in self.requests]
        is_resent = (checkout_id, pending.node) in received
        request = ReceivedRequest(pending, checkout_id, self.random.choice(LATENCIES_S), is_resent)
        self.runner.call_later(request.latency_s, partial(self.requests.append, request))
        self.runner.call_later(request.latency_s, partial(self._handle, request))
        return NO_RESPONSE

    def _handle(self, request):
        after_term = get_header(request.pending, "After-Term")
        if request.pending.node == self.master:
            self._respond(request, self._execute(request))
        elif after_term is None:
            self._refuse(request)
        else:
            wait_s = int(get_header(request.pending, "Prefer").removeprefix("wait="))
            relay = get_header(request.pending, "Relay") or ""
            if relay.startswith(f"term={self.term},"):
                delay_ms = int(relay.split(", ")[1].removeprefix("after="))
                self.runner.call_later(delay_ms / 1000, partial(self._relay, request, self.term))
            elif self.master is not None and self.term > int(after_term):
                wait_s = 0
            self.runner.call_later(wait_s, partial(self._refuse, request))

    def _relay(self, request, term):
        def deliver():
            if self.master is not None and self.term == term:
                fields = relays_to(ROLE_NAMES[self.master], relayed=True)
                self._respond(request, self._execute(request) | fields)

        if not request.has_response and not self.is_cancelled(request):
            request.is_relayed = True
            self.runner.call_later(self.random.choice([0.01, 0.01, 2]), deliver)

    def _execute(self, request):
        if request.checkout_id not in self.grants and self.random.random() < 0.6:
            return problem_body("seats-taken")
        self.grants.setdefault(request.checkout_id, request)
        if self.random.random() < 0.2:  # The master cannot confirm that it stored the grant.
            return problem_body("no-quorum", may_have_acted=True)
        return grant_body(request.checkout_id)

    def _refuse(self, request):
        body = ELECTING
        if self.master is not None:
            body = redirect_to(ROLE_NAMES[self.master]) | relays_to(ROLE_NAMES[self.master])
        self._respond(request, body | {"may_have_acted": request.is_relayed})

    def _respond(self, request, body):
        if request.has_response:
            return
        request.has_response = True
        body = sender_fields(term=self.term, role=ROLE_NAMES[request.pending.node]) | body
        intact = ScriptedResponse(
            status=body.get("status", 201), body=body, after_s=request.latency_s
        )
        faults = [
            replace(intact, body=b"{"),
            replace(intact, after_s=100),
            ScriptedFailure(kind=FailureKind.RESET),
        ]
        outcome = self.random.choice(faults) if self.random.random() < 0.15 else intact
        self.runner.complete_request(self.tasks[request.checkout_id], request.pending, outcome)


@pytest.mark.long
@pytest.mark.parametrize("first_seed", range(0, 3 * HISTORIES, HISTORIES))
def test_grant_that_caller_did_not_get_is_checked_in(first_seed):
    cases = Counter()
    for seed in range(first_seed, first_seed + HISTORIES):
        triad = RandomTriad(seed)
        triad.run()
        for checkout_id, task in triad.tasks.items():
            assert task.is_done, f"seed {seed}"
            assert isinstance(task.error, PalError | None), f"seed {seed}"
            may_hold_seats = triad.progress[checkout_id].may_hold_seats
            cases["needs no check-in"] += not may_hold_seats
            request = triad.grants.get(checkout_id)
            if request and task.result is None:
                assert may_hold_seats, f"seed {seed}: {request}"
                cases["direct"] += not request.is_relayed
                cases["relayed"] += request.is_relayed
                cases["resent"] += request.is_resent
                cases["cancelled"] += triad.is_cancelled(request)
                cases["interrupted"] += task.error is None
    assert cases["direct"], "the histories must lose grants"
    assert all(cases.values()), cases

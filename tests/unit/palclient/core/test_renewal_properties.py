"""Test the four renewal flows against arbitrary nodes and an arbitrary lease holder."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from palclient.core.flow import FailureKind, PendingRequest
from palclient.core.leases.lease_states import LeasePhase
from palclient.events import Reacquired
from tests.support.simulated.renewal import SimulatedLeaseRenewer
from tests.support.simulated.runner import ScriptedResponse
from tests.support.simulated.scripted_triad import (
    ROLE_NAMES,
    NodeBehavior,
    denying_master,
    down,
    electing,
    failing_with,
    frozen,
    grant_body,
    lease_ids_of,
    master,
    no_quorum,
    overloaded,
    problem_body,
    request_kind,
    respond_with_success,
    standby,
    unrelated_service,
)

pytestmark = pytest.mark.long

# Requests to one address in one second: four flows share it, and the shortest lease is renewed ten
# times in a second.
MAX_REQUESTS_PER_S = 100
TTLS = st.sampled_from([1.0, 6.0, 12.0, 180.0])
TERMS = st.integers(6, 10)


class LeaseExpiryModel:
    """Records when each lease expires according to the masters, independently of the client."""

    def __init__(self) -> None:
        self.expires_at: dict[str, float] = {}

    def make_master(self, ttl_s: float, outcomes: tuple[str, ...]) -> NodeBehavior:
        """Return a master that cycles through ``outcomes``, and records the leases it grants.

        An outcome says how to treat one request, such as "renews", "denies" or "omits".
        """
        counter = iter(range(10**9))

        def respond_with_next_outcome(
            behavior: NodeBehavior, request: PendingRequest, now: float
        ) -> ScriptedResponse:
            """Respond to a renewal, checkout or check-in according to the next scripted outcome.

            "omits" leaves the IDs out of the results, and "denies" reports a full pool.
            """
            outcome = outcomes[next(counter) % len(outcomes)]
            if request_kind(request) == "renewals":
                return ScriptedResponse(
                    body={
                        "results": dict(
                            self._renewal_result(lease_id, outcome, ttl_s, now)
                            for lease_id in lease_ids_of(request)
                            if outcome != "omits"
                        ),
                        "waited_s": 0.0,
                    }
                )
            # A claim requests a lost seat again, and is handled like a checkout.
            if request_kind(request) in ("checkout", "claim") and outcome != "denies":
                self._extend_lease(lease_ids_of(request)[0], now + ttl_s)
                return ScriptedResponse(
                    status=200,
                    body=grant_body(lease_ids_of(request)[0], ttl_s=ttl_s, seq=next(counter)),
                )
            if request_kind(request) in ("checkout", "claim"):
                return ScriptedResponse(status=409, body=problem_body("seats-taken"))
            # Only check-ins remain.
            if outcome == "omits":
                return ScriptedResponse(body={"results": {}})
            return respond_with_success(behavior, request, now)

        return NodeBehavior(term=7, serve=respond_with_next_outcome, ttl_s=ttl_s)

    def _renewal_result(
        self, lease_id: str, outcome: str, ttl_s: float, now: float
    ) -> tuple[str, dict[str, object]]:
        """Return one lease's entry in a renewal response, and record a successful renewal."""
        if outcome == "renews":
            self._extend_lease(lease_id, now + ttl_s)
            return lease_id, {"ttl_s": ttl_s}
        if outcome == "zero ttl":
            return lease_id, {"ttl_s": 0.0}
        return lease_id, problem_body("lease-unknown" if outcome == "forgets" else "electing")

    def _extend_lease(self, lease_id: str, expires_at: float) -> None:
        self.expires_at[lease_id] = max(expires_at, self.expires_at.get(lease_id, expires_at))


OUTCOMES = st.lists(
    st.sampled_from(["renews", "renews", "omits", "forgets", "denies", "zero ttl", "electing"]),
    min_size=1,
    max_size=3,
).map(tuple)
BEHAVIORS = st.one_of(
    st.builds(down),
    st.builds(frozen),
    st.builds(unrelated_service, st.binary(max_size=20)),
    st.builds(failing_with, st.sampled_from(list(FailureKind)), sent=st.booleans()),
    st.builds(
        standby,
        st.sampled_from([*ROLE_NAMES, None]),
        TERMS,
        parks_requests=st.booleans(),
        cluster=st.sampled_from(["9f1c", "9f1c", "other"]),
    ),
    st.builds(electing, TERMS, parks_requests=st.booleans()),
    st.builds(no_quorum, TERMS, parks_requests=st.booleans()),
    st.builds(overloaded, TERMS, st.sampled_from([0.0, 0.3, 20.0])),
    st.builds(
        denying_master,
        TERMS,
        st.sampled_from(
            ["seats-taken", "id-returned", "bad-request", "expired", "a-problem-of-2031"]
        ),
    ),
    st.builds(master, TERMS, cluster=st.sampled_from(["9f1c", "other"])),
)


class RenewalStateMachine(RuleBasedStateMachine):
    """Checks for exceptions, request storms, stuck flows, and leases that stay valid too long."""

    def __init__(self) -> None:
        super().__init__()
        self.renewer = SimulatedLeaseRenewer(ttl_s=6.0)
        self.ledger = LeaseExpiryModel()
        self.renewer.triad.set_behavior("primary", self.ledger.make_master(6.0, ("renews",)))
        self.now_s = 0.0
        self.lease_count = 0
        self.was_valid: dict[str, bool] = {}
        self.checked_event_count = 0

    @rule(role=st.sampled_from(ROLE_NAMES), behavior=BEHAVIORS)
    def change_node_behavior(self, role: str, behavior: NodeBehavior) -> None:
        """Change a node's behavior. A plain master is replaced by one that records its grants."""
        if behavior.serve is respond_with_success:
            behavior = replace(
                self.ledger.make_master(180.0, ("renews",)),
                term=behavior.term,
                cluster=behavior.cluster,
            )
        self.renewer.triad.set_behavior(role, behavior)

    @rule(role=st.sampled_from(ROLE_NAMES), term=TERMS, ttl_s=TTLS, outcomes=OUTCOMES)
    def promote_node(self, role: str, term: int, ttl_s: float, outcomes: tuple[str, ...]) -> None:
        """Make a node a master whose responses cycle through ``outcomes``."""
        self.renewer.triad.set_behavior(
            role, replace(self.ledger.make_master(ttl_s, outcomes), term=term)
        )

    @rule(ttl_s=TTLS, reacquire=st.booleans(), cluster=st.sampled_from(["9f1c", "9f1c", "other"]))
    def grant_lease(self, *, ttl_s: float, reacquire: bool, cluster: str) -> None:
        """Give the client a new lease, and record when it expires on the server."""
        self.lease_count += 1
        lease_id = f"lease-{self.lease_count}"
        self.ledger.expires_at[lease_id] = self.renewer.runner.now + ttl_s
        self.renewer.add_leases(lease_id, ttl_s=ttl_s, reacquire=reacquire, cluster=cluster)

    @precondition(lambda self: self.lease_count)
    @rule(data=st.data(), action=st.sampled_from(["garbage-collect", "return", "abandon"]))
    def release_lease(self, data: st.DataObject, action: str) -> None:
        """Garbage-collect a random lease, check it in, or abandon its checkout."""
        lease_id = f"lease-{data.draw(st.integers(1, self.lease_count))}"
        leases = self.renewer.leases
        if action == "garbage-collect":
            leases.on_garbage_collected(lease_id)
        elif action == "abandon" or leases.remove(lease_id) is not None:
            leases.queue_checkin(lease_id, now=self.renewer.runner.now)

    @rule(seconds=st.sampled_from([0.0005, 0.04, 0.3, 1.0, 2.0, 7.0, 40.0]))
    def advance_clock(self, seconds: float) -> None:
        """Let the renewal loops run for this much virtual time."""
        self.now_s += seconds
        self.renewer.advance_to(self.now_s)

    @rule()
    def resume_from_sleep(self) -> None:
        """Simulate the computer waking up, after which all leases need renewal."""
        self.renewer.leases.make_all_due(self.renewer.runner.now)

    @rule()
    def wake_spuriously(self) -> None:
        """Wake the renewal loops although nothing has changed."""
        self.renewer.leases.wake()

    @invariant()
    def check_lease_validity(self) -> None:
        """A lease never outlives its grant, and becomes valid again only with Reacquired."""
        now = self.renewer.runner.now
        reacquired_ids = {
            event.lease_id
            for _, event in self.renewer.events[self.checked_event_count :]
            if isinstance(event, Reacquired)
        }
        self.checked_event_count = len(self.renewer.events)
        for lease_id, record in self.renewer.leases._records.items():
            is_valid = record.is_valid(now)
            assert not is_valid or now < self.ledger.expires_at[lease_id]
            assert not is_valid or self.was_valid.get(lease_id, True) or lease_id in reacquired_ids
            self.was_valid[lease_id] = is_valid
        # Checked-in leases must have been removed from the table.
        assert all(
            record.phase is not LeasePhase.RETURNED
            for record in self.renewer.leases._records.values()
        )

    def teardown(self) -> None:
        """Check that the number of requests is bounded."""
        assert self.renewer.triad.peak_request_rate() <= MAX_REQUESTS_PER_S


RenewalStateMachine.TestCase.settings = settings(
    max_examples=60, stateful_step_count=30, deadline=None
)
TestRenewalStateMachine = RenewalStateMachine.TestCase

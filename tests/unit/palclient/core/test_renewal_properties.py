"""Test the four renewal flows against arbitrary nodes and an arbitrary lease holder."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from palclient.core.flow import FailureKind, PendingRequest
from palclient.core.lease_states import LeasePhase
from palclient.events import Reacquired
from tests.support.simulated.renewal import SimulatedRenewer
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
STORM = 100
TTLS = st.sampled_from([1.0, 6.0, 12.0, 180.0])
TERMS = st.integers(6, 10)


class Promises:
    """Record independently of the client what masters have granted."""

    def __init__(self) -> None:
        self.until: dict[str, float] = {}

    def serve(self, ttl_s: float, whims: tuple[str, ...]) -> NodeBehavior:
        """A master that grants ``ttl_s`` and reports these outcomes for the leases in turn."""
        asked = iter(range(10**9))

        def answers(part: NodeBehavior, call: PendingRequest, now: float) -> ScriptedResponse:
            whim = whims[next(asked) % len(whims)]
            if request_kind(call) == "renewals":
                return ScriptedResponse(
                    body={
                        "results": dict(
                            self._word(one, whim, ttl_s, now)
                            for one in lease_ids_of(call)
                            if whim != "omits"
                        ),
                        "waited_s": 0.0,
                    }
                )
            if request_kind(call) in ("checkout", "claim") and whim != "denies":
                self._promise(lease_ids_of(call)[0], now + ttl_s)
                return ScriptedResponse(
                    status=200, body=grant_body(lease_ids_of(call)[0], ttl_s=ttl_s, seq=next(asked))
                )
            if request_kind(call) in ("checkout", "claim"):
                return ScriptedResponse(status=409, body=problem_body("seats-taken"))
            if whim == "omits":
                return ScriptedResponse(body={"results": {}})
            return respond_with_success(part, call, now)

        return NodeBehavior(term=7, serve=answers, ttl_s=ttl_s)

    def _word(
        self, lease_id: str, whim: str, ttl_s: float, now: float
    ) -> tuple[str, dict[str, object]]:
        if whim == "renews":
            self._promise(lease_id, now + ttl_s)
            return lease_id, {"ttl_s": ttl_s}
        return lease_id, (
            {"ttl_s": 0.0}
            if whim == "no time"
            else problem_body("lease-unknown" if whim == "forgets" else "electing")
        )

    def _promise(self, lease_id: str, until: float) -> None:
        self.until[lease_id] = max(until, self.until.get(lease_id, until))


WHIMS = st.lists(
    st.sampled_from(["renews", "renews", "omits", "forgets", "denies", "no time", "hedges"]),
    min_size=1,
    max_size=3,
).map(tuple)
PARTS = st.one_of(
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


class RenewalFlows(RuleBasedStateMachine):
    """No exception, no request storm, no lease valid too long, no stuck flow."""

    def __init__(self) -> None:
        super().__init__()
        self.renewer = SimulatedRenewer(ttl_s=6.0)
        self.promises = Promises()
        self.renewer.triad.set_behavior("primary", self.promises.serve(6.0, ("renews",)))
        self.now_s = 0.0
        self.number = 0
        self.was_valid: dict[str, bool] = {}
        self.checked = 0

    @rule(name=st.sampled_from(ROLE_NAMES), part=PARTS)
    def plays(self, name: str, part: NodeBehavior) -> None:
        """Change the behavior of a node."""
        if part.serve is respond_with_success:
            part = replace(
                self.promises.serve(180.0, ("renews",)), term=part.term, cluster=part.cluster
            )
        self.renewer.triad.set_behavior(name, part)

    @rule(name=st.sampled_from(ROLE_NAMES), term=TERMS, ttl_s=TTLS, whims=WHIMS)
    def serves(self, name: str, term: int, ttl_s: float, whims: tuple[str, ...]) -> None:
        """Make a node a master with varying outcomes."""
        self.renewer.triad.set_behavior(name, replace(self.promises.serve(ttl_s, whims), term=term))

    @rule(ttl_s=TTLS, reacquire=st.booleans(), cluster=st.sampled_from(["9f1c", "9f1c", "other"]))
    def holds(self, *, ttl_s: float, reacquire: bool, cluster: str) -> None:
        """Grant a lease."""
        self.number += 1
        lease_id = f"lease-{self.number}"
        self.promises.until[lease_id] = self.renewer.runner.now + ttl_s
        self.renewer.add_leases(lease_id, ttl_s=ttl_s, reacquire=reacquire, cluster=cluster)

    @precondition(lambda self: self.number)
    @rule(data=st.data(), how=st.sampled_from(["drop", "return", "give up"]))
    def lets_go(self, data: st.DataObject, how: str) -> None:
        """Return a lease, drop it, or abandon a checkout."""
        lease_id = f"lease-{data.draw(st.integers(1, self.number))}"
        leases = self.renewer.leases
        if how == "drop":
            leases.on_garbage_collected(lease_id)
        elif how == "give up" or leases.remove(lease_id) is not None:
            leases.queue_checkin(lease_id, now=self.renewer.runner.now)

    @rule(seconds=st.sampled_from([0.0005, 0.04, 0.3, 1.0, 2.0, 7.0, 40.0]))
    def passes(self, seconds: float) -> None:
        """Advance the clock."""
        self.now_s += seconds
        self.renewer.advance_to(self.now_s)

    @rule()
    def sleeps(self) -> None:
        """Sleep; afterwards all leases need confirmation."""
        self.renewer.leases.make_all_due(self.renewer.runner.now)

    @rule()
    def wakes(self) -> None:
        """Wake the flows without a reason."""
        self.renewer.leases.wake()

    @invariant()
    def believes_no_longer_than_a_master_promised(self) -> None:
        """G1: a lease becomes valid again only through an event."""
        now = self.renewer.runner.now
        news = {
            event.lease_id
            for _, event in self.renewer.events[self.checked :]
            if isinstance(event, Reacquired)
        }
        self.checked = len(self.renewer.events)
        for lease_id, record in self.renewer.leases._records.items():
            is_valid = record.is_valid(now)
            assert not is_valid or now < self.promises.until[lease_id]
            assert not is_valid or self.was_valid.get(lease_id, True) or lease_id in news
            self.was_valid[lease_id] = is_valid
        assert all(
            record.phase is not LeasePhase.RETURNED
            for record in self.renewer.leases._records.values()
        )

    def teardown(self) -> None:
        """Check that the number of requests is bounded."""
        assert self.renewer.triad.peak_request_rate() <= STORM


RenewalFlows.TestCase.settings = settings(max_examples=60, stateful_step_count=30, deadline=None)
TestRenewalFlows = RenewalFlows.TestCase

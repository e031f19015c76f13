"""The part of the proof that fits the fast suite.

``make prove`` runs thousands of histories (docs/explanation/failure-testing.md).
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from dataclasses import FrozenInstanceError, replace
from functools import cache
from typing import Any
from unittest.mock import patch

import pytest

from fakeserver.model.events import DiskImage
from fakeserver.node.node import NodeStateMachine
from tests.simulation.fake_triad.checks import CHECKERS
from tests.simulation.fake_triad.directed import DIRECTED, found_by
from tests.simulation.fake_triad.history import Outcome, play
from tests.simulation.fake_triad.mutations import MUTATIONS, Caught, try_mutation
from tests.simulation.fake_triad.profiles import FLEXNET, PROFILES
from tests.simulation.fake_triad.prove import NOT_CAUGHT, VIOLATED, Tally, judged, main
from tests.simulation.fake_triad.shortcuts import no_guards
from tests.simulation.fake_triad.shrink import shrunk

# One worker runs this file, which takes longest: with this timeout it is the first to start.
pytestmark = pytest.mark.timeout(300)

HISTORIES = 5  # per profile
# the rates of clients and faults when the first failures were found
BUSY = {"think_s": 1.0, "blackout": 0.0}
CALMER: dict[str, float] = {"think_s": 2.0}
REGRESSIONS: tuple[tuple[str, int, dict[str, float]], ...] = (
    # a dropped parked request left its deadline behind, and the node's timer fired without end
    ("mixed", 1, BUSY),
    # After two power cuts the next master gives a restored seat a full ttl, and then frees it.
    ("slow", 1003, BUSY),
    # a node that lost power waits a whole lease time, and then a node serves
    ("reboots", 1016, BUSY),
    # The checks counted a queue place, which is a record of the seat table, as a seat.
    ("reboots", 600164, BUSY),
    # A renewal sent in the same clock tick as a claim, and served before it, ended the claimed
    # lease.
    ("slow", 610365, BUSY),
    # Killed before its first write: the simulated disk forgot that records may be missing, the
    # product's does not.
    ("reboots", 621294, BUSY),
    # a deposed master refused a request it had recorded, and the client did not cancel the id
    ("frozen", 3036, CALMER),
    ("frozen", 3042, CALMER),  # the numbers of the newest grants were lost and given again
    ("drift", 3075, CALMER),  # the same
    # The last master had no request, and the check counted a seat restored from the previous term.
    ("reboots", 1001657, CALMER),
)
QUICK_MUTATIONS = (
    "E1 and E2: votes are remembered, and a restarted node waits",
    "E1 one vote per term",
    "E1 voters respect a live master",
    "E2 a restarted node waits E before it votes",
    "E2 a node that lost records waits a full ttl",
    "E3 every held seat gets a full ttl",
    "E5 a master serves no longer than its lease",
    "G3 a repeated request takes one seat",
    "the client subtracts 2 % and a guard from the ttl",
    "the ttl starts when the request is sent",
    "`valid` is computed when it is read",
    "a checkout keeps one id for life",
    "a denied request is not sent to another node",
    "answers of a deposed master are rejected",
    "E4 each operation waits for its own acknowledgement",
    "E5 the master's lease starts when a heartbeat is sent",
    "E6 a vote for a successor is used up",
    "E2 a second restart does not hide that records are missing",
    "E2 a node without history respects the history of others",
    "the next master knows the dead ids",
    "G3 a repeated request renews the lease",
    "E3 no `seq` is used twice",
    "a refusal says when the request may still take effect",
    "first come, first served",
    "shared seats stay taken until the last window closes",
    "the next master knows who shares seats",
    "the wait queue survives a failover",
    "a parked request is dropped with its client",
    "a place in the wait queue can be given up",
    "E7 written records are read at the next start",
    "E7 a master's own copy counts when it is flushed",
    "E7 a node acknowledges records when they are flushed",
    "E7 a ballot follows the records that it calls complete",
    "a return is repeated until a master confirms it",
    "K1 only the publisher's key makes a license",
    "K2 an answer is signed together with the nonce of its request",
    "K2 an answer is signed together with its status",
    "K2 the whole body of an answer is signed",
    "K3 an answer that fails a check counts as none",
    "K4 a client with keys believes no unsigned answer",
    "K5 only servers count that the publisher has licensed",
    "K5 a grant is for a licensed feature",
    "K5 a lease is renewed or denied by a server licensed for its feature",
    "K5 a grant is for a license that has not expired",
    "K5 a grant is for no more seats than the license has",
    "B1 a borrowed seat is kept until its end without renewals",
    "B1 a borrowed seat is flushed before the answer is sent",
    "B2 a borrowed seat is for one computer and one user",
    "B2 the signature of a borrowed seat is checked at each use",
    "B3 a seat whose return may have been served is not used",
    "B4 a new master, too, keeps BORROW_LOWWATER seats for the network",
    "B5 a clock behind that of the servers gains no time",
    "B5 a clock that was set back ends the use of a borrowed seat",
    "B6 a borrowed seat is still borrowed at the next master",
)
"""The rules whose absence a few histories show."""

FIRST_SEEDS = {
    "E3 every held seat gets a full ttl": 4,
    "E5 a master serves no longer than its lease": 19,
    "K2 an answer is signed together with its status": 4,
    "K5 only servers count that the publisher has licensed": 6,
    "K5 a lease is renewed or denied by a server licensed for its feature": 13,
    "K5 a grant is for no more seats than the license has": 4,
    "B2 the signature of a borrowed seat is checked at each use": 8,
    "B3 a seat whose return may have been served is not used": 6,
    "B5 a clock behind that of the servers gains no time": 5,
}
"""Where the search for a failing history starts. An outdated seed only makes the search longer."""


@pytest.fixture(autouse=True)
def _no_sweeping() -> Iterator[None]:
    """Disable garbage collection during a history, which would take a third of the time."""
    gc.disable()
    yield
    gc.enable()


@cache
def played(seed: int, profile: str) -> Outcome:
    """Return the outcome of a history with all rules, which several tests look at."""
    return play(seed, PROFILES[profile], uses_wire=seed == 0)


@pytest.mark.long
@pytest.mark.parametrize("profile", PROFILES)
def test_no_history_violates_a_guarantee(profile: str) -> None:
    """G1 to G4, T1, T7: no fault causes an over-issue, a loss or a duplicate grant.

    After the faults are healed, every request is served.
    """
    for seed in range(HISTORIES):
        outcome = played(seed, profile)
        assert not outcome.violations, f"seed {seed}:\n" + "\n".join(
            shrunk(seed, PROFILES[profile]).trace
        )


@pytest.mark.parametrize("profile, seed, was", REGRESSIONS)
@pytest.mark.long
def test_seeds_that_once_failed_pass(profile: str, seed: int, was: dict[str, Any]) -> None:
    """Run every seed that once failed again, with the same load as then."""
    as_found = replace(PROFILES[profile], **was)
    outcome = play(seed, as_found)
    assert not outcome.violations, "\n".join(shrunk(seed, as_found).trace)


def test_only_flexnet_grants_are_over_issued() -> None:
    """G5, E9: under the same faults only grants that are not replicated are over-issued."""

    def is_over_issued(seed: int, grants: str) -> bool:
        outcome = play(seed, replace(FLEXNET, grants=grants))
        return any(each.checker == "over-issue" for each in outcome.violations)

    seed = next(seed for seed in range(4, 50) if is_over_issued(seed, "flexnet"))
    assert not is_over_issued(seed, "replicated")


def test_a_seed_determines_the_history() -> None:
    """Random numbers, clock and network come from one seed, so two runs have the same events."""
    once, again = played(1, "mixed"), play(1, PROFILES["mixed"])
    other = played(2, "mixed")
    assert once.trace_hash == again.trace_hash
    assert once.events == again.events
    assert once.trace_hash != other.trace_hash


@pytest.mark.long
@pytest.mark.parametrize("profile", PROFILES)
def test_a_history_is_the_same_without_shortcuts(profile: str) -> None:
    """The shortcuts of nine histories of ten, no encoding and no frozen values, change no event."""
    whole = played(0, profile)
    with no_guards():
        short = play(0, PROFILES[profile], uses_wire=False)
    assert whole.trace_hash == short.trace_hash


def test_values_are_frozen_again_after_the_shortcut() -> None:
    """Frozen values are frozen again after the block."""
    with no_guards():
        DiskImage()
    with pytest.raises(FrozenInstanceError):
        DiskImage().is_reset = True  # type: ignore[misc]


def test_histories_contain_grants_and_changes_of_master() -> None:
    """Histories without events would prove nothing: seats are granted, and the master changes."""
    outcomes = [played(seed, "mixed") for seed in range(HISTORIES)]
    assert sum(outcome.grants for outcome in outcomes) > 5 * HISTORIES
    assert sum(outcome.masters for outcome in outcomes) > HISTORIES


@pytest.mark.long
@pytest.mark.parametrize("scenario", DIRECTED)
def test_a_directed_scenario_finds_nothing(scenario: str) -> None:
    """G3, G6, E1, E2 and the refusal of a stale master, which random faults do not reach."""
    assert found_by(scenario) == ()


@pytest.mark.long
@pytest.mark.parametrize("rule", QUICK_MUTATIONS)
def test_a_disabled_rule_is_detected(rule: str) -> None:
    """The checkers must be able to fail: each of these rules is missed within a few histories."""
    caught = try_mutation(rule, seed=FIRST_SEEDS.get(rule, 1), wanted=1)
    assert caught.broken, f"{caught.histories} histories passed without {rule!r}"


def test_each_mutation_finds_what_it_replaces() -> None:
    """Otherwise only ``make prove`` would notice that a patched name has been renamed."""
    for mutation in MUTATIONS.values():
        with mutation.off():
            pass


def test_a_history_that_raises_an_exception_has_a_trace() -> None:
    """An exception in the product must not stop the proof, whose table must name it."""
    with patch.object(NodeStateMachine, "_serve", side_effect=ZeroDivisionError("planted")):
        (violation,) = play(1, PROFILES["mixed"]).violations
        trace = shrunk(1, PROFILES["mixed"]).trace
    assert violation.checker == "stopped"
    assert "ZeroDivisionError: planted, in " in violation.detail
    assert "VIOLATION" in trace[-1]


@pytest.mark.long
def test_the_trace_of_a_failure_contains_its_faults_and_its_violation() -> None:
    """The trace of a failing seed contains few faults, and the violation."""
    with MUTATIONS["E5 a master serves no longer than its lease"].off():
        seed = next(seed for seed in range(50) if play(seed, PROFILES["mixed"]).violations)
        outcome = shrunk(seed, PROFILES["mixed"])
    text = "\n".join(outcome.trace)
    assert "VIOLATION" in text
    assert (
        sum(" for " in line for line in outcome.trace if "FAULT" in line)
        <= PROFILES["mixed"].faults
    )
    assert {violation.checker for violation in outcome.violations} <= set(CHECKERS)


def _caught(broken: int, redundant: str = "") -> Caught:
    return Caught(rule="a rule", histories=600, broken=broken, by=(), redundant=redundant)


@pytest.mark.parametrize(
    "failed, caught, over_issued, status",
    [
        ([], [_caught(3), _caught(0, "held by another")], {"flexnet": [5], "replicated": []}, 0),
        ([], [_caught(1, "held by another")], {}, 0),
        ([], [_caught(0)], {"flexnet": [5]}, NOT_CAUGHT),
        ([], [_caught(3)], {"flexnet": []}, NOT_CAUGHT),
        ([(PROFILES["mixed"], 7)], [_caught(0)], {}, VIOLATED),
    ],
)
def test_the_exit_status_separates_violations_from_missed_mutations(
    failed: list[Any], caught: list[Caught], over_issued: dict[str, list[int]], status: int
) -> None:
    """``make prove``: status 1 is a defect of the product, 3 a defect of the proof."""
    assert judged(Tally(failed=failed), caught, over_issued)[0] == status


def test_the_proof_prints_its_seed_first_and_last(capsys: pytest.CaptureFixture[str]) -> None:
    """``make prove``: every result can be reproduced from the printed seed."""
    assert main(["--histories", "2", "--seed", "83", "--jobs", "1", "--no-mutations"]) == 0
    first, *_, last = capsys.readouterr().out.splitlines()
    assert first.endswith("Seed 83; again: make prove HISTORIES=2 SEED=83")
    assert last.endswith("Seed 83; again: make prove HISTORIES=2 SEED=83")

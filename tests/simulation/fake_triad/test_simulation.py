"""A small sample of the fake triad's histories, scenarios and mutations.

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
from tests.simulation.engine.checks import CHECKERS
from tests.simulation.engine.cli import EXIT_NOT_CAUGHT, EXIT_VIOLATED
from tests.simulation.engine.history import HistoryOutcome
from tests.simulation.engine.shortcuts import unfrozen_dataclasses
from tests.simulation.engine.shrink import describe_failure, shrink_history
from tests.simulation.fake_triad.history import run_history
from tests.simulation.fake_triad.mutations import (
    MUTATIONS,
    MutationResult,
    SafeguardMutation,
    run_mutation,
)
from tests.simulation.fake_triad.profiles import FLEXNET, PROFILES
from tests.simulation.fake_triad.prove import RunSummary, main, print_report, summarize_result
from tests.simulation.fake_triad.scenarios import SCENARIOS, run_scenario

# One worker runs this file, which takes longest: with this timeout it is the first to start.
pytestmark = pytest.mark.timeout(900)

HISTORIES = 5  # per profile
# the rates of clients and faults when the first failures were found
HEAVY_LOAD = {"think_s": 1.0, "blackout": 0.0}
MODERATE_LOAD: dict[str, float] = {"think_s": 2.0}
REGRESSIONS: tuple[tuple[str, int, dict[str, float]], ...] = (
    # a dropped parked request left its deadline behind, and the node's timer fired without end
    ("mixed", 1, HEAVY_LOAD),
    # After two power cuts the next master gives a restored seat a full ttl, and then frees it.
    ("slow", 1003, HEAVY_LOAD),
    # a node that lost power waits a whole lease time, and then a node serves
    ("reboots", 1016, HEAVY_LOAD),
    # The checks counted a queue place, which is a record of the seat table, as a seat.
    ("reboots", 600164, HEAVY_LOAD),
    # A renewal sent in the same clock tick as a claim, and served before it, ended the claimed
    # lease.
    ("slow", 610365, HEAVY_LOAD),
    # Killed before its first write: the simulated disk forgot that records may be missing, the
    # product's does not.
    ("reboots", 621294, HEAVY_LOAD),
    # a deposed master refused a request it had recorded, and the client did not cancel the id
    ("frozen", 3036, MODERATE_LOAD),
    ("frozen", 3042, MODERATE_LOAD),  # the numbers of the newest grants were lost and given again
    ("drift", 3075, MODERATE_LOAD),  # the same
    # The last master had no request, and the check counted a seat restored from the previous term.
    ("reboots", 1001657, MODERATE_LOAD),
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
    "responses of a deposed master are rejected",
    "E4 each operation waits for its own acknowledgement",
    "E5 the master's lease starts when a heartbeat is sent",
    "E6 a vote for a successor is used up",
    "E2 a second restart does not hide that records are missing",
    "E2 a node without history respects the history of others",
    "the next master knows the checked-in IDs",
    "G3 a repeated request renews the lease",
    "E3 no `seq` is used twice",
    "a refusal says when the request may still take effect",
    "first come, first served",
    "shared seats stay taken until the last group member checks in",
    "the next master knows who shares seats",
    "the wait queue survives a failover",
    "a parked request is dropped with its client",
    "a queued checkout can be cancelled",
    "E7 written records are read at the next start",
    "E7 a master's own copy counts when it is flushed",
    "E7 a node acknowledges records when they are flushed",
    "E7 a ballot follows the records that it calls complete",
    "a check-in is repeated until a master confirms it",
    "K1 only the publisher's key makes a license",
    "K2 a response is signed together with the nonce of its request",
    "K2 a response is signed together with its status",
    "K2 the whole body of a response is signed",
    "K3 a response that fails a check is ignored",
    "K4 a client with keys accepts no unsigned response",
    "K5 only servers count that the publisher has licensed",
    "K5 a grant is for a licensed feature",
    "K5 a lease is renewed or denied by a server licensed for its feature",
    "K5 a grant is for a license that has not expired",
    "K5 a grant is for no more seats than the license has",
    "B1 a borrowed seat is kept until its end without renewals",
    "B1 a borrowed seat is flushed before the response is sent",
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
    "K2 a response is signed together with its status": 4,
    "K5 only servers count that the publisher has licensed": 6,
    "K5 a lease is renewed or denied by a server licensed for its feature": 13,
    "K5 a grant is for no more seats than the license has": 4,
    "B2 the signature of a borrowed seat is checked at each use": 8,
    "B3 a seat whose return may have been served is not used": 6,
    "B5 a clock behind that of the servers gains no time": 5,
}
"""Where the search for a failing history starts. An outdated seed only makes the search longer."""


@pytest.fixture(autouse=True)
def _disable_gc() -> Iterator[None]:
    """Disable garbage collection during a history, which would take a third of the time."""
    gc.disable()
    yield
    gc.enable()


@cache
def cached_history(seed: int, profile: str) -> HistoryOutcome:
    """Return the result of a history without mutations. Only seed 0 encodes its messages."""
    return run_history(seed, PROFILES[profile], use_codecs=seed == 0)


@pytest.mark.long
@pytest.mark.parametrize("profile", PROFILES)
def test_random_faults_violate_no_invariant(profile: str) -> None:
    """No fault may over-issue, lose or duplicate a grant, and service must resume afterwards."""
    for seed in range(HISTORIES):
        outcome = cached_history(seed, profile)
        assert not outcome.violations, f"seed {seed}:\n" + "\n".join(
            shrink_history(seed, PROFILES[profile], run_history).trace
        )


@pytest.mark.parametrize("profile, seed, load_settings", REGRESSIONS)
@pytest.mark.long
def test_regression_seed_violates_no_invariant(
    profile: str, seed: int, load_settings: dict[str, Any]
) -> None:
    """Each seed once exposed a bug, and is replayed with the load settings of that time."""
    original_profile = replace(PROFILES[profile], **load_settings)
    outcome = run_history(seed, original_profile)
    assert not outcome.violations, "\n".join(
        shrink_history(seed, original_profile, run_history).trace
    )


def test_only_unreplicated_grants_are_over_issued() -> None:
    """In "flexnet" mode a new master starts with an empty table, so it can grant seats twice."""

    def is_over_issued(seed: int, grants: str) -> bool:
        outcome = run_history(seed, replace(FLEXNET, grants=grants))
        return any(violation.checker == "over-issue" for violation in outcome.violations)

    seed = next(seed for seed in range(4, 50) if is_over_issued(seed, "flexnet"))
    assert not is_over_issued(seed, "replicated")


@pytest.mark.long(each_python=True)
def test_same_seed_gives_same_history() -> None:
    first_run = cached_history(1, "mixed")
    second_run = run_history(1, PROFILES["mixed"])
    other_seed = cached_history(2, "mixed")
    assert first_run.trace_hash == second_run.trace_hash
    assert first_run.events == second_run.events
    assert first_run.trace_hash != other_seed.trace_hash


@pytest.mark.long
@pytest.mark.parametrize("profile", PROFILES)
def test_shortcuts_do_not_change_history(profile: str) -> None:
    """Skipping message encoding and unfreezing dataclasses must only affect speed."""
    unoptimized = cached_history(0, profile)
    with unfrozen_dataclasses():
        optimized = run_history(0, PROFILES[profile], use_codecs=False)
    assert unoptimized.trace_hash == optimized.trace_hash


def test_dataclasses_are_frozen_again_after_shortcut() -> None:
    with unfrozen_dataclasses():
        DiskImage()
    with pytest.raises(FrozenInstanceError):
        DiskImage().is_reset = True  # type: ignore[misc]


def test_histories_contain_grants_and_failovers() -> None:
    """A history in which nothing happens would pass every check."""
    outcomes = [cached_history(seed, "mixed") for seed in range(HISTORIES)]
    assert sum(outcome.grants for outcome in outcomes) > 5 * HISTORIES
    assert sum(outcome.masters for outcome in outcomes) > HISTORIES


@pytest.mark.long
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_directed_scenario_has_no_failed_checks(scenario: str) -> None:
    """The scenarios script fault sequences that random histories rarely produce."""
    assert run_scenario(scenario) == ()


@pytest.mark.long
@pytest.mark.parametrize("rule", QUICK_MUTATIONS)
def test_disabled_safety_rule_is_detected(rule: str) -> None:
    """With one of the product's safety rules patched out, a checker must report a violation."""
    result = run_mutation(rule, seed=FIRST_SEEDS.get(rule, 1), max_failures=1)
    assert result.failed_histories, f"{result.histories} histories passed without {rule!r}"


def test_mutation_that_only_raises_exception_counts_as_missed() -> None:
    """A mutation disables a safeguard to prove that an invariant checker notices.

    One that merely crashes the simulation proves nothing, so it must not count as detected.
    """
    crashing = SafeguardMutation(
        rule="crash",
        apply=lambda: patch.object(NodeStateMachine, "_serve", side_effect=ZeroDivisionError),
        scenario="lost_checkout_response",
    )
    with patch.dict(MUTATIONS, crash=crashing):
        result = run_mutation("crash", seed=1)
    assert result.checkers == ("stopped: ZeroDivisionError()",)
    assert result.is_missed


def test_every_mutation_patches_existing_attributes() -> None:
    """Otherwise only ``make prove`` would notice that a patched name has been renamed."""
    for mutation in MUTATIONS.values():
        with mutation.apply():
            pass


def test_product_exception_is_reported_as_violation() -> None:
    """The run must continue, and report the exception under the "stopped" checker."""
    with patch.object(NodeStateMachine, "_serve", side_effect=ZeroDivisionError("planted")):
        (violation,) = run_history(1, PROFILES["mixed"]).violations
        trace = shrink_history(1, PROFILES["mixed"], run_history).trace
    assert violation.checker == "stopped"
    assert "ZeroDivisionError: planted, in " in violation.detail
    assert "VIOLATION" in trace[-1]


def _count_faults_before_violation(outcome: HistoryOutcome) -> int:
    """Count the faults that precede the last violation, which is where a shrunk trace ends."""
    trace = describe_failure(outcome, checkers=())
    # Each injected fault is traced as "FAULT <number> <kind> for <duration>".
    return sum(" for " in line for line in trace if "FAULT" in line)


@pytest.mark.long
def test_shrunk_trace_shows_violation_and_no_extra_faults() -> None:
    """Plant a bug in the master, find a random history that exposes it, and minimize it."""
    with MUTATIONS["E5 a master serves no longer than its lease"].apply():
        histories = (run_history(seed, PROFILES["mixed"], keep_trace=True) for seed in range(50))
        # One fault can expose this bug, so a history with more has some to remove.
        original = next(
            history
            for history in histories
            if history.violations and _count_faults_before_violation(history) > 2
        )
        outcome = shrink_history(original.seed, PROFILES["mixed"], run_history)

    text = "\n".join(outcome.trace)
    assert "VIOLATION" in text
    assert _count_faults_before_violation(outcome) < _count_faults_before_violation(original)
    assert {violation.checker for violation in outcome.violations} <= set(CHECKERS)


def _mutation_result(failed_histories: int, redundant: str = "") -> MutationResult:
    return MutationResult(
        rule="a rule",
        histories=600,
        failed_histories=failed_histories,
        checkers=(),
        redundant=redundant,
    )


@pytest.mark.parametrize(
    "failed_histories, mutation_results, over_issued, status",
    [
        (
            [],
            [_mutation_result(3), _mutation_result(0, "held by another")],
            {"flexnet": [5], "replicated": []},
            0,
        ),
        ([], [_mutation_result(1, "held by another")], {}, 0),
        ([], [_mutation_result(0)], {"flexnet": [5]}, EXIT_NOT_CAUGHT),
        ([], [_mutation_result(3)], {"flexnet": []}, EXIT_NOT_CAUGHT),
        ([(PROFILES["mixed"], 7)], [_mutation_result(0)], {}, EXIT_VIOLATED),
    ],
)
def test_exit_status_distinguishes_violation_from_missed_mutation(
    failed_histories: list[Any],
    mutation_results: list[MutationResult],
    over_issued: dict[str, list[int]],
    status: int,
) -> None:
    """``make prove`` exits with 1 for a bug in the product, and 3 for a gap in the checkers."""
    assert (
        summarize_result(RunSummary(failed=failed_histories), mutation_results, over_issued)[0]
        == status
    )


def test_prove_prints_row_for_each_mutation(capsys: pytest.CaptureFixture[str]) -> None:
    caught = replace(_mutation_result(3), checkers=("over-issue",))
    results = [caught, _mutation_result(0), _mutation_result(0, "held by another")]
    print_report(RunSummary(), results, over_issued={}, elapsed_s=1.0)
    rows = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    assert rows[-3:] == [
        "a rule 3 of 600 over-issue",
        "a rule 0 of 600 NOT CAUGHT",
        "a rule 0 of 600 not caught: held by another",
    ]


@pytest.mark.long(each_python=True)
def test_prove_prints_rerun_command_first_and_last(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--histories", "2", "--seed", "83", "--jobs", "1", "--no-mutations"]) == 0
    first, *_, last = capsys.readouterr().out.splitlines()
    assert first.endswith("Seed 83; again: make prove HISTORIES=2 SEED=83")
    assert last.endswith("Seed 83; again: make prove HISTORIES=2 SEED=83")

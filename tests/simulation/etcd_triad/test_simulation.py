"""A small sample of the histories of palserver on etcd. ``make prove`` runs thousands."""

import os
import subprocess
import sys

import pytest

from tests.simulation.etcd_triad.faults import FAULTS
from tests.simulation.etcd_triad.history import run_history
from tests.simulation.etcd_triad.mutations import MUTATIONS, find_failing_history
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.support.processes.children import ROOT

SEEDS = range(1, 4)


@pytest.mark.long
@pytest.mark.parametrize("profile", PROFILES)
def test_random_faults_violate_no_invariant(profile):
    outcomes = [run_history(seed, PROFILES[profile]) for seed in SEEDS]
    assert [(outcome.seed, outcome.violations) for outcome in outcomes if outcome.violations] == []
    # A history without grants would pass every check.
    assert sum(outcome.grants for outcome in outcomes) > 5 * len(SEEDS)


@pytest.mark.parametrize(
    "profile, seed",
    [
        ("restores", 193),  # etcd came back at once, and had forgotten the master
        ("rereads", 229),  # a waiting checkout was denied, and kept its place
        ("rereads", 906),  # the simulator left a file unread
        ("etcd", 1138),  # the master's lease was revoked in its last second
        ("mixed", 2298),  # the simulator did not wait for a killed client's place to end
        ("mixed", 2386),  # the simulator compared the copies during a write
        ("mixed", 826),  # the successor had not seen the last term, and did not wait for its master
        ("restores", 4802),  # the times in a snapshot were taken for the other servers' clocks
        ("crowds, restored", 4068),  # the checks did not allow for an interrupted repair
        ("etcd", 1616),  # the master waited for a lost response while cleaning a full etcd
        ("unreachable masters", 8300683),  # the final checks ran during a failback
    ],
)
@pytest.mark.long
def test_regression_seed_violates_no_invariant(profile, seed):
    """Each seed once exposed a bug, though code changes may since have altered its history."""
    assert not run_history(seed, PROFILES[profile]).violations


def test_every_fault_is_used_by_some_profile():
    assert {kind for profile in PROFILES.values() for kind in profile.fault_weights} == set(FAULTS)


@pytest.mark.long
def test_same_seed_gives_same_history_in_another_process():
    """A failing seed must be reproducible, even if another hash seed changes the order of sets."""
    trace_hash, other_seed_hash = (
        run_history(seed, PROFILES["mixed"]).trace_hash for seed in (7, 8)
    )
    program = (
        "from tests.simulation.etcd_triad.prove import run_batch\n"
        "print(run_batch([('mixed', 7)])[0][0].trace_hash)"
    )
    environment = os.environ | {"PYTHONHASHSEED": "1"}
    output = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=environment)
    assert output.decode().strip() == trace_hash != other_seed_hash


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", MUTATIONS)
def test_disabled_safeguard_is_detected(name):
    failure = find_failing_history(name, 1)
    # "stopped" reports an exception, which does not count as detection.
    assert {violation.checker for violation in failure.violations} - {"stopped"}
    # The same history passes with the safeguard enabled.
    assert not run_history(failure.seed, PROFILES[failure.profile]).violations

"""The quick set of the histories of palserver on etcd. ``make prove`` runs thousands."""

import os
import subprocess
import sys

import pytest

from tests.simulation.etcd_triad.faults import FAULTS
from tests.simulation.etcd_triad.history import play
from tests.simulation.etcd_triad.mutations import MUTATIONS, first_catch
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.support.processes.children import ROOT

SEEDS = range(1, 4)


@pytest.mark.long
@pytest.mark.parametrize("profile", PROFILES)
def test_no_guarantee_is_broken(profile):
    """And the histories do something."""
    outcomes = [play(seed, PROFILES[profile]) for seed in SEEDS]
    assert [(each.seed, each.violations) for each in outcomes if each.violations] == []
    assert sum(each.grants for each in outcomes) > 5 * len(SEEDS)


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
        ("etcd", 1616),  # the master waited for a lost answer while it cleaned a full etcd
        ("unreachable masters", 8300683),  # the final checks ran during a failback
    ],
)
@pytest.mark.long
def test_a_history_that_once_failed(profile, seed):
    """A change of the servers or the simulator may turn it into another history."""
    assert not play(seed, PROFILES[profile]).violations


def test_each_fault_is_in_a_profile():
    """Otherwise it would never occur."""
    assert {kind for each in PROFILES.values() for kind in each.kinds} == set(FAULTS)


@pytest.mark.long
def test_a_seed_determines_its_history():
    """In another process too, where sets have another order."""
    first, other = (play(seed, PROFILES["mixed"]).trace_hash for seed in (7, 8))
    program = (
        "from tests.simulation.etcd_triad.prove import play_batch\n"
        "print(play_batch([('mixed', 7)])[0][0].trace_hash)"
    )
    environment = os.environ | {"PYTHONHASHSEED": "1"}
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=environment)
    assert printed.decode().strip() == first != other


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", MUTATIONS)
def test_the_removal_of_a_safeguard_is_caught(name):
    """By a guarantee, not by an exception; and the same history is sound with the safeguard."""
    caught = first_catch(name, 1)
    assert {each.checker for each in caught.violations} - {"stopped"}
    assert not play(caught.seed, PROFILES[caught.profile]).violations

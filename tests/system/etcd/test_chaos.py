"""A few episodes of ``python -m tests.system.etcd.chaos``."""

from tests.system.chaos.__main__ import describe_violations
from tests.system.etcd.chaos import run_episodes


def test_losing_master_and_etcd_leader_violates_no_guarantee(tmp_path):
    """This is the worst case for losing one machine: both need an election at the same time."""
    kinds = [f"{fault}_master_and_leader" for fault in ("kill", "freeze", "cut")]
    outcomes = list(run_episodes(tmp_path, seed=1, kinds=kinds))
    assert list(describe_violations(outcomes, ())) == []
    assert [outcome.checkouts > 0 for outcome in outcomes] == [True] * 3


def test_checkers_detect_two_masters_without_fencing(tmp_path):
    """Without fencing, a partitioned master keeps serving, which the chaos test must notice."""
    outcomes = run_episodes(tmp_path, seed=1, kinds=["cut_master"] * 6, is_fenced=False)
    assert any(
        violation.checker == "two masters"
        for outcome in outcomes
        for violation in outcome.violations
    )
    outcomes.close()

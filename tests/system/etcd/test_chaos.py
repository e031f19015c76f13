"""A few episodes of ``python -m tests.system.etcd.chaos``."""

from tests.system.chaos.__main__ import describe_violations
from tests.system.etcd.chaos import play


def test_no_guarantee_is_violated(tmp_path):
    """The hardest losses of one machine."""
    kinds = [f"{how}_master_and_leader" for how in ("kill", "freeze", "cut")]
    outcomes = list(play(tmp_path, 1, kinds))
    assert list(describe_violations(outcomes, ())) == []
    assert [outcome.checkouts > 0 for outcome in outcomes] == [True] * 3


def test_the_checkers_notice_when_the_fencing_is_removed(tmp_path):
    """A master that is cut off serves on."""
    outcomes = play(tmp_path, 1, ["cut_master"] * 6, is_fenced=False)
    assert any(each.checker == "two masters" for one in outcomes for each in one.violations)
    outcomes.close()

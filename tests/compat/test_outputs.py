"""Commands, routes and calls give what a release gave: exit codes, statuses and members."""

import json

import pytest

from tests.support.releases import (
    COMPARED_RELEASES,
    CURRENT_SOURCE,
    home_environment,
    release_source,
)

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.timeout(400)]


def observe(source, folder):
    """The facts of each use."""
    return json.loads(source.run("observe", cwd=folder, **home_environment(folder)))


@pytest.fixture(scope="module")
def today(tmp_path_factory):
    """What this version gives."""
    return observe(CURRENT_SOURCE, tmp_path_factory.mktemp("today"))


@pytest.mark.parametrize("commit", COMPARED_RELEASES)
def test_the_outputs_of_a_release_are_kept(commit, today, tmp_path):
    """Members may be added. None may go, or change its type."""
    old = observe(release_source(commit), tmp_path)
    gone = [f"{use}: {fact}" for use in old for fact in old[use] if fact not in today.get(use, ())]
    assert not gone, "\n".join(gone)


def test_the_uses_reach_each_exit_code(today):
    """The guard itself."""
    facts = {fact for use in today.values() for fact in use}
    assert {f"exit code {code}" for code in (*range(10), 42, 127)} <= facts


def test_each_failure_in_json_has_a_code(today):
    """Beside ``error``, which stays a string."""
    failures = [facts for use, facts in today.items() if "--json" in use and ".error" in facts]
    assert len(failures) >= 5
    assert all({".error: str", ".code", ".exit_code: number"} <= set(each) for each in failures)

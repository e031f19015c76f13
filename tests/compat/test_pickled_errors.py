"""Errors can be pickled by one version and loaded by another, as Dask, Ray and process pools do."""

from collections import defaultdict
from functools import partial

import pytest

from tests.compat.pickles import exchange_pickles
from tests.support.releases import CURRENT_SOURCE, RELEASES, release_source

pytestmark = pytest.mark.real

run = partial(exchange_pickles, "pickled_errors")


@pytest.fixture(scope="module")
def today(tmp_path_factory):
    return run(CURRENT_SOURCE, tmp_path_factory.mktemp("today"))


def assert_same(loaded, original, attributes):
    """Compare these attributes in two descriptions of an error."""
    assert "failure" not in loaded
    for name in attributes:
        assert loaded["contents"][name] == original["contents"][name], name


@pytest.fixture(scope="module")
def outputs(today, tmp_path_factory):
    """The output of each release, which has also loaded today's errors."""
    return {
        commit: run(release_source(commit), tmp_path_factory.mktemp(commit), today)
        for commit in RELEASES
    }


@pytest.mark.parametrize("commit", RELEASES)
def test_the_errors_of_a_release_load_today(commit, outputs, tmp_path):
    loaded = run(CURRENT_SOURCE, tmp_path, outputs[commit])["loaded"]
    # Up to 0.7.0, not even the release itself could load a RedirectInterrupted.
    unloadable = {"RedirectInterrupted"} if commit in RELEASES[:8] else set()
    originals = {
        name: own for name, own in outputs[commit]["own"].items() if name not in unloadable
    }
    assert len(originals) >= 20
    for name, original in originals.items():
        assert_same(loaded[name], original, original["contents"])

    # The wording may change, but errors that told users different things must still do so.
    old_messages = defaultdict(set)
    for name, original in originals.items():
        old_messages[loaded[name]["user_message"]].add(original["user_message"])
    assert not [merged for merged in old_messages.values() if len(merged) > 1]


# The first release lacks the function that later pickles refer to.
@pytest.mark.parametrize("commit", RELEASES[1:])
def test_todays_errors_load_in_a_release(commit, outputs, today):
    """A release loads the classes that it has, and reads the attributes that it knows."""
    for name, own in outputs[commit]["own"].items():
        assert_same(outputs[commit]["loaded"][name], today["own"][name], own["contents"])

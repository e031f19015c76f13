"""Errors can be pickled by one version and loaded by another, as Dask, Ray and process pools do."""

from collections import defaultdict
from functools import partial

import pytest

from tests.compat.pickles import exchange_pickles
from tests.support.releases import CURRENT_SOURCE, RELEASES, release_source

pytestmark = pytest.mark.real

run_pickle_program = partial(exchange_pickles, "pickled_errors")


@pytest.fixture(scope="module")
def current_output(tmp_path_factory):
    """Descriptions and pickles of the current version's errors."""
    return run_pickle_program(CURRENT_SOURCE, tmp_path_factory.mktemp("today"))


def assert_attributes_preserved(loaded, original, attributes):
    """Assert that an error was unpickled, and that these attributes equal the original's."""
    assert "failure" not in loaded
    for name in attributes:
        assert loaded["contents"][name] == original["contents"][name], name


@pytest.fixture(scope="module")
def release_outputs(current_output, tmp_path_factory):
    """Each release's own pickled errors, and the result of unpickling the current version's."""
    return {
        commit: run_pickle_program(
            release_source(commit), tmp_path_factory.mktemp(commit), current_output
        )
        for commit in RELEASES
    }


@pytest.mark.parametrize("commit", RELEASES)
def test_errors_pickled_by_release_load_in_current_version(commit, release_outputs, tmp_path):
    """Errors cross process boundaries as pickles, so their attributes must survive an upgrade."""
    loaded = run_pickle_program(CURRENT_SOURCE, tmp_path, release_outputs[commit])["loaded"]
    # Up to 0.7.0, not even the release itself could load a RedirectInterrupted.
    unloadable = {"RedirectInterrupted"} if commit in RELEASES[:8] else set()
    # "own" describes each error as the release created it, with its attributes in "contents".
    originals = {
        name: error
        for name, error in release_outputs[commit]["own"].items()
        if name not in unloadable
    }
    assert len(originals) >= 20
    for name, original in originals.items():
        assert_attributes_preserved(loaded[name], original, original["contents"])

    # The wording may change, but errors with distinct user messages must stay distinct.
    # Map each current message to the release's messages that it replaces.
    old_messages = defaultdict(set)
    for name, original in originals.items():
        old_messages[loaded[name]["user_message"]].add(original["user_message"])
    assert not [merged for merged in old_messages.values() if len(merged) > 1]


# The first release lacks the function that later pickles refer to.
@pytest.mark.parametrize("commit", RELEASES[1:])
def test_errors_pickled_by_current_version_load_in_release(commit, release_outputs, current_output):
    """Compare only the classes and attributes that the release's own errors have."""
    for name, error in release_outputs[commit]["own"].items():
        assert_attributes_preserved(
            release_outputs[commit]["loaded"][name], current_output["own"][name], error["contents"]
        )

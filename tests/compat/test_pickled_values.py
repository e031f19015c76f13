"""Public values can be pickled by this version and loaded by releases since 0.8.0, and vice versa.

A pickle names the module of each class and function in it, so those cannot move. A release also
rejects a field of a ``Value`` that it does not know.
"""

from functools import partial

import pytest

from tests.compat.pickles import exchange_pickles
from tests.support.releases import CURRENT_SOURCE, RELEASES, release_source

pytestmark = pytest.mark.real

run_pickle_program = partial(exchange_pickles, "pickled_values")


@pytest.fixture(scope="module")
def current_output(tmp_path_factory):
    """Descriptions and pickles of the current version's public values."""
    return run_pickle_program(CURRENT_SOURCE, tmp_path_factory.mktemp("current"))


@pytest.fixture(scope="module", params=RELEASES[RELEASES.index("55a01205") :])
def release_output(request, current_output, tmp_path_factory):
    """A release's own pickled values, and the result of unpickling the current ones."""
    return run_pickle_program(
        release_source(request.param), tmp_path_factory.mktemp("release"), current_output
    )


def test_pickle_program_covers_every_released_value_class(release_output):
    # test_pickled_errors.py covers Probe.
    assert set(release_output["omitted"]) <= {"Probe"}


def test_released_values_load_in_current_version(release_output, tmp_path):
    """Values pickled by a release keep every field when this version unpickles them.

    Each value is described as a list of "field = value" lines. This version may add fields.
    """
    loaded = run_pickle_program(CURRENT_SOURCE, tmp_path, release_output)["loaded"]
    for name, original in release_output["own"].items():
        assert set(original) <= set(loaded[name]), (name, loaded[name])


def test_current_values_load_in_release(release_output, current_output):
    """A release can unpickle this version's values, and sees the same field values.

    Each value is described as a list of "field = value" lines. The release may know fewer fields.
    """
    for name in release_output["own"]:
        assert set(release_output["loaded"][name]) <= set(current_output["own"][name]), name

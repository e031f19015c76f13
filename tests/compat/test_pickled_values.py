"""Public values can be pickled by this version and loaded by the latest release, and vice versa.

A pickle names the module of each class and function in it, so those cannot move. A release also
rejects a field of a ``Value`` that it does not know.
"""

from functools import partial

import pytest

from tests.compat.pickles import exchange_pickles
from tests.support.releases import CURRENT_SOURCE, RELEASES, release_source

pytestmark = pytest.mark.real

run = partial(exchange_pickles, "pickled_values")


@pytest.fixture(scope="module")
def current(tmp_path_factory):
    return run(CURRENT_SOURCE, tmp_path_factory.mktemp("current"))


@pytest.fixture(scope="module")
def release(current, tmp_path_factory):
    return run(release_source(RELEASES[-1]), tmp_path_factory.mktemp("release"), current)


def test_every_released_value_class_is_covered(release):
    # test_pickled_errors.py covers Probe.
    assert set(release["omitted"]) <= {"Probe"}


def test_released_values_load_in_current_version(release, tmp_path):
    loaded = run(CURRENT_SOURCE, tmp_path, release)["loaded"]
    for name, original in release["own"].items():
        assert set(original) <= set(loaded[name]), (name, loaded[name])


def test_current_values_load_in_release(release, current):
    for name in release["own"]:
        assert set(release["loaded"][name]) <= set(current["own"][name]), name

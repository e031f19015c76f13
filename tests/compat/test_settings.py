"""The variables, INI keys, file names and folders of a release do what they did."""

import json
import re

import pytest

from tests.support.releases import (
    COMPARED_RELEASES,
    CURRENT_SOURCE,
    home_environment,
    release_source,
)

pytestmark = [pytest.mark.real, pytest.mark.slow]


def observe(source, folder):
    """The effect of each setting."""
    return json.loads(source.run("settings", cwd=folder, **home_environment(folder)))


@pytest.fixture(scope="module")
def today(tmp_path_factory):
    """The effects in this version."""
    return observe(CURRENT_SOURCE, tmp_path_factory.mktemp("today").resolve())


def variables(source):
    """The names of our own variables in the source."""
    packages = ("palclient", "palserver", "fakeserver")
    files = (file for name in packages for file in (source.directory / name).rglob("*.py"))
    pattern = r'"((?:PALCLIENT|PALSERVER|FAKESERVER)_[A-Z_]+)"'
    return {name for file in files for name in re.findall(pattern, file.read_text("utf-8"))}


@pytest.mark.parametrize("commit", COMPARED_RELEASES)
def test_the_settings_of_a_release_have_their_effect(commit, today, tmp_path):
    """Also the folder of borrowed seats stays, in which the release has left a user's loans."""
    old = observe(release_source(commit), tmp_path.resolve())
    # Without an effect in the release, a name can get one later.
    known = {name: effect for name, effect in old.items() if effect != ["1@palclient"]}
    gone = {name: effect for name, effect in known.items() if not {*effect} <= {*today[name]}}
    assert not gone
    assert variables(release_source(commit)) <= variables(CURRENT_SOURCE)
    assert {name for name in variables(release_source(commit)) if "CLIENT" in name} <= known.keys()

"""Which settings let the pytest plugin reuse a triad."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from fakeserver.fixtures import cache, leak_detector


@pytest.fixture
def use_triad(monkeypatch):
    """A function that imitates a test with these settings, and returns its mock triad."""
    monkeypatch.setattr(cache, "_start_triad", lambda *_: Mock(nodes=[]))
    monkeypatch.setattr(leak_detector, "LeakDetector", lambda triad: Mock(triad=triad))
    with closing(cache.TriadCache()) as triads:

        def use_triad(**settings):
            with triads.use(settings, wait_scale=1) as detector:
                return detector.triad

        yield use_triad


@pytest.mark.parametrize("name", ["license_file", "options_file", "ports", "start", "state_dir"])
def test_triad_that_depends_on_outside_state_is_closed_instead_of_reused(use_triad, name):
    """The next test may write other rules to the same path, or need the same ports."""
    first = use_triad(**{name: "same"})
    first.close.assert_called_once()
    assert use_triad(**{name: "same"}) is not first


def test_triad_is_reset_and_reused_only_for_equal_settings(use_triad):
    first = use_triad(features={"X": 1}, tls=True)
    assert use_triad(features={"X": 2}, tls=True) is not first
    assert use_triad(features={"X": 1}) is not first
    assert use_triad(tls=True, features={"X": 1}) is first
    first.reset.assert_called_once()

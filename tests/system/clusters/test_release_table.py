"""Check that the seat release table in docs/howto/clusters.md is backed by tests."""

from __future__ import annotations

from pathlib import Path

from tests.system.clusters.recipes import documented_releases


def test_every_documented_release_event_has_test() -> None:
    """A test must quote the framework and event of each row in the cluster guide's table."""
    test_sources = "\n".join(
        path.read_text("utf-8") for path in Path(__file__).parent.glob("test_*.py")
    )
    assert documented_releases()
    untested = [
        (framework, event)
        for framework, event in documented_releases()
        if f'"{framework}", "{event}"' not in test_sources
    ]
    assert untested == [], "add a test that calls assert_released_as_documented for each row"

"""The triad that the tests of single faults use."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from fakeserver import FakeTriad
from tests.support.probing import wait_for
from tests.support.processes.children import FAST_HEARTBEAT_S


@pytest.fixture(scope="module")
def shared() -> Iterator[FakeTriad]:
    """One triad for all tests of a module."""
    # No client renews leases here.
    with FakeTriad(features={"X": 5, "Y": 2}, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        yield triad


@pytest.fixture
def triad(shared: FakeTriad) -> FakeTriad:
    """The triad in its initial state: the primary serves, and no seat is taken."""
    shared.reset()
    wait_for(
        lambda: (
            shared.primary.is_master
            and [node.state for node in shared.nodes] == ["master", "standby", "standby"]
        ),
        "all in step",
    )
    return shared

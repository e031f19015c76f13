"""The triad shared by the fault tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from fakeserver import FakeTriad
from tests.support.probing import wait_for
from tests.support.processes.children import FAST_HEARTBEAT_S


@pytest.fixture(scope="module")
def shared_triad() -> Iterator[FakeTriad]:
    """Run one triad for all tests of a module."""
    # The TTL is long because these tests do not renew their leases.
    with FakeTriad(features={"X": 5, "Y": 2}, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        yield triad


@pytest.fixture
def triad(shared_triad: FakeTriad) -> FakeTriad:
    """Reset the shared triad, so that the primary is master and all seats are free."""
    shared_triad.reset()
    wait_for(
        lambda: (
            shared_triad.primary.is_master
            and [node.state for node in shared_triad.nodes] == ["master", "standby", "standby"]
        ),
        "the primary is master and the others are standbys",
    )
    return shared_triad

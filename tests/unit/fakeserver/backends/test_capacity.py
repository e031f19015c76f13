"""The memory of the machine limits the seats of a triad."""

from __future__ import annotations

import pytest

from fakeserver.backends.triad_config import validate_features
from palclient.platforms.machine import read_memory_bytes


def test_pools_may_be_as_large_as_the_memory_of_three_nodes_allows() -> None:
    """Limits from memory, not from a constant."""
    most = read_memory_bytes() // 3072
    assert validate_features({"X": most - 1, "Y": 1}) == {"X": most - 1, "Y": 1}
    with pytest.raises(ValueError, match=f"memory .the limit is {most},"):
        validate_features({"X": most, "Y": 1})

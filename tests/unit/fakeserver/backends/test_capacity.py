"""The memory of the machine limits the seats of a triad."""

from __future__ import annotations

import pytest

from fakeserver.backends.triad_config import validate_features
from palclient.platforms.machine import read_memory_bytes


def test_total_seat_count_is_limited_by_machine_memory() -> None:
    # A seat needs 1 KiB on each of the three nodes.
    max_seats = read_memory_bytes() // 3072
    assert validate_features({"X": max_seats - 1, "Y": 1}) == {"X": max_seats - 1, "Y": 1}
    with pytest.raises(ValueError, match=f"memory .the limit is {max_seats},"):
        validate_features({"X": max_seats, "Y": 1})

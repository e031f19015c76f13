"""Detecting a reboot, after which unflushed records may be missing (E2)."""

from __future__ import annotations

import pytest

from fakeserver.runtime.clock import is_same_boot


@pytest.mark.parametrize(
    "boot, other_boot, expected",
    [
        ("a", "a", True),
        ("a", "b", False),
        ("1000", "1004", True),
        ("1000", "1005", False),
        ("1000", "a", False),
        ("", "None", False),
    ],
)
def test_is_same_boot_matches_equal_ids_or_close_boot_times(
    boot: str, other_boot: str, *, expected: bool
) -> None:
    """A boot is identified by the kernel's boot ID, or by a boot time with a few seconds' error."""
    assert is_same_boot(boot, other_boot) is expected

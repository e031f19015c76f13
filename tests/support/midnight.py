"""Keep the date constant during a test. Real servers read the real clock, so it cannot be faked."""

import time

DAY_S = 86_400
MARGIN_S = 60
"""Longer than a test that compares dates takes on a busy machine."""


def pause_before_test_s(now_s):
    """Return how long to wait so that no midnight falls within the test; usually 0.

    Licenses expire at midnight UTC, and the usage history uses local days.
    """
    until_midnight_s = min(
        -(now_s + offset_s) % DAY_S for offset_s in (0, time.localtime(now_s).tm_gmtoff)
    )
    return until_midnight_s + 1 if until_midnight_s < MARGIN_S else 0

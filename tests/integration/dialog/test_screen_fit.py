"""How far a dialog moves when it grows past the edge of its screen."""

import pytest

from palclient.dialog.views.screen_fit import GrowthTracker


@pytest.mark.parametrize(
    "start, length, screen, expected_shift",
    [
        pytest.param(100, 900, range(1000), 0, id="fits"),
        pytest.param(300, 900, range(1000), 200, id="overhangs"),
        pytest.param(300, 1500, range(1000), 300, id="wider than screen"),
        pytest.param(1300, 1500, range(1000, 2000), 300, id="wider than second screen"),
        pytest.param(-50, 1500, range(1000), 0, id="start already off screen"),
    ],
)
def test_growing_window_moves_onto_screen_without_losing_left_edge(
    start, length, screen, expected_shift
):
    tracker = GrowthTracker()
    assert tracker.compute_shift(start, 400, screen, is_new_page=True) == 0
    assert tracker.compute_shift(start, length, screen, is_new_page=True) == expected_shift

"""The Qt dialog's size and position on unusual desktops, and its cleanup. No display is needed."""

from contextlib import nullcontext

import pytest

from palclient.dialog.views.qt.window import MAX_RESIZE_RETRIES
from tests.support.processes.virtual_screen import require_gui
from tests.system.gui.programs import PYQT5, open_viewer

pytestmark = pytest.mark.slow


@pytest.fixture(params=["PySide6", PYQT5])
def evaluate(request):
    """Yield a function that evaluates an expression in a viewer on Qt's offscreen platform."""
    require_gui(request.param)
    screen = nullcontext({"QT_QPA_PLATFORM": "offscreen"})
    with open_viewer(screen, request.param, font_size=9) as evaluate:
        yield evaluate


def measure_page(evaluate, page_name):
    """Draw a page, and return the window's width and height."""
    evaluate(f"draw({page_name})")
    return evaluate("viewer.measure_size()")


def test_page_change_without_monitor_keeps_limits_of_last_monitor(evaluate):
    queue_size = measure_page(evaluate, "QUEUE")
    long_note_size = measure_page(evaluate, "replace(QUEUE, note=LONG_NOTE.note * 3)")
    assert evaluate("viewer.is_scrollable()")

    evaluate("viewer.disconnect_monitor()")
    assert measure_page(evaluate, "QUEUE") == queue_size
    assert measure_page(evaluate, "replace(QUEUE, note=LONG_NOTE.note * 3)") == long_note_size


def test_dialog_that_opens_without_monitor_fits_small_screen(evaluate):
    evaluate("viewer.disconnect_monitor()")
    width, height = measure_page(evaluate, "LONG_NOTE")
    assert 300 < width < 1024
    assert 300 < height < 600


def test_late_size_from_compositor_is_undone_few_times_per_page(evaluate):
    first_size = measure_page(evaluate, "CONNECTING")
    for page_name in ("QUEUE", "LONG_NOTE"):
        page_size = measure_page(evaluate, page_name)
        for _ in range(MAX_RESIZE_RETRIES):
            assert evaluate(f"viewer.force_size(*{first_size})") == first_size
            assert evaluate("viewer.measure_size()") == page_size

        # The dialog must not fight a window manager that insists on its size.
        evaluate(f"viewer.force_size(*{first_size})")
        assert evaluate("viewer.measure_size()") == first_size

    # The user may have tiled the window, or made it fill the screen.
    evaluate("draw(QUEUE)")
    evaluate("viewer.force_size(800, 700)")
    assert evaluate("viewer.measure_size()") == [800, 700]


def test_window_that_grew_before_its_frame_was_ready_moves_onto_screen(evaluate):
    screen_height = evaluate("viewer._application.primaryScreen().geometry().height()")
    _, height = measure_page(evaluate, "CONNECTING")
    evaluate(f"viewer.move(10, {screen_height - height - 20})")

    evaluate("viewer.draw_with_unfinished_frame(QUEUE)")
    assert evaluate("viewer.measure_size()")[1] > height + 20
    assert evaluate("viewer.measure()")[3] <= screen_height


def test_postponed_move_leaves_parked_window_alone(evaluate):
    screen_height = evaluate("viewer._application.primaryScreen().geometry().height()")
    evaluate("draw(QUEUE)")
    evaluate(f"viewer.move(10, {screen_height - 100})")
    evaluate("draw(replace(QUEUE, holders=QUEUE.holders[:1]))")
    parked_position = evaluate("viewer.measure()")[:2]

    evaluate("viewer.draw_with_unfinished_frame(QUEUE)")
    assert evaluate("viewer.measure()")[:2] == parked_position


@pytest.mark.parametrize("evaluate", ["PyQt6", PYQT5], indirect=True)
def test_closing_dialog_frees_window_object(evaluate):
    """PyQt keeps any slot alive that is not a method, and with it the window."""
    evaluate("draw(QUEUE)")
    assert evaluate("viewer.is_freed_by_close()")

"""The dialog with large text, small screens and long labels, and what it tells a screen reader."""

import pytest

from tests.support.processes.children import wait_until
from tests.support.processes.virtual_screen import screen_with_window_manager, virtual_screen
from tests.system.gui.programs import PYQT5, every_toolkit, open_viewer

pytestmark = pytest.mark.slow

LAPTOP_SIZE = (1366, 768)
NETBOOK_SIZE = (1024, 600)
qt6_and_qt5 = pytest.mark.parametrize("toolkit", ["PySide6", PYQT5], indirect=True)


def show_on_screen(evaluate, page_name, screen_size):
    """Draw a page, and wait until the window and its Cancel button are on the screen."""
    evaluate(f"draw({page_name})")

    def is_on_screen():
        left, top, right, bottom = evaluate("viewer.measure()")
        _, _, button_right, button_bottom = evaluate("viewer.measure(CANCEL)")
        width, height = screen_size
        return (
            0 < left < button_right < right <= width and 0 < top < button_bottom < bottom <= height
        )

    wait_until(is_on_screen, f"{page_name} is on the screen")


@every_toolkit
def test_buttons_stay_on_screen_with_large_text(toolkit, tmp_path):
    screen = screen_with_window_manager(tmp_path, LAPTOP_SIZE)
    with open_viewer(screen, toolkit, font_size=18) as evaluate:
        show_on_screen(evaluate, "CONNECTING", LAPTOP_SIZE)
        show_on_screen(evaluate, "QUEUE", LAPTOP_SIZE)
        # Shortening the table is enough for this page.
        assert not evaluate("viewer.is_scrollable()")

        def is_link_above_footer():
            link_bottom = evaluate("viewer.measure(CHANGE_SERVER)")[3]
            return link_bottom < evaluate("viewer.measure(CANCEL)")[1]

        # This page must scroll, and follows the keyboard focus.
        show_on_screen(evaluate, "LONG_NOTE", LAPTOP_SIZE)
        wait_until(lambda: not is_link_above_footer(), "the note hides the link")
        evaluate("viewer.focus(CHANGE_SERVER)")
        wait_until(is_link_above_footer, "the link is scrolled into view")


@pytest.mark.parametrize("toolkit", ["Tk", "PySide6"], indirect=True)
def test_window_moves_only_when_it_grows_past_screen_edge(toolkit):
    """There is no window manager, because Openbox would move a Tk window onto the screen too."""
    with open_viewer(virtual_screen(size=NETBOOK_SIZE), toolkit, font_size=9) as evaluate:
        show_on_screen(evaluate, "QUEUE", NETBOOK_SIZE)
        evaluate("viewer.move(700, 450)")
        wait_until(lambda: evaluate("viewer.measure()")[0] in range(700, 710), "the move")
        parked_position = evaluate("viewer.measure()")[:2]

        evaluate("draw(replace(QUEUE, status='You are number 2 of 2 in the queue.'))")
        evaluate("draw(replace(QUEUE, holders=QUEUE.holders[:4]))")
        evaluate("draw(QUEUE)")
        evaluate("draw(CONNECTING)")
        wait_until(lambda: evaluate("viewer.measure()")[3] < 700, "the window shrinks")
        assert evaluate("viewer.measure()")[:2] == parked_position

        evaluate("draw(QUEUE)")
        wait_until(lambda: evaluate("viewer.measure()")[3] in range(590, 601), "the move up")
        assert evaluate("viewer.measure()")[0] == parked_position[0]

        body_height = "viewer.measure(CANCEL)[1] - viewer.measure()[1]"
        previous_height = evaluate(body_height)
        evaluate("viewer.set_font_size(14)")
        wait_until(lambda: evaluate(body_height) > previous_height + 20, "the body grows")


@pytest.mark.parametrize("toolkit", ["PySide6"], indirect=True)
def test_window_frame_does_not_count_as_growth(toolkit, tmp_path):
    """The window manager reports the frame only after the first page has been drawn."""
    screen = screen_with_window_manager(tmp_path, NETBOOK_SIZE)
    with open_viewer(screen, toolkit, font_size=9) as evaluate:
        show_on_screen(evaluate, "QUEUE", NETBOOK_SIZE)
        wait_until(lambda: evaluate("viewer.has_frame()"), "the frame")
        evaluate("viewer.move(700, 450)")
        wait_until(lambda: evaluate("viewer.measure()")[0] in range(700, 710), "the move")
        evaluate("draw(replace(QUEUE, status='You are number 2 of 2 in the queue.'))")
        assert evaluate("viewer.measure()")[0] in range(700, 710)


@pytest.mark.parametrize("toolkit", ["PySide6"], indirect=True)
def test_page_down_scrolls_page_unless_table_has_focus(toolkit, tmp_path):
    screen = screen_with_window_manager(tmp_path, NETBOOK_SIZE)
    with open_viewer(screen, toolkit, font_size=14) as evaluate:
        evaluate("draw(replace(LONG_NOTE, holders=QUEUE.holders * 4))")
        evaluate("viewer.focus(CANCEL)")
        page_position, table_position = evaluate("viewer.press_page_down()")
        assert page_position > 0
        assert table_position == 0

        evaluate("viewer.focus_table()")
        evaluate("viewer.press_page_down()")
        _, table_position = evaluate("viewer.press_page_down()")
        assert table_position > 0


@qt6_and_qt5
def test_long_labels_are_shown_whole_and_long_url_fits_on_screen(toolkit, tmp_path):
    screen = screen_with_window_manager(tmp_path, LAPTOP_SIZE)
    with open_viewer(screen, toolkit, font_size=18) as evaluate:
        show_on_screen(evaluate, "CONNECTING", LAPTOP_SIZE)
        for page_name in ("replace(SUPPORT, offers=())", "SUPPORT"):
            show_on_screen(evaluate, page_name, LAPTOP_SIZE)
            assert evaluate("viewer.list_clipped_texts()") == []
        show_on_screen(evaluate, "LONG_URL", LAPTOP_SIZE)
        assert evaluate("viewer.list_clipped_texts()") == [evaluate("LONG_URL.contacts[0].value")]


@pytest.mark.parametrize("toolkit", ["PySide6"], indirect=True)
def test_error_with_long_url_has_all_its_lines_despite_style_sheet(toolkit):
    with open_viewer(virtual_screen(size=NETBOOK_SIZE), toolkit, font_size=9) as evaluate:
        evaluate("viewer.set_style_sheet('QFrame { padding: 2px }')")
        evaluate("draw(replace(FORM, problem=f'{QUEUE.text} {URL_ROW.value} {QUEUE.text}'))")
        assert evaluate("viewer.is_error_whole()")
        assert not evaluate("viewer.is_scrollable()")


@qt6_and_qt5
def test_changed_text_becomes_description_of_focused_widget(toolkit):
    with open_viewer(virtual_screen(size=NETBOOK_SIZE), toolkit, font_size=9) as evaluate:

        def wait_for_description(text):
            wait_until(lambda: evaluate("viewer.read_description()") == ["", text], text)

        evaluate("draw(FORM)")
        evaluate("draw(replace(FORM, problem='That is wrong.'))")
        wait_for_description("That is wrong.")
        # This page has no field or default button to focus.
        evaluate("draw(CONNECTING)")
        wait_for_description("Getting a license")

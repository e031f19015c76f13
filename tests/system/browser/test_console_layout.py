"""The console's tables stay readable with long names and large figures."""

import pytest

from palserver.history.usage_counter import ALL_USERS
from tests.support.processes.console import set_password
from tests.support.usage_rows import make_usage, store_usage
from tests.system.browser.helpers import fits_viewport_width, log_in, open_console, wait_for_text

pytestmark = [pytest.mark.real, pytest.mark.timeout(420)]

LONG_HOST = "eng-ws-0142.mechanical-design.stuttgart.eu.corp.example.com."
IPV6_ADDRESS = "2001:db8:85a3:48d3:1319:8a2e:4370:7348"

# Scrolls a table to several offsets, and returns the figures that were only partly in view.
LIST_CUT_FIGURES = """box => [0, 45, 130, 290, 5000].flatMap(offset => {
  box.scrollTo(offset, 0);
  const left = box.querySelector("th").getBoundingClientRect().right;
  const right = box.getBoundingClientRect().left + box.clientLeft + box.clientWidth;
  return [...box.querySelectorAll("td.n")].filter(cell => {
    const range = new Range();
    range.selectNodeContents(cell);
    const text = range.getBoundingClientRect();
    const edges = [left, right, cell.getBoundingClientRect().right];
    return edges.some(edge => text.left < edge - 1 && edge + 1 < text.right);
  }).map(cell => cell.innerText);
})"""


def resize(page, width):
    page.set_viewport_size({"width": width, "height": 900})


def scrolls(box):
    return box.evaluate("box => box.scrollWidth > box.clientWidth")


def test_free_button_and_events_are_in_view_beside_long_names(page, server):
    server.write_license(F="permanent 9 BORROW")
    set_password(server)
    server.start("--ttl", "3600")
    for user, host in (
        ("alexandra.richardson", "eng-ws-0142.corp.example.com"),
        ("maximilian.featherstonehaugh", LONG_HOST),
        ("W" * 64, "W" * 256),
    ):
        holder = {"user": user, "host": host, "app": "Structural Analysis Workbench"}
        assert server.checkout(holder=holder, for_s=86_400).status == 201
    open_console(page, server, "/console/login")
    log_in(page)
    page.get_by_role("button", name="Log out").wait_for()
    page.route("**/console.js", lambda route: route.abort())  # A refresh would undo the addresses.

    for path, last_column in ("/", "Free"), ("/console/events", "Borrowed until"):
        open_console(page, server, path)
        wait_for_text(page, LONG_HOST)
        page.locator(".address").evaluate_all(
            "(cells, text) => cells.forEach(cell => cell.textContent = text)", IPV6_ADDRESS
        )
        for width in 390, 1000, 1024, 1280, 1920:
            resize(page, width)
            assert not any(map(scrolls, page.locator(".scroll").all())), (path, width)
            assert page.get_by_text(last_column).locator("visible=true").count() == 3
            assert fits_viewport_width(page)


def test_usage_tables_show_whole_figures_and_hint_at_scrolling(page, server):
    server.options_file.write_text("GROUP design ann\n")
    set_password(server)
    server.start()
    figures = {"peak": 4829, "limit": 20_000, "checkouts": 61_234, "denials": 4829, "found_full": 9}
    rows = [
        make_usage(user, day=day, hours=115_896.5, **figures)
        for user in (ALL_USERS, "ann")
        for day in range(1, 31)
    ]
    store_usage(server.state_dir, *rows)
    open_console(page, server, "/console/usage?since=2030-03-01&until=2030-03-31")
    log_in(page)
    for summary in "By day", "Top users by hours", "Top users who found it full":
        page.get_by_text(summary, exact=True).click()
    tables = page.locator(".scroll").all()
    assert len(tables) == 5

    for width in 320, 390, 600, 768, 960, 975, 1024, 1280, 1920:
        resize(page, width)
        for table in tables:
            assert table.evaluate(LIST_CUT_FIGURES) == [], width
            hint = table.locator("xpath=preceding-sibling::p[1]")
            assert hint.is_visible() == scrolls(table), width
        assert any(map(scrolls, tables)) == (width < 1024)
        assert fits_viewport_width(page)

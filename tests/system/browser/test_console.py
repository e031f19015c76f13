"""Test palserver's web console in Chromium."""

import json
import os
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest

from palserver.history.usage_counter import LevelRow
from tests.support.processes.children import ROOT, WAIT_TIMEOUT_S
from tests.support.processes.console import set_password
from tests.support.processes.servers import new_checkout_id
from tests.support.usage_rows import make_usage, store_usage
from tests.system.browser.helpers import fits_viewport_width, log_in, open_console, wait_for_text

pytestmark = [pytest.mark.real, pytest.mark.timeout(420)]

XSS_USER = "<img src=x onerror=alert(1)>\"'&amp;"


def test_admin_workflow_on_phone_sized_screen(page, server):
    """Walk through the console's pages, with a holder whose name contains HTML."""
    # The overview updates live as one user fills the pool and another, ann, is denied.
    set_password(server)
    open_console(page, server.start())
    wait_for_text(page, "0 of 3")
    lease_id = server.checkout(user=XSS_USER, host="W" * 256, count=3).body["id"]
    assert server.checkout().status == 409
    wait_for_text(page, "3 of 3")
    page.set_viewport_size({"width": 360, "height": 700})
    assert fits_viewport_width(page)

    # The event log requires a login, and shows who held the seats when ann was denied.
    page.get_by_role("link", name="Events").click()
    log_in(page, "a wrong one")
    wait_for_text(page, "The password is wrong.")
    log_in(page)
    page.get_by_label("User").fill("ann")
    page.get_by_role("button", name="Show").click()
    page.wait_for_url("**user=ann*")
    wait_for_text(page, f"Held by {XSS_USER.replace(' ', '_')}")
    assert fits_viewport_width(page)

    # Free the holder's seats.
    page.get_by_role("link", name="Overview").click()
    page.get_by_role("link", name=f"Free the seat of {XSS_USER}").click()
    page.get_by_role("button", name="Free the seat").click()
    wait_for_text(page, "Released 3 seats of F")
    assert not server.renews(lease_id)

    # Reread a license that has eight seats.
    server.write_license(F="permanent 8")
    page.get_by_role("link", name="Reread").click()
    page.get_by_role("button", name="Reread now").click()
    wait_for_text(page, "The files have been reloaded")
    assert server.pool()["total"] == 8

    # Export the usage history, which includes the holder's name.
    page.get_by_role("link", name="Usage").click()
    page.get_by_role("img", name="Daily peak usage").wait_for()
    assert fits_viewport_width(page)
    with page.expect_download() as download:
        page.get_by_role("button", name="Download CSV").click()
    assert "onerror" in download.value.path().read_text("utf-8-sig")

    page.get_by_role("link", name="Events").click()
    wait_for_text(page, "Freed by console")

    # Changing the password logs the open page out.
    set_password(server, "another password\n")
    page.get_by_label("Password").wait_for()


def test_search_filters_ten_thousand_holders_while_typing(page, server):
    server.write_license(F="permanent 10000")
    server.start("--ttl", "3600", discard_log=True)

    def checkout_every_twentieth_seat(first):
        """Check out one thread's share of the 10,000 seats, each for a different user."""
        with closing(HTTPConnection(server.host, server.port, WAIT_TIMEOUT_S)) as connection:
            for number in range(first, 10_000, 20):
                holder = {"user": f"user{number:04}", "host": f"pc{number}"}
                body = {"feature": "F", "version": "1.0", "count": 1, "holder": holder}
                path = f"/v1/checkouts/{new_checkout_id()}"
                for _ in range(1000):  # retry while the server is busy
                    connection.request("PUT", path, json.dumps(body).encode())
                    if "granted_at" in json.load(connection.getresponse()):
                        break

    with ThreadPoolExecutor(20) as pool:
        list(pool.map(checkout_every_twentieth_seat, range(20)))
    open_console(page, server)
    wait_for_text(page, "1 to 100 of 10,000")

    # Each keystroke narrows the list, ignoring case.
    search = page.get_by_role("searchbox")
    search.press_sequentially("User987")
    wait_for_text(page, "user9879")
    page.keyboard.type("6")
    page.get_by_text("user9879").wait_for(state="detached")
    assert page.locator("#seats tbody tr").count() == 1

    # The search text survives a reload.
    page.reload()
    assert search.input_value() == "User9876"


def test_overview_of_large_site_is_legible_and_sortable(page, server):
    """All 40 features fit on the first screen, and long host names are not cut off or wrapped."""
    server.write_license(**{f"SOLVER_{number}": "permanent 3000" for number in range(40)})
    set_password(server)
    server.start("--ttl", "3600", discard_log=True)
    for number in range(150):
        host = f"ws-{number}.engineering.campus.example.edu"
        holder = {"user": f"firstname.name{number}", "host": host, "app": "studio"}
        server.checkout(feature=f"SOLVER_{number // 120}", holder=holder, count=number % 20 + 1)
    open_console(page, server, "/console/login")
    log_in(page)
    last_tile = page.get_by_role("list", name="Features").get_by_text("SOLVER_39").bounding_box()
    assert last_tile["y"] + last_tile["height"] < page.viewport_size["height"]
    host = page.get_by_text("ws-10.engineering")
    assert host.evaluate("name => name.scrollWidth <= name.clientWidth && name.clientHeight < 30")

    # Two clicks sort by host in descending order, which a search must preserve.
    for _ in range(2):
        page.get_by_role("link", name="Host", exact=True).first.click()
    page.wait_for_url("**sort=-host")
    page.get_by_role("searchbox").fill("name11")
    page.get_by_text("ws-149.").wait_for(state="detached")
    # Users name11 and name110 to name119 match, and ws-119 is the last of their hosts.
    assert "ws-119." in page.locator("#seats tbody tr").first.inner_text()
    if "PALCLIENT_REWRITE" in os.environ:
        for width in (1200, 380):
            page.set_viewport_size({"width": width, "height": 1100})
            open_console(page, server, "/?sort=host")
            page.screenshot(path=ROOT / "build" / "pictures" / f"large-{width}.png")


def test_130_features_fit_on_first_screen(page, server):
    server.write_license(**{f"SOLVER_{number}": "permanent 25" for number in range(130)})
    server.start(discard_log=True).checkout(feature="SOLVER_70", count=25)
    open_console(page, server, "/")
    tiles = page.get_by_role("list", name="Features")
    assert tiles.get_by_role("link").count() == 130
    box = tiles.bounding_box()
    assert box["y"] + box["height"] < page.viewport_size["height"]


def test_login_survives_cross_site_link(page, server):
    """An administrator who follows a link from another site must still be logged in.

    The consoles of a triad link to each other, and their hosts may be different sites.
    """
    set_password(server)
    open_console(page, server.start(), "/console/login")
    log_in(page)
    page.get_by_role("button", name="Log out").wait_for()
    link = f'<a href="{page.url}">other console</a>'
    # Playwright serves this URL itself. Its path satisfies the fixture's check for other hosts.
    other_site_url = "http://localhost//127.0.0.1:/"
    page.route(other_site_url, lambda route: route.fulfill(content_type="text/html", body=link))
    page.goto(other_site_url)
    with page.expect_response(
        lambda response: response.request.is_navigation_request()
    ) as navigation:
        page.get_by_role("link").click()
    assert "Log out" in navigation.value.text()


def test_open_console_pages_update_during_failover(page, browser, triad):
    """One page shows the tertiary. Another shows the primary, which is killed and restarted."""
    primary, _, tertiary = triad.nodes
    triad.start()
    triad.checkout(user="ann")
    open_console(page, tertiary)
    wait_for_text(page, "1 of 5")
    with closing(browser.new_page()) as primary_page:
        primary_page.set_default_timeout(90_000)
        open_console(primary_page, primary)
        primary.kill()
        wait_for_text(primary_page, "This server is not responding.")
        page.get_by_role("article", name="secondary").get_by_text("master").wait_for()
        page.get_by_role("article", name="primary").get_by_text("unreachable").wait_for()
        triad.checkout(user=XSS_USER)
        wait_for_text(page, XSS_USER)
        triad.start(primary)
        wait_for_text(primary_page, "2 of 5")
        primary_page.get_by_text("This server is not responding.").wait_for(state="hidden")


@pytest.mark.parametrize(
    "path, patience_ms, limit_ms", [("/", 5_000, 10_000), ("/console/events", 85_000, 90_000)]
)
def test_silent_server_is_reported_after_timeout_of_page(page, server, path, patience_ms, limit_ms):
    """Events must outwait a server that waits for its peers, but Overview needs no peer."""
    set_password(server)
    open_console(page, server.start(), "/console/login")
    log_in(page)
    page.get_by_role("button", name="Log out").wait_for()
    page.clock.install(time=0)
    open_console(page, server, path)
    page.clock.pause_at(3600)
    page.route(page.url, lambda _route: None)
    with page.expect_request(page.url):
        page.evaluate("void update()")
    signal = page.evaluate_handle("activeController.signal")
    page.clock.run_for(patience_ms)
    assert not signal.evaluate("signal => signal.aborted")
    page.clock.run_for(limit_ms - patience_ms)
    wait_for_text(page, "This server is not responding.")


def test_refresh_keeps_focus_on_links_of_user_with_several_seats(page, server):
    server.write_license(F="permanent 9", G="permanent 9")
    set_password(server)
    server.start()
    for feature in "FGG":
        server.checkout(feature=feature, user="ann")
    open_console(page, server, "/console/login")
    log_in(page)
    free_link = page.get_by_role("link", name="Free the seat of ann on pc7 for G").nth(1)
    user_link = page.get_by_role("link", name="ann", exact=True).nth(1)

    for number, link in enumerate((free_link, user_link)):
        link.focus()
        server.checkout(user=f"newcomer{number}")
        wait_for_text(page, f"newcomer{number}")
        assert link.evaluate("link => link === document.activeElement")


def test_usage_on_phone_opens_at_latest_days_and_hints_at_scrolling(page, server):
    set_password(server)
    server.start().checkout()
    open_console(page, server, "/console/usage")
    log_in(page)
    chart = page.get_by_role("img", name="Daily peak usage")
    chart.wait_for()
    assert page.get_by_text("Scroll the table").first.is_hidden()
    assert page.get_by_text("Scroll the chart").is_hidden()

    page.set_viewport_size({"width": 360, "height": 700})
    page.reload()
    box = chart.bounding_box()
    assert box["x"] < 0 < box["x"] + box["width"] <= 360
    assert page.get_by_text("Scroll the table").first.is_visible()
    assert page.get_by_text("Scroll the chart").is_visible()

    # The levels fit without scrolling, and a screen reader finds their figures in a table.
    box = page.get_by_role("img", name="Hours by seats in use").bounding_box()
    assert 0 < box["x"] < box["x"] + 280 < box["x"] + box["width"] <= 360
    page.get_by_text("By level").click()
    page.get_by_role("columnheader", name="Seats at least").wait_for()
    assert fits_viewport_width(page)


def test_usage_of_large_pool_is_readable_on_phone_without_mouse(page, server):
    set_password(server)
    server.start()
    days = [make_usage(day=day, peak=480 + day, limit=500, found_full=day) for day in (1, 2, 20)]
    levels = [*range(1, 128), *range(128, 256, 2), *range(256, 501, 4)]
    store_usage(server.state_dir, *days, *(LevelRow(days[0].day, "F", it, 60) for it in levels))
    page.set_viewport_size({"width": 360, "height": 700})
    open_console(page, server, "/console/usage?since=2030-03-01&until=2030-03-31")
    log_in(page)

    page.get_by_role("columnheader", name="Hours at limit").scroll_into_view_if_needed()
    assert page.get_by_role("columnheader", name="Peak").first.bounding_box()["x"] < 0
    assert page.get_by_role("link", name="F", exact=True).bounding_box()["x"] > 0

    for summary in "What the columns mean", "By day", "By level":
        page.get_by_text(summary, exact=True).press("Enter")
    headers = set(page.locator("table.totals th.n:visible").all_inner_texts())
    assert headers == set(page.locator("dt:visible").all_inner_texts())
    day = page.get_by_role("row", name="2030-03-02").get_by_role("cell").all_inner_texts()
    assert day == ["2030-03-02", "500", "482", "0.0", "0", "0", "0", "0", "2"]
    assert page.locator("table.levels tbody tr:visible").count() == 30
    assert fits_viewport_width(page)


@pytest.mark.parametrize("width", [360, 600])
def test_days_keep_header_and_whole_figures_while_scrolling(page, server, width):
    set_password(server)
    server.start()
    store_usage(server.state_dir, *(make_usage(day=day, limit=60) for day in range(1, 31)))
    page.set_viewport_size({"width": width, "height": 700})
    open_console(page, server, "/console/usage?since=2030-03-01&until=2030-03-31")
    log_in(page)
    page.get_by_text("By day", exact=True).click()
    assert page.get_by_role("article").get_by_text("Scroll the table").first.is_visible()

    days = page.locator(".days")
    for offset in 60, 170, 2000:
        days.evaluate("(days, offset) => days.scrollTo(offset, 2000)", offset)
        fixed, *others = (header.bounding_box() for header in days.locator("th").all())
        assert min(abs(box["x"] - fixed["x"] - fixed["width"]) for box in others) < 2
        assert fixed["y"] == pytest.approx(days.bounding_box()["y"], abs=2)
    assert others[0]["x"] < fixed["x"]
    assert days.evaluate("days => days.scrollTop") > 0
    assert fits_viewport_width(page)


def test_usage_explains_licensed_seats_on_day_of_cut(page, server):
    server.write_license(F="permanent 60")
    set_password(server)
    server.start().checkout()
    server.write_license(F="permanent 10")
    assert server.run_command("reread").returncode == 0
    open_console(page, server, "/console/usage")
    log_in(page)
    assert page.locator("table.totals td.n").first.inner_text().strip() == "60"
    page.get_by_text("What the columns mean").click()
    assert "most seats that were licensed at any time" in page.locator("dd").first.inner_text()


def test_name_on_list_that_is_too_long_is_replaced_without_override(page, server):
    server.write_license(F="permanent 3 USER_BASED")
    options = server.license_file.with_name(f"{server.vendor}.opt")
    options.write_text("INCLUDE F USER leo,ann,bob,cy\n")
    set_password(server)
    server.start("--ttl", "3600")
    for user in "leo", "ann", "bob":
        server.checkout(user=user)
    options.write_text("INCLUDE F USER nia,leo,ann,bob\n")
    open_console(page, server, "/console/reread")
    log_in(page)
    page.get_by_label("Reread despite these problems").wait_for()

    options.write_text("INCLUDE F USER ann,bob,cy,nia\n")
    page.get_by_role("link", name="Preview again").click()
    wait_for_text(page, "leo@pc7. This user keeps the seat until")
    assert page.get_by_role("checkbox").count() == 0
    page.get_by_role("button", name="Reread now").click()
    wait_for_text(page, "The files have been reloaded")

    # The guide says where to find the end of the leaver's lease.
    assert server.checkout(user="cy").status == 201
    page.get_by_role("link", name="Events").click()
    cause = "The holder is no longer licensed, and a named user needed the seat."
    page.get_by_role("row", name=re.compile(f"return F leo .* {cause}$")).wait_for()


def test_administrator_replaces_named_user_on_phone(page, server):
    server.write_license(F="permanent 3 USER_BASED BORROW", G="permanent 1")
    options = server.license_file.with_name(f"{server.vendor}.opt")
    options.write_text("GROUP team leo lou ann\nINCLUDE F GROUP team\n")
    set_password(server)
    server.start("--ttl", "3600")
    for user in "leo", "leo", "ann":
        server.checkout(user=user)
    server.checkout(user="lou", for_s=3600)
    page.set_viewport_size({"width": 360, "height": 700})

    options.write_text("GROUP team ann nia idris olga\nINCLUDE F GROUP team\n")
    open_console(page, server, "/console/reread")
    log_in(page)
    wait_for_text(page, "F: 3 named seats")
    wait_for_text(page, "2 current holders of F")
    page.get_by_label("Reread despite").check()
    page.get_by_role("button", name="Reread now").click()
    page.get_by_role("link", name="Back to the overview").click()
    for row in "leo pc7 .* no longer listed", "ann pc7 .* held", "nia not in use", "olga left out":
        page.get_by_role("row", name=re.compile(row)).first.wait_for()
    assert page.locator("#seats .scroll").evaluate("box => box.scrollWidth <= box.clientWidth")

    page.get_by_role("link", name="Free the seat of leo").first.click()
    wait_for_text(page, "Free this seat?")
    page.get_by_role("button", name="Free the seat").click()
    wait_for_text(page, "Released 1 seat of F")

    # lou's borrowed seat is the last one.
    assert server.checkout(user="nia").status == 201
    assert server.checkout(user="idris", queue=True).status == 202
    page.get_by_role("link", name="Overview", exact=True).click()
    page.get_by_role("row", name=re.compile(r"idris .* by 'lou'")).wait_for()

    page.get_by_role("link", name="Usage").click()
    assert page.get_by_role("row", name=re.compile("^F ")).inner_text().split()[-1] == "4"
    page.get_by_role("button", name="Log out").click()
    wait_for_text(page, "3 of 3 named")
    assert "olga" not in page.content()


def test_reloaded_result_is_unchanged_and_frees_nothing_more(page, server):
    set_password(server)
    server.start().checkout(user="ann")
    server.checkout(user="ann")
    open_console(page, server, "/console/login")
    log_in(page)
    page.get_by_role("link", name="Free the seat of ann").first.click()
    wait_for_text(page, "Free these 2 seats?")
    page.get_by_role("button", name="Free the seats").dblclick()
    wait_for_text(page, "Released 2 seats")

    lease_id = server.checkout(user="ann").body["id"]
    page.reload()
    wait_for_text(page, "Released 2 seats")
    assert server.renews(lease_id)

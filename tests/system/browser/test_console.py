"""Use the console of real servers in Chromium, as an administrator would.

``PALCLIENT_REWRITE=1 make test-browser`` also takes docs/howto/console.png again, and leaves each
page in build/pictures: light, dark and narrow.
"""

import json
import os
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection

import pytest

from tests.support.etcd.cluster import ETCD, EtcdCluster
from tests.support.etcd.triad import PalserverTriad
from tests.support.processes.children import ROOT, WAIT_TIMEOUT_S
from tests.support.processes.console import PASSWORD, set_password
from tests.support.processes.servers import DAY_S, ServerProcess, new_checkout_id

pytestmark = [pytest.mark.real, pytest.mark.timeout(420)]

HOSTILE = "<img src=x onerror=alert(1)>\"'&amp;"


@pytest.fixture
def page(browser):
    """In the end it must have reported no error, and have asked no other host."""
    page, complaints = browser.new_page(viewport={"width": 1200, "height": 800}), []
    page.set_default_timeout(90_000)
    page.on("console", lambda message: complaints.append(message.text))
    page.on("pageerror", lambda error: complaints.append(str(error)))
    page.on("dialog", lambda dialog: complaints.append(dialog.message))
    page.on("request", lambda asked: "//127.0.0.1:" in asked.url or complaints.append(asked.url))
    yield page
    page.close()
    # The page itself explains a server that is gone, and a wrong password.
    assert [text for text in complaints if not text.startswith("Failed to load resource")] == []


@pytest.fixture
def server(tmp_path):
    """Not started yet."""
    with ServerProcess(tmp_path) as server:
        yield server
    assert "Traceback" not in server.log


@pytest.fixture
def triad(tmp_path):
    """Not started yet."""
    if not ETCD:
        pytest.skip("needs etcd: make test-browser")
    with EtcdCluster(tmp_path, 1) as etcd, PalserverTriad(tmp_path, etcd, "--ttl=86400") as triad:
        yield triad


def visit(page, server, path="/"):
    """Open a page of a server."""
    page.goto(f"http://{server.host}:{server.port}{path}")


def log_in(page, password=PASSWORD):
    """Fill in the form."""
    page.get_by_label("Password").fill(password)
    page.get_by_role("button", name="Log in").click()


def sees(page, text):
    """Wait until the page has this text."""
    page.get_by_text(text).first.wait_for()


def fits(page):
    """Whether the page needs no scrolling to the side."""
    return page.locator("html").evaluate("html => html.scrollWidth <= html.clientWidth")


def test_a_day_at_the_helpdesk(page, server):
    set_password(server)
    visit(page, server.start())
    sees(page, "0 of 3")
    held = server.checkout(user=HOSTILE, host="W" * 256, count=3).body["id"]
    assert server.checkout().status == 409
    sees(page, "3 of 3")
    page.set_viewport_size({"width": 360, "height": 700})
    assert fits(page)

    page.get_by_role("link", name="Events").click()
    log_in(page, "a wrong one")
    sees(page, "The password is wrong.")
    log_in(page)
    page.get_by_label("User").fill("ann")
    page.get_by_role("button", name="Show").click()
    page.wait_for_url("**user=ann*")
    sees(page, f"Held by {HOSTILE.replace(' ', '_')}")
    assert fits(page)

    page.get_by_role("link", name="Overview").click()
    page.get_by_role("link", name=f"Free the seat of {HOSTILE}").click()
    page.get_by_role("button", name="Free the seat").click()
    sees(page, "Released 3 seats of F")
    assert not server.renews(held)

    server.write_license(F="permanent 8")
    page.get_by_role("link", name="Reread").click()
    page.get_by_role("button", name="Reread now").click()
    sees(page, "The files have been reloaded")
    assert server.pool()["total"] == 8

    page.get_by_role("link", name="Usage").click()
    page.get_by_role("img", name="Daily peak usage").wait_for()
    assert fits(page)
    with page.expect_download() as saved:
        page.get_by_role("button", name="Download CSV").click()
    assert "onerror" in saved.value.path().read_text("utf-8-sig")

    page.get_by_role("link", name="Events").click()
    sees(page, "Freed by console")
    set_password(server, "another password\n")
    page.get_by_label("Password").wait_for()


def test_one_of_ten_thousand_holders_is_found_while_typing(page, server):
    server.write_license(F="permanent 10000")
    server.start("--ttl", "3600", discard_log=True)

    def take(first):
        with closing(HTTPConnection(server.host, server.port, WAIT_TIMEOUT_S)) as connection:
            for number in range(first, 10_000, 20):
                holder = {"user": f"user{number:04}", "host": f"pc{number}"}
                body = {"feature": "F", "version": "1.0", "count": 1, "holder": holder}
                path = f"/v1/checkouts/{new_checkout_id()}"
                for _ in range(1000):  # a busy server asks to come again
                    connection.request("PUT", path, json.dumps(body).encode())
                    if "granted_at" in json.load(connection.getresponse()):
                        break

    with ThreadPoolExecutor(20) as pool:
        list(pool.map(take, range(20)))
    visit(page, server)
    sees(page, "1 to 100 of 10,000")
    search = page.get_by_role("searchbox")
    search.press_sequentially("User987")
    sees(page, "user9879")
    page.keyboard.type("6")
    page.get_by_text("user9879").wait_for(state="detached")
    assert page.locator("#seats tbody tr").count() == 1
    page.reload()
    assert search.input_value() == "User9876"


def test_a_glance_is_enough_at_a_large_site(page, server):
    """Each feature is on the first screen, and a full host name is whole and on one line."""
    server.write_license(**{f"SOLVER_{number}": "permanent 3000" for number in range(40)})
    set_password(server)
    server.start("--ttl", "3600", discard_log=True)
    for number in range(150):
        host = f"ws-{number}.engineering.campus.example.edu"
        holder = {"user": f"firstname.name{number}", "host": host, "app": "studio"}
        server.checkout(feature=f"SOLVER_{number // 120}", holder=holder, count=number % 20 + 1)
    visit(page, server, "/console/login")
    log_in(page)
    last = page.get_by_role("list", name="Features").get_by_text("SOLVER_39").bounding_box()
    assert last["y"] + last["height"] < page.viewport_size["height"]
    host = page.get_by_text("ws-10.engineering")
    assert host.evaluate("name => name.scrollWidth <= name.clientWidth && name.clientHeight < 30")
    for _ in range(2):
        page.get_by_role("link", name="Host", exact=True).first.click()
    page.wait_for_url("**sort=-host")
    page.get_by_role("searchbox").fill("name11")
    page.get_by_text("ws-149.").wait_for(state="detached")
    assert "ws-119." in page.locator("#seats tbody tr").first.inner_text()
    if "PALCLIENT_REWRITE" in os.environ:
        for width in (1200, 380):
            page.set_viewport_size({"width": width, "height": 1100})
            visit(page, server, "/?sort=host")
            page.screenshot(path=ROOT / "build" / "pictures" / f"large-{width}.png")


def test_a_suite_of_many_features_is_on_the_first_screen(page, server):
    server.write_license(**{f"SOLVER_{number}": "permanent 25" for number in range(130)})
    server.start(discard_log=True).checkout(feature="SOLVER_70", count=25)
    visit(page, server, "/")
    tiles = page.get_by_role("list", name="Features")
    assert tiles.get_by_role("link").count() == 130
    box = tiles.bounding_box()
    assert box["y"] + box["height"] < page.viewport_size["height"]


def test_a_link_from_another_site_keeps_the_login(page, server):
    """The consoles of a triad link to each other, and their hosts may be different sites."""
    set_password(server)
    visit(page, server.start(), "/console/login")
    log_in(page)
    page.get_by_role("button", name="Log out").wait_for()
    link = f'<a href="{page.url}">other console</a>'
    # The browser answers this itself, and so asks no other host.
    elsewhere = "http://localhost//127.0.0.1:/"
    page.route(elsewhere, lambda route: route.fulfill(content_type="text/html", body=link))
    page.goto(elsewhere)
    with page.expect_response(lambda answer: answer.request.is_navigation_request()) as first:
        page.get_by_role("link").click()
    assert "Log out" in first.value.text()


def test_open_pages_follow_a_failover(page, browser, triad):
    primary, _, tertiary = triad.nodes
    triad.start()
    triad.checkout(user="ann")
    visit(page, tertiary)
    sees(page, "1 of 5")
    with closing(browser.new_page()) as lost:
        lost.set_default_timeout(90_000)
        visit(lost, primary)
        primary.kill()
        sees(lost, "This server is not responding.")
        page.get_by_role("article", name="secondary").get_by_text("master").wait_for()
        page.get_by_role("article", name="primary").get_by_text("unreachable").wait_for()
        triad.checkout(user=HOSTILE)
        sees(page, HOSTILE)
        triad.start(primary)
        sees(lost, "2 of 5")
        lost.get_by_text("This server is not responding.").wait_for(state="hidden")


@pytest.mark.skipif("PALCLIENT_REWRITE" not in os.environ, reason="PALCLIENT_REWRITE is not set")
def test_pictures(page, triad):
    today = datetime.now(UTC)
    ending = f"{today + timedelta(days=20):%d-%b-%Y} 25"
    triad.write_license(CAM="permanent 4 BORROW=720", SKETCH=ending)
    for node in triad.nodes:
        (node.directory / f"{triad.vendor}.opt").write_text(
            "GROUP design emil\nHOST_GROUP lab ws-0*\n"
        )
    master = triad.start()
    for user, host, feature, more in (
        ("bob", "ws-12", "CAM", {"count": 2}),
        ("chen", "laptop-3", "CAM", {"for_s": 5 * DAY_S}),
        ("dora", "ws-09", "CAM", {}),
        ("ann", "ws-07", "CAM", {}),
        ("ann", "ws-07", "CAM", {"queue": True}),
        ("emil", "ws-21", "SKETCH", {"count": 6}),
        ("farah", "ws-04", "SKETCH", {}),
    ):
        triad.checkout(
            feature=feature, holder={"user": user, "host": host, "app": "studio"}, **more
        )
    with closing(sqlite3.connect(master.state_dir / "history.db")) as db, db:
        for age in range(1, 30):
            day = today - timedelta(days=age)
            peak = 2 if day.weekday() > 4 else min(25, 15 + age * 7 % 13)
            row = f"{day:%Y-%m-%d}", "SKETCH", "", peak, 25, peak * 20_000, peak, 0, peak == 25, 0
            db.execute("INSERT INTO days VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", row)
    set_password(master)
    visit(page, master, "/console/login")
    page.screenshot(path=ROOT / "build" / "pictures" / "login.png")
    log_in(page)
    sees(page, "4 of 4")
    page.set_viewport_size({"width": 1100, "height": 830})
    page.screenshot(path=ROOT / "docs" / "howto" / "console.png")
    triad.write_license(SKETCH="permanent 30", to=[master])
    paths = "", "events", "usage", "reread", "free?feature=CAM&user=chen&host=laptop-3&force=1"
    for scheme, width in (("light", 1200), ("dark", 1200), ("light", 380)):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": 600})
        for path in paths:
            visit(page, master, f"/console/{path}")
            name = f"{path.partition('?')[0] or 'overview'}-{scheme}-{width}.png"
            page.screenshot(path=ROOT / "build" / "pictures" / name, full_page=True)

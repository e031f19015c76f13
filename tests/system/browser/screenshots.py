"""Regenerate the screenshots in docs/howto, and save each console page in build/pictures.

Run ``PALCLIENT_REWRITE=1 make test-browser``. This tool uses pytest for its fixtures, but is
collected only when it is named on the command line.
"""

from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import pytest

from fakeserver import Control, FakeTriad
from palclient import Client, Lease
from palclient.models import Holder
from palserver.history.usage_counter import ALL_USERS, LevelRow, UsageRow
from tests.support.processes.children import ROOT, WAIT_TIMEOUT_S, wait_until
from tests.support.processes.console import set_password
from tests.support.processes.servers import DAY_S
from tests.support.usage_rows import store_usage
from tests.system.browser.helpers import log_in, open_console, wait_for_text

pytestmark = [pytest.mark.real, pytest.mark.timeout(420)]

SCREENSHOT_DIR = ROOT / "docs" / "howto"
FEATURES = {"RISK_IND80": 5, "FLOW_3D": 120}


def test_regenerate_console_screenshots(page, triad):
    """Rewrite the docs' screenshot, and save every console page for visual review."""
    today = datetime.now(UTC)
    expiring_soon = f"{today + timedelta(days=20):%d-%b-%Y} 25"
    triad.write_license(CAM="permanent 4 BORROW=720", SKETCH=expiring_soon)
    for node in triad.nodes:
        (node.directory / f"{triad.vendor}.opt").write_text(
            "GROUP design emil\nHOST_GROUP lab ws-0*\n"
        )
    master = triad.start()
    for user, host, feature, options in (
        ("bob", "ws-12", "CAM", {"count": 2}),
        ("chen", "laptop-3", "CAM", {"for_s": 5 * DAY_S}),
        ("dora", "ws-09", "CAM", {}),
        ("ann", "ws-07", "CAM", {}),
        ("ann", "ws-07", "CAM", {"queue": True}),
        ("emil", "ws-21", "SKETCH", {"count": 6}),
        ("farah", "ws-04", "SKETCH", {}),
    ):
        triad.checkout(
            feature=feature, holder={"user": user, "host": host, "app": "studio"}, **options
        )
    # Make up a month of history for the usage chart, with quiet weekends.
    rows = []
    for days_ago in range(1, 30):
        day = today - timedelta(days=days_ago)
        peak = 2 if day.weekday() > 4 else min(25, 15 + days_ago * 7 % 13)
        key = f"{day:%Y-%m-%d}", "SKETCH"
        levels = [LevelRow(*key, level, 1_500.0) for level in range(1, peak + 1)]
        seat_s = sum(row.level * row.seconds for row in levels)
        row = UsageRow(*key, ALL_USERS, peak, 25, seat_s, peak, 0, 0, 0)
        rows += [
            *levels,
            row._replace(no_seat=1, found_full=3, full_s=1_500) if peak == 25 else row,
        ]
    store_usage(master.state_dir, *rows)
    set_password(master)
    open_console(page, master, "/console/login")
    page.screenshot(path=ROOT / "build" / "pictures" / "login.png")
    log_in(page)
    wait_for_text(page, "4 of 4")
    page.set_viewport_size({"width": 1100, "height": 830})
    page.screenshot(path=SCREENSHOT_DIR / "console.png")
    # Give the reread page a license change to preview.
    triad.write_license(SKETCH="permanent 30", to=[master])
    paths = "", "events", "usage", "reread", "free?feature=CAM&user=chen&host=laptop-3&force=1"
    for scheme, width in (("light", 1200), ("dark", 1200), ("light", 380)):
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": 600})
        for path in paths:
            open_console(page, master, f"/console/{path}")
            name = f"{path.partition('?')[0] or 'overview'}-{scheme}-{width}.png"
            page.screenshot(path=ROOT / "build" / "pictures" / name, full_page=True)


def test_regenerate_dashboard_screenshots(browser):
    """Rewrite the docs' screenshot, which shows four holders, a dead primary and a slow master."""
    hosts_by_user = {"ann": "pc7", "bob": "pc12", "chen": "ws-3", "dora": "pc9"}
    with ExitStack() as stack:
        triad = stack.enter_context(
            FakeTriad(features=FEATURES, ttl_s=30.0, ports=(27000, 27001, 27002))
        )
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        control = stack.enter_context(Control(triad))
        leases: list[Lease] = []
        for user, host in hosts_by_user.items():
            holder = Holder(user=user, host=host, app="risk", pid=4711)
            client = stack.enter_context(Client(triad.servername, holder=holder))
            leases.append(client.checkout("RISK_IND80"))
        triad.primary.kill()
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        triad.secondary.latency(0.02)
        page = browser.new_page(
            viewport={"width": 1280, "height": 800},
            color_scheme="light",
            reduced_motion="reduce",
        )
        page.goto(control.page)
        page.get_by_role("cell", name="dora").wait_for()
        page.get_by_role("button", name="Heal latency latency_s=0.02", exact=True).wait_for()
        page.screenshot(path=SCREENSHOT_DIR / "page-light.png")
        page.close()
        wait_until(lambda: all(lease.valid for lease in leases), "the seats are held")

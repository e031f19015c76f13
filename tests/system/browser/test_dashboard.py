"""Test the fake triad's dashboard in Chromium."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from fakeserver import Control, FakeTriad
from fakeserver.faults.catalog import FAULTS
from palclient import Client
from palclient.events import Lost, Reacquired
from palclient.models import Holder
from tests.support.processes.children import WAIT_TIMEOUT_S

playwright = pytest.importorskip(
    "playwright.sync_api", reason="needs Playwright: make test-browser"
)

FEATURES = {"RISK_IND80": 5, "FLOW_3D": 120}
XSS_HOLDER = Holder(user="<img src=x onerror=alert(1)>", host="<script>alert(1)</script>")


@pytest.fixture
def triad() -> Iterator[FakeTriad]:
    """Yield a serving triad whose leases easily outlast a failover.

    With the default heartbeat, a busy Chromium can starve the master into an election.
    """
    with FakeTriad(features=FEATURES, heartbeat_s=1.0, ttl_s=120.0) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.fixture
def page(browser: Any, triad: FakeTriad) -> Iterator[Any]:
    """Open the dashboard. On teardown, fail on any console message, script error or alert."""
    with Control(triad) as control:
        page = browser.new_page(viewport={"width": 1280, "height": 800})
        page.set_default_timeout(90_000)
        errors: list[str] = []
        page.on("console", lambda message: errors.append(message.text))
        network_error = "Failed to load resource"  # the dashboard reports these itself
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("dialog", lambda dialog: errors.append(dialog.message))
        page.goto(control.page)
        wait_for_status(page, "The primary is master in term 1.")
        yield page
        page.close()
    assert [text for text in errors if not text.startswith(network_error)] == []


def wait_for_status(page: Any, text: str) -> None:
    """Wait until the dashboard's ARIA status region contains the text."""
    page.get_by_role("status").get_by_text(text).wait_for()


def node_card(page: Any, role: str) -> Any:
    """Return the locator of a node's card on the dashboard."""
    return page.get_by_role("article", name=role)


def test_kill_button_triggers_failover_and_lease_survives(page: Any, triad: FakeTriad) -> None:
    """Kill and restart the primary from the dashboard, while a client holds a seat.

    The page must follow each change, and show the HTML in the holder's name as text.
    """
    events: list[object] = []
    with (
        Client(triad.servername, holder=XSS_HOLDER, on_event=events.append) as client,
        client.checkout("RISK_IND80") as lease,
    ):
        holder_row = page.get_by_role("row").filter(has_text=XSS_HOLDER.user)
        holder_row.filter(has_text=XSS_HOLDER.host).wait_for()

        node_card(page, "primary").get_by_role("button", name="Kill").click()
        wait_for_status(page, "The secondary is master in term 2.")
        node_card(page, "primary").get_by_text("down", exact=True).wait_for()
        page.get_by_role("listitem").filter(has_text="killed").wait_for()
        page.get_by_text("1 of 5").wait_for()
        assert holder_row.count() == 1

        # Filter the event log: the seat was checked out only once.
        page.get_by_label("Show").select_option("seats")
        page.get_by_role("listitem").filter(has_text="killed").wait_for(state="hidden")
        assert page.get_by_role("listitem").filter(has_text="OUT: RISK_IND80").count() == 1
        assert lease.valid
        assert not [event for event in events if isinstance(event, Lost | Reacquired)]

        node_card(page, "primary").get_by_role("button", name="Start").click()
        wait_for_status(page, "The primary is master in term 3.")

    # The client has checked in.
    page.get_by_text("0 of 5").wait_for()
    holder_row.wait_for(state="detached")


def test_fault_can_be_injected_and_healed_by_keyboard(page: Any, triad: FakeTriad) -> None:

    def tab_to_and_press(name: str, key: str = "Enter") -> None:
        for _ in range(200):
            page.keyboard.press("Tab")
            focused_label = page.evaluate(
                "(document.activeElement.ariaLabel ?? document.activeElement.textContent).trim()"
            )
            if focused_label == name:
                page.keyboard.press(key)
                return
        raise AssertionError(f"Tab does not reach {name!r}")

    tab_to_and_press("Faults on all nodes…")
    tab_to_and_press("latency")
    # A required value is missing, so the form stays open and focuses that field.
    page.keyboard.type("0.01")
    page.keyboard.press("Enter")
    heal_buttons = page.get_by_role("button", name="Heal latency latency_s=0.01")
    playwright.expect(heal_buttons).to_have_count(3)
    assert [fault.name for node in triad.nodes for fault in node.faults] == ["latency"] * 3
    tab_to_and_press("Heal latency latency_s=0.01", " ")
    playwright.expect(heal_buttons).to_have_count(2)
    # The pressed button is gone, so the focus must have moved to another.
    assert page.evaluate("document.activeElement.tagName") == "BUTTON"
    tab_to_and_press("Heal all")
    playwright.expect(heal_buttons).to_have_count(0)


def test_every_fault_in_catalog_has_button(page: Any) -> None:
    node_card(page, "tertiary").get_by_role("button", name="Faults…").click()
    dialog = page.get_by_role("dialog", name="Faults on the tertiary")
    names = {name for name in FAULTS if dialog.get_by_role("button", name=name, exact=True).count()}
    # Compare the faults themselves, so that one name of each is enough.
    assert {FAULTS[name] for name in names} == set(FAULTS.values())
    # As a sample, inject one fault with its button, and heal it.
    dialog.get_by_role("button", name="disk_full").click()
    node_card(page, "tertiary").get_by_role("button", name="Heal disk_full").click()
    playwright.expect(node_card(page, "tertiary").get_by_role("listitem")).to_have_count(0)


def test_link_can_be_cut_and_restored(page: Any) -> None:
    page.get_by_role("button", name="Cut the link between primary and tertiary").click()
    page.get_by_role("button", name="Restore the link between primary and tertiary").click()
    page.get_by_role("button", name="Cut the link between primary and tertiary").wait_for()


def test_fill_button_fills_and_frees_pool(page: Any) -> None:
    fill_button = page.get_by_role("row", name="FLOW_3D").get_by_role("button", name="fill")
    fill_button.click()
    page.get_by_text("120 of 120").wait_for()
    fill_button.and_(page.locator("[aria-pressed=true]")).click()
    page.get_by_text("0 of 120").wait_for()


def test_invalid_fault_setting_shows_alert(page: Any) -> None:
    node_card(page, "primary").get_by_role("button", name="Faults…").click()
    page.get_by_label("rate", exact=True).fill("-1")
    page.get_by_role("button", name="clock_rate").click()
    page.get_by_role("alert").get_by_text("rate must be a number from 0 to").wait_for()


def test_holders_are_paginated(page: Any, triad: FakeTriad) -> None:
    with Client(triad.servername) as client:
        leases = [client.checkout("FLOW_3D") for _ in range(101)]
        page.get_by_role("button", name="FLOW_3D").click()
        page.get_by_text("1 to 50").wait_for()
        page.get_by_role("button", name="Next holders").click()
        page.get_by_text("51 to 100").wait_for()
        page.get_by_role("button", name="Next holders").click()
        page.get_by_text("101 to 101").wait_for()
        assert page.locator("#holders tr").count() == 1
        page.get_by_role("button", name="Previous holders").click()
        page.get_by_text("51 to 100").wait_for()
        assert all(lease.valid for lease in leases)


def test_dashboard_reconnects_after_control_port_outage(browser: Any, triad: FakeTriad) -> None:
    """The page must report a lost connection, as after a laptop sleeps, and then recover."""
    with Control(triad) as control:
        port = control.port
        page = browser.new_page()
        page.goto(control.page)
        wait_for_status(page, "The primary is master")
    wait_for_status(page, "No connection to the triad. Trying again.")
    with Control(triad, port=port):
        wait_for_status(page, "The primary is master")
        page.close()


def test_showing_tab_after_error_response_opens_one_event_stream(page: Any) -> None:
    show_tab = "document.dispatchEvent(new Event('visibilitychange'))"
    page.clock.install()
    page.route("**/control/events", lambda route: route.fulfill(status=503), times=1)
    page.evaluate(show_tab)
    wait_for_status(page, "No connection to the triad.")
    page.evaluate(f"{show_tab}; window.shownSource = source")
    page.clock.run_for(5000)
    wait_for_status(page, "The primary is master")
    assert page.evaluate("source === shownSource")

"""Use the page of a fake triad in Chromium, as a person would.

``PALCLIENT_REWRITE=1 make test-browser`` updates the images of docs/howto/fake-triad-dashboard.md.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from fakeserver import Control, FakeTriad
from fakeserver.faults.catalog import FAULTS
from palclient import Client, Lease
from palclient.events import Lost, Reacquired
from palclient.models import Holder
from tests.support.processes.children import ROOT, WAIT_TIMEOUT_S, wait_until

playwright = pytest.importorskip(
    "playwright.sync_api", reason="needs Playwright: make test-browser"
)

PICTURES = ROOT / "docs" / "howto"
FEATURES = {"RISK_IND80": 5, "FLOW_3D": 120}
HOSTILE = Holder(user="<img src=x onerror=alert(1)>", host="<script>alert(1)</script>")


@pytest.fixture
def triad() -> Iterator[FakeTriad]:
    """Return a triad whose failover can be watched."""
    with FakeTriad(features=FEATURES, ttl_s=30.0) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.fixture
def page(browser: Any, triad: FakeTriad) -> Iterator[Any]:
    """Open the page. In the end it must have reported no error."""
    with Control(triad) as control:
        page = browser.new_page(viewport={"width": 1280, "height": 800})
        page.set_default_timeout(10000)
        complaints: list[str] = []
        page.on("console", lambda message: complaints.append(message.text))
        refused = "Failed to load resource"  # which the page explains itself
        page.on("pageerror", lambda error: complaints.append(str(error)))
        page.on("dialog", lambda dialog: complaints.append(dialog.message))
        page.goto(control.page)
        status(page, "The primary is master in term 1.")
        yield page
        page.close()
    assert [text for text in complaints if not text.startswith(refused)] == []


def status(page: Any, text: str) -> None:
    """Wait until the page says this about the triad, also to a screen reader."""
    page.get_by_role("status").get_by_text(text).wait_for()


def card(page: Any, role: str) -> Any:
    """Return the part of the page about one node."""
    return page.get_by_role("article", name=role)


def test_the_master_is_killed_by_the_button_and_the_seat_is_kept(
    page: Any, triad: FakeTriad
) -> None:
    events: list[object] = []
    with (
        Client(triad.servername, holder=HOSTILE, on_event=events.append) as client,
        client.checkout("RISK_IND80") as lease,
    ):
        holder = page.get_by_role("row").filter(has_text=HOSTILE.user)
        holder.filter(has_text=HOSTILE.host).wait_for()
        card(page, "primary").get_by_role("button", name="Kill").click()
        status(page, "The secondary is master in term 2.")
        card(page, "primary").get_by_text("down", exact=True).wait_for()
        page.get_by_role("listitem").filter(has_text="killed").wait_for()
        page.get_by_text("1 of 5").wait_for()
        assert holder.count() == 1
        page.get_by_label("Show").select_option("seats")
        page.get_by_role("listitem").filter(has_text="killed").wait_for(state="hidden")
        assert page.get_by_role("listitem").filter(has_text="OUT: RISK_IND80").count() == 1
        assert lease.valid
        assert not [event for event in events if isinstance(event, Lost | Reacquired)]
        card(page, "primary").get_by_role("button", name="Start").click()
        status(page, "The primary is master in term 3.")
    page.get_by_text("0 of 5").wait_for()
    holder.wait_for(state="detached")


def test_everything_works_with_the_keyboard(page: Any, triad: FakeTriad) -> None:
    """A fault is chosen, played and healed. The focus is never lost."""

    def press(name: str, key: str = "Enter") -> None:
        for _ in range(200):
            page.keyboard.press("Tab")
            focus = page.evaluate(
                "(document.activeElement.ariaLabel ?? document.activeElement.textContent).trim()"
            )
            if focus == name:
                page.keyboard.press(key)
                return
        raise AssertionError(f"Tab does not reach {name!r}")

    press("Faults on all nodes…")
    press("latency")
    # A needed setting is missing, so the form stays and its field has the focus.
    page.keyboard.type("0.01")
    page.keyboard.press("Enter")
    heal = page.get_by_role("button", name="Heal latency latency_s=0.01")
    playwright.expect(heal).to_have_count(3)
    assert [fault.name for node in triad.nodes for fault in node.faults] == ["latency"] * 3
    press("Heal latency latency_s=0.01", " ")
    playwright.expect(heal).to_have_count(2)
    assert page.evaluate("document.activeElement.tagName") == "BUTTON"
    press("Heal all")
    playwright.expect(heal).to_have_count(0)


def test_every_fault_has_a_button(page: Any) -> None:
    """Made from the catalog."""
    card(page, "tertiary").get_by_role("button", name="Faults…").click()
    dialog = page.get_by_role("dialog", name="Faults on the tertiary")
    names = {name for name in FAULTS if dialog.get_by_role("button", name=name, exact=True).count()}
    assert {FAULTS[name] for name in names} == set(FAULTS.values())
    dialog.get_by_role("button", name="disk_full").click()
    card(page, "tertiary").get_by_role("button", name="Heal disk_full").click()
    playwright.expect(card(page, "tertiary").get_by_role("listitem")).to_have_count(0)


def test_links_pools_and_refusals(page: Any) -> None:
    """A link is cut and restored, a pool filled and freed, and a refused command explained."""
    page.get_by_role("button", name="Cut the link between primary and tertiary").click()
    page.get_by_role("button", name="Restore the link between primary and tertiary").click()
    page.get_by_role("button", name="Cut the link between primary and tertiary").wait_for()
    fill = page.get_by_role("row", name="FLOW_3D").get_by_role("button", name="fill")
    fill.click()
    page.get_by_text("120 of 120").wait_for()
    fill.and_(page.locator("[aria-pressed=true]")).click()
    page.get_by_text("0 of 120").wait_for()
    card(page, "primary").get_by_role("button", name="Faults…").click()
    page.get_by_label("rate", exact=True).fill("-1")
    page.get_by_role("button", name="clock_rate").click()
    page.get_by_role("alert").get_by_text("rate must be a number from 0 to").wait_for()


def test_holders_are_shown_page_by_page(page: Any, triad: FakeTriad) -> None:
    """The document stays small, however many there are."""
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


def test_a_page_connects_again(browser: Any, triad: FakeTriad) -> None:
    """After the control port was away, for example when a laptop slept."""
    with Control(triad) as control:
        port = control.port
        page = browser.new_page()
        page.goto(control.page)
        status(page, "The primary is master")
    status(page, "No connection to the triad. Trying again.")
    with Control(triad, port=port):
        status(page, "The primary is master")
        page.close()


@pytest.mark.skipif("PALCLIENT_REWRITE" not in os.environ, reason="PALCLIENT_REWRITE is not set")
def test_pictures_for_the_documentation(browser: Any) -> None:
    """After a failover: a seat of each of four people, two faults."""
    people = {"ann": "pc7", "bob": "pc12", "chen": "ws-3", "dora": "pc9"}
    with ExitStack() as stack:
        triad = stack.enter_context(
            FakeTriad(features=FEATURES, ttl_s=30.0, ports=(27000, 27001, 27002))
        )
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        control = stack.enter_context(Control(triad))
        leases: list[Lease] = []
        for user, host in people.items():
            holder = Holder(user=user, host=host, app="risk", pid=4711)
            client = stack.enter_context(Client(triad.servername, holder=holder))
            leases.append(client.checkout("RISK_IND80"))
        triad.primary.kill()
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        triad.secondary.latency(0.02)
        for scheme in ("light", "dark"):
            page = browser.new_page(
                viewport={"width": 1280, "height": 800},
                color_scheme=scheme,
                reduced_motion="reduce",
            )
            page.goto(control.page)
            page.get_by_role("cell", name="dora").wait_for()
            page.get_by_role("button", name="Heal latency latency_s=0.02", exact=True).wait_for()
            page.screenshot(path=PICTURES / f"page-{scheme}.png")
            page.close()
        wait_until(lambda: all(lease.valid for lease in leases), "the seats are held")

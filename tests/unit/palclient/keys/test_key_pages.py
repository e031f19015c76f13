"""The dialog's pages about an add-on's key, and about a renewal that is still pending."""
# ruff: noqa: F811 - fixtures

import pytest

from palclient import checkout
from palclient.dialog.pages.model import ButtonAction, PageKind
from palclient.issuing import Feature, issue_license
from tests.support.fixtures.dialogs import environ  # noqa: F401
from tests.support.simulated.subscriber_window import advance, show_license
from tests.support.simulated.subscribers import DAY, computer  # noqa: F401


@pytest.fixture(autouse=True)
def _sell_each_feature(computer):
    computer.shop = lambda key: computer.local.issue(key.removeprefix("KEY-"), days=30)


def enter_key(window, key):
    advance(window)
    window.press(ButtonAction.ENTER_LICENSE)
    window.press(ButtonAction.ACTIVATE, key)
    return advance(window)


@pytest.mark.parametrize("renews", [False, True])
def test_the_license_window_installs_and_names_an_add_on(computer, renews):
    computer.product = computer.make_product(renews=renews)
    computer.activate("KEY-F")
    program = computer.start()
    for name in ("RENDER", "EXPORT"):
        with show_license(computer, program) as window:
            page = enter_key(window, f"KEY-{name}")
        assert page.state == PageKind.CONFIRMATION
        assert name in page.text
        assert page.facts == ()
    computer.wait(40 * DAY if renews else 0, step=20 * DAY)
    for name in ("F", "RENDER", "EXPORT"):
        checkout(name, **computer.local.arguments).checkin()


def test_an_add_on_entered_first_is_kept_and_the_main_key_is_asked_for(computer):
    program = computer.start()
    program.press(ButtonAction.ACTIVATE, "KEY-RENDER")
    computer.wait(DAY / 2, step=DAY / 4)  # the dialog notices the changed license file
    assert (
        "RENDER is installed. This key does not include a license for Sketch"
        in program.page.problem
    )
    assert program.page.default is ButtonAction.ACTIVATE
    program.press(ButtonAction.ACTIVATE, "KEY-F")
    assert "Sketch is ready" in program.page.text
    checkout("RENDER", **computer.local.arguments).checkin()


def test_an_add_on_for_another_computer_is_refused(computer):
    computer.shop = lambda _: issue_license(
        computer.local.key, vendor="acme", hostid="0200DEADBEEF", features=[Feature("RENDER")]
    )
    (program := computer.start()).press(ButtonAction.ACTIVATE, "KEY-RENDER")
    assert "another computer" in program.page.problem


def test_no_payment_is_asked_for_before_the_shop_responds(computer):
    unchanged = computer.local.issue("F", days=30)
    computer.activate("KEY-F")
    program = computer.start()
    pages = []

    def read_page():
        with show_license(computer, program) as window:
            pages.append(advance(window))

    computer.shop = lambda _: read_page() or unchanged
    for days in (25, 2):
        computer.move_clock(days * DAY)
        read_page()
        computer.renew()
        read_page()
    assert ["payment" in page.text for page in pages] == [False, False, True] * 2
    assert [page.default is ButtonAction.RENEW for page in pages] == [False, False, True] * 2

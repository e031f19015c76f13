"""The license dialog of an application that is sold in editions."""

import pytest

from palclient import Product, checkout, find_servername
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.issuing import Feature
from tests.support.fixtures.dialogs import (
    find_purchase_button,
    start_signed_server,
    wait_for_lease,
    wait_for_page,
    write_signed_license,
    write_site_servername,
)
from tests.support.simulated.subscriber_window import (
    PAYMENT_DECLINED,
    open_license_window,
    settle_dialog,
)
from tests.support.simulated.subscribers import DAY_S, subscriber

__all__ = ["subscriber"]
pytestmark = pytest.mark.usefixtures("dialog_environ")
EDITIONS = ["PRO", "STD"]
RESTART_NOTICE = "The license is installed. Restart Sketch to use it."


def sell(subscriber, feature, days=30, **terms):
    subscriber.shop_handler = lambda _: subscriber.local_license.issue(feature, days=days, **terms)


def enter(subscriber, window, action):
    """Enter a key, or paste the license that the shop would return for it."""
    window.press(ButtonAction.ENTER_LICENSE)
    is_key = action is ButtonAction.ACTIVATE
    window.press(action, "KEY-12345" if is_key else subscriber.shop_handler(""))


each_entry_method = pytest.mark.parametrize("action", [ButtonAction.ACTIVATE, ButtonAction.PASTE])


@each_entry_method
@pytest.mark.parametrize("edition", EDITIONS)
@pytest.mark.parametrize("trial_days", [None, 2], ids=["unlicensed", "trial-reminder"])
def test_startup_dialog_accepts_any_edition(subscriber, action, edition, trial_days):
    if trial_days:
        subscriber.local_license.write_trial("PRO", days=trial_days, shipped=True)
    sell(subscriber, edition)
    app = subscriber.start_app(EDITIONS)
    assert "Sketch" in str(app.page)
    assert "PRO" not in str(app.page)

    enter(subscriber, app, action)
    assert app.shows_page(PageKind.CONFIRMATION)
    app.press(app.page.default)
    assert (app.lease.feature, app.lease.is_trial) == (edition, False)


@each_entry_method
def test_license_window_accepts_other_edition_during_trial(subscriber, action):
    subscriber.local_license.write_trial("PRO", shipped=True)
    sell(subscriber, "STD")
    app = subscriber.start_app(EDITIONS)
    with open_license_window(subscriber, app) as window:
        settle_dialog(window)
        enter(subscriber, window, action)
        assert RESTART_NOTICE in str(settle_dialog(window))
    assert (app.lease.feature, app.lease.valid) == ("PRO", True)
    assert subscriber.start_app(EDITIONS).lease.feature == "STD"


@each_entry_method
def test_lesser_edition_for_older_version_is_refused(subscriber, action):
    sell(subscriber, "STD", version="1.0")
    app = subscriber.start_app(EDITIONS, version="2.0")
    enter(subscriber, app, action)
    assert "version" in str(app.page)
    assert not subscriber.local_license.path.exists()


def test_license_for_no_edition_is_refused(subscriber):
    sell(subscriber, "OTHER")
    app = subscriber.start_app(EDITIONS)
    enter(subscriber, app, ButtonAction.PASTE)
    assert not subscriber.local_license.path.exists()


@pytest.mark.parametrize("has_trial", [False, True])
@pytest.mark.parametrize("edition", EDITIONS)
def test_lapsed_subscription_is_renewed_at_startup(subscriber, edition, has_trial):
    sell(subscriber, edition)
    subscriber.activate_key()
    if has_trial:
        subscriber.local_license.write_trial("PRO", shipped=True)
    subscriber.jump_clock(40 * DAY_S)
    lease = subscriber.start_app(EDITIONS, run_due_work=False).lease
    assert (lease.feature, lease.is_trial) == (edition, False)


def test_running_lesser_edition_is_renewed(subscriber):
    sell(subscriber, "STD")
    subscriber.activate_key()
    app = subscriber.start_app(EDITIONS)
    subscriber.advance(40 * DAY_S, step_s=5 * DAY_S)
    assert app.is_licensed


@pytest.mark.parametrize("old, new", [EDITIONS, EDITIONS[::-1]])
def test_subscriber_who_changed_edition_is_told_to_restart_instead_of_to_buy(subscriber, old, new):
    sell(subscriber, old)
    subscriber.activate_key()
    app = subscriber.start_app(EDITIONS)
    sell(subscriber, new)
    subscriber.advance(35 * DAY_S, step_s=5 * DAY_S)
    assert not app.is_licensed
    with open_license_window(subscriber, app) as window:
        page = settle_dialog(window)
    assert RESTART_NOTICE in str(page)
    assert find_purchase_button(page) is None


def test_trial_offers_no_purchase_while_other_edition_is_installed(subscriber):
    subscriber.local_license.write_trial("PRO", shipped=True)
    app = subscriber.start_app(EDITIONS)
    sell(subscriber, "STD")
    subscriber.activate_key()
    with open_license_window(subscriber, app) as window:
        page = settle_dialog(window)
        assert RESTART_NOTICE in str(page)
        assert find_purchase_button(page) is None

        window.press(ButtonAction.DEACTIVATE)
        window.press(ButtonAction.CONFIRM_DEACTIVATION)
        assert find_purchase_button(settle_dialog(window)) is ButtonAction.BUY


def test_canceled_better_edition_neither_delays_start_nor_counts_as_add_on(subscriber):
    sell(subscriber, "PRO")
    subscriber.activate_key("KEY-OF-PRO")
    subscriber.jump_clock(40 * DAY_S)
    subscriber.fail_shop_requests(PAYMENT_DECLINED)
    subscriber.local_license.write("STD")
    subscriber.start_app(EDITIONS)  # This start learns of the cancellation.
    subscriber.shop_requests.clear()

    app = subscriber.start_app(EDITIONS, run_due_work=False)
    assert app.lease.feature == "STD"
    assert not subscriber.shop_requests
    with open_license_window(subscriber, app) as window:
        assert "PRO" not in str(settle_dialog(window))


@pytest.mark.real
@pytest.mark.long(each_python=True)
def test_queue_page_lists_holders_of_full_edition(server, open_dialog):
    server.write_license(STD="permanent 1")
    server.start()
    held = server.checkout(feature="STD", user="colleague")
    dialog = open_dialog(EDITIONS, Product("Sketch"), servers=server.servername)
    page = wait_for_page(dialog, PageKind.QUEUED, "colleague")
    assert "STD" not in str(page)
    server.checkin(held.body["id"])
    with wait_for_lease(dialog) as lease:
        assert lease.feature == "STD"
    assert "DENIED" not in server.log


@pytest.mark.real
@pytest.mark.long(each_python=True)
def test_server_with_other_edition_is_saved_during_trial(server, open_dialog, local_license):
    local_license.write_trial("PRO", shipped=True)
    start_signed_server(server, local_license, Feature("STD", seats=1))
    dialog = open_dialog(checkout(EDITIONS, **local_license.arguments), Product("Sketch"))
    wait_for_page(dialog, PageKind.LEASE)
    dialog.press(ButtonAction.USE_SERVER)
    dialog.press(ButtonAction.CONNECT, server.servername)
    wait_for_page(dialog, PageKind.LEASE, "The server was saved. Restart Sketch to use it.")
    assert str(find_servername().servername) == server.servername


@pytest.mark.real
@pytest.mark.long(each_python=True)
def test_window_asks_for_restart_after_server_is_upgraded(server, open_dialog, local_license):
    start_signed_server(server, local_license, Feature("STD", seats=1))
    lease = checkout(
        EDITIONS, servers=server.servername, publisher_keys=[local_license.key.public], ttl=3
    )
    write_signed_license(server, local_license, Feature("PRO", seats=1))
    assert server.run_command("reread", "--force").returncode == 0
    dialog = open_dialog(lease, Product("Sketch"))
    page = wait_for_page(
        dialog, PageKind.LEASE, "Close this window, save your work, and then restart"
    )
    assert "network" not in str(page)
    assert ButtonAction.RETRY not in page.buttons


@pytest.mark.real
@pytest.mark.long(each_python=True)
def test_lapsed_subscription_beats_other_editions_trial_if_server_is_down(
    subscriber, server, tmp_path
):
    write_site_servername(tmp_path, server.servername)
    sell(subscriber, "STD")
    subscriber.activate_key()
    subscriber.local_license.write_trial("PRO", shipped=True)
    subscriber.jump_clock(40 * DAY_S)
    lease = subscriber.start_app(EDITIONS, run_due_work=False, timeout=0).lease
    assert (lease.feature, lease.is_trial) == ("STD", False)

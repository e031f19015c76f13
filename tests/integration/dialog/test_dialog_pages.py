"""Each page of the license dialog explains the problem and offers one main action."""

import threading
import webbrowser
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from palclient import (
    ActivationRefused,
    Product,
    checkout,
    computer_id,
    find_servername,
    save_servername,
)
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.dialog.services.arguments import CheckoutArguments
from palclient.dialog.services.key_service import LicenseKeyService
from palclient.dialog.services.seat_service import SeatCheckoutService
from palclient.dialog.services.server_input import parse_server_input
from palclient.issuing import Feature, issue_license
from tests.support.fixtures.dialogs import (
    find_purchase_button,
    open_help,
    start_signed_server,
    wait_for_lease,
    wait_for_page,
    write_site_servername,
)
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.processes.servers import new_checkout_id

pytestmark = [pytest.mark.real, pytest.mark.usefixtures("dialog_environ")]

SHOP_LINKS = {
    "buy_url": "https://shop.example/buy?pc={computer_id}",
    "support": "help@shop.example",
}
SKETCH = Product("Sketch", **SHOP_LINKS, activate=lambda *_: "")


@pytest.fixture(autouse=True)
def _stub_browser(monkeypatch):
    monkeypatch.setattr(webbrowser, "open", lambda _: True)


@pytest.fixture
def trial_arguments(local_license):
    """The checkout arguments of an application that ships a 30-day trial of F 2.0."""
    local_license.write_trial("F", days=30, version="2.0", shipped=True)
    return local_license.arguments


@pytest.fixture
def expired_trial_arguments(trial_arguments, local_license):
    """The checkout arguments of an application whose 30-day trial began 31 days ago."""
    checkout("F", **trial_arguments).checkin()
    local_license.move_clock(days=31)
    return trial_arguments


def issue_local_license(local_license, *features):
    return issue_license(local_license.key, vendor="test", features=features, hostid=computer_id())


def page_text(page):
    return f"{page.heading}\n{page.text}\n{page.note}\n{page.status}"


def test_expired_trial_page_defaults_to_buy_and_links_to_other_options(
    open_dialog, expired_trial_arguments
):
    dialog = open_dialog("F", SKETCH, **expired_trial_arguments)
    page = wait_for_page(dialog, PageKind.NO_LICENSE)
    assert page.default == ButtonAction.BUY
    assert page.field is None
    assert page.contacts == ()
    assert (*page.offers, *page.footer_links) == (
        ButtonAction.ENTER_LICENSE,
        ButtonAction.USE_SERVER,
        ButtonAction.HELP,
    )

    # Help offers ways to contact support.
    help_buttons = {
        ButtonAction.COPY_ID,
        ButtonAction.CONTACT,
        ButtonAction.COPY_DETAILS,
        ButtonAction.BACK,
    }
    assert set(open_help(dialog, computer_id()).buttons) == help_buttons

    # "Enter license" accepts a key, a file or pasted text.
    dialog.press(ButtonAction.BACK)
    dialog.press(ButtonAction.ENTER_LICENSE)
    page = wait_for_page(dialog, PageKind.LICENSE_ENTRY)
    assert {page.default, *page.offers} >= {
        ButtonAction.ACTIVATE,
        ButtonAction.CHOOSE_FILE,
        ButtonAction.PASTE,
    }

    # Buy shows the shop's address for this computer, and prompts for the purchased key.
    dialog.press(ButtonAction.BACK)
    dialog.press(wait_for_page(dialog, PageKind.NO_LICENSE).default)
    page = wait_for_page(dialog, PageKind.PURCHASE, f"buy?pc={computer_id()}")
    assert page.default is ButtonAction.ACTIVATE


def test_first_start_without_trial_prompts_for_license_key(open_dialog, local_license):
    dialog = open_dialog("F", SKETCH, **local_license.arguments)
    page = wait_for_page(dialog, PageKind.NO_LICENSE, "License key:")
    assert page.default == ButtonAction.ACTIVATE
    assert page.offers == (ButtonAction.BUY, ButtonAction.OTHER_WAYS)

    dialog.press(ButtonAction.OTHER_WAYS)
    alternatives = (ButtonAction.CHOOSE_FILE, ButtonAction.PASTE, ButtonAction.USE_SERVER)
    assert wait_for_page(dialog, PageKind.LICENSE_ENTRY).offers == alternatives


def test_opening_help_preserves_partly_typed_server_name(open_dialog):
    dialog = open_dialog()
    wait_for_page(dialog, PageKind.SERVER)
    dialog.press(ButtonAction.HELP, "27000@li")
    dialog.press(wait_for_page(dialog, PageKind.HELP).escape)
    assert wait_for_page(dialog, PageKind.SERVER).field.text == "27000@li"


@pytest.mark.long(each_python=True)
def test_queued_checkout_completes_while_help_is_open(open_dialog, server):
    # Another user takes the only seat.
    other_checkout_id = new_checkout_id()
    server.start().checkout(other_checkout_id)
    dialog = open_dialog(servers=server.servername)
    wait_for_page(dialog, PageKind.QUEUED, "number 1 of 1")
    open_help(dialog)
    server.checkin(other_checkout_id)
    wait_for_lease(dialog).checkin()


@pytest.mark.long(each_python=True)
def test_trial_page_reports_unreachable_server_and_retry_gets_seat(
    open_dialog, server, trial_arguments, local_license, tmp_path
):
    # The site's server is not running yet, so the checkout falls back to the trial.
    write_site_servername(tmp_path, server.servername)
    lease = checkout("F", timeout=2, **trial_arguments)
    dialog = open_dialog(lease, SKETCH)
    page = wait_for_page(dialog, PageKind.LEASE, "server is not responding")
    assert page.default == ButtonAction.RETRY
    assert page.field is None
    assert find_purchase_button(page) is None

    start_signed_server(server, local_license, Feature("F", seats=1))
    dialog.press(ButtonAction.RETRY)
    wait_for_page(dialog, PageKind.LEASE, "has a license from your server")
    assert not lease.is_trial


def test_trial_page_reports_that_server_license_is_for_older_version(
    open_dialog, server, trial_arguments, local_license, tmp_path
):
    # The server's license is for version 1.0.
    start_signed_server(server, local_license, Feature("F", seats=1))
    write_site_servername(tmp_path, server.servername)
    dialog = open_dialog(checkout("F", version="2.0", **trial_arguments), SKETCH)
    page = wait_for_page(dialog, PageKind.LEASE, "Action.BUY")
    assert "covers only older versions" in page.note


def test_trial_page_offers_upgrade_to_owner_of_older_version(
    open_dialog, trial_arguments, local_license
):
    # The purchased license does not cover version 2.0, so the checkout uses the trial.
    local_license.write("F", version="1.0")
    dialog = open_dialog(checkout("F", version="2.0", **trial_arguments), SKETCH)
    page = wait_for_page(dialog, PageKind.LEASE, "need an upgrade")
    assert page.heading == "Trial of Sketch: 30 days left"
    assert page.note == ""
    assert page.default is ButtonAction.UPGRADE


def test_trial_page_reports_license_for_another_computer(
    open_dialog, trial_arguments, local_license
):
    local_license.write("F", other_machine=True)
    dialog = open_dialog(checkout("F", **trial_arguments), SKETCH)
    page = wait_for_page(dialog, PageKind.LEASE, "for another computer")
    assert page.default is ButtonAction.ENTER_LICENSE


@pytest.mark.long(each_python=True)
def test_floating_seat_page_reports_license_for_another_computer(
    open_dialog, server, local_license
):
    local_license.write("F", other_machine=True)
    servername = start_signed_server(server, local_license, Feature("F", seats=1)).servername
    lease = checkout("F", servers=servername, **local_license.arguments)
    dialog = open_dialog(lease, SKETCH)
    assert "from your server" in wait_for_page(dialog, PageKind.LEASE, "another computer").heading


@pytest.mark.parametrize("is_shipped", [True, False])
def test_version_mismatch_of_both_server_and_trial_is_reported_once(
    open_dialog, server, local_license, is_shipped
):
    local_license.write_trial("F", version="1.0", shipped=is_shipped)
    start_signed_server(server, local_license, Feature("F", seats=1, version="1.0"))
    servername = server.servername
    dialog = open_dialog("F", SKETCH, version="2.0", servers=servername, **local_license.arguments)
    assert page_text(wait_for_page(dialog, PageKind.REFUSED)).count("older versions") == 1


@pytest.mark.parametrize("product", [SKETCH, Product("Sketch")])
def test_outdated_local_license_refers_user_to_publisher_for_upgrade(
    open_dialog, local_license, product
):
    local_license.write("F", version="1.0")
    dialog = open_dialog("F", product, version="2.0", **local_license.arguments)
    page = wait_for_page(dialog, PageKind.NO_LICENSE)
    assert "the publisher of Sketch" in page.text
    assert "administrator" not in page_text(page)
    assert page.default is (ButtonAction.UPGRADE if product.buy_url else ButtonAction.CHOOSE_FILE)


def test_connecting_page_does_not_mention_server_if_none_is_configured(
    open_dialog, trial_arguments, monkeypatch
):
    may_continue = threading.Event()
    real_check_out = SeatCheckoutService.check_out
    # Block the checkout, so that the dialog stays on the CONNECTING page.
    monkeypatch.setattr(
        SeatCheckoutService,
        "check_out",
        lambda *args: may_continue.wait(WAIT_TIMEOUT_S) and real_check_out(*args),
    )
    dialog = open_dialog("F", SKETCH, **trial_arguments)
    # Help shows the computer ID once the dialog has loaded this machine's details. Wait for that.
    open_help(dialog, computer_id())
    dialog.press(ButtonAction.BACK)
    page = wait_for_page(dialog, PageKind.CONNECTING)
    assert "server" not in page_text(page).lower()
    assert page.contacts == ()
    assert page.buttons == (ButtonAction.HELP, ButtonAction.CANCEL)

    may_continue.set()
    wait_for_lease(dialog).checkin()


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("has_trial", [False, True])
def test_site_server_is_offered_when_saved_server_is_down(
    open_dialog, server, local_license, tmp_path, has_trial
):
    """The user's saved server overrides the site's, so the dialog offers a way to switch back.

    The offer appears both while running on a trial and when the checkout has failed.
    """
    save_servername("1@127.0.0.1")
    start_signed_server(server, local_license, Feature("F", seats=1))
    write_site_servername(tmp_path, server.servername)
    if has_trial:
        local_license.write_trial("F", shipped=True)
        dialog = open_dialog(checkout("F", timeout=2, **local_license.arguments), SKETCH)
    else:
        dialog = open_dialog("F", SKETCH, timeout=2)

    page = wait_for_page(
        dialog, PageKind.LEASE if has_trial else PageKind.NO_RESPONSE, "USE_SITE_SERVER"
    )
    assert page_text(page).count(server.servername) == 1
    assert ButtonAction.RETRY in page.offers

    # Accepting the offer gets a seat, and makes the site's INI file apply again.
    dialog.press(page.default)
    if has_trial:
        wait_for_page(dialog, PageKind.LEASE, "from your server")
    else:
        wait_for_lease(dialog).checkin()
    assert find_servername().path == str(tmp_path / "site/palclient.ini")


@pytest.mark.parametrize(
    "encoding, extra_settings, uses_site_file",
    [
        ("utf-16", "SERVERNAME=2@127.0.0.1\r\nColor=grün", True),
        ("utf-8-sig", "TLS=no", True),
        ("ascii", "LICENSE_ACCESS_KEY=only-in-this-file", False),
        ("ascii", "PROXY=system", False),
    ],
)
def test_entering_site_server_removes_user_override_unless_settings_differ(
    server, tmp_path, encoding, extra_settings, uses_site_file
):
    """Entering the site's server comments out the user's SERVERNAME, so the site file applies.

    If that would lose one of the user's ``extra_settings``, such as an access key, SERVERNAME is
    updated instead, and ``uses_site_file`` is false.
    """
    user_ini = save_servername("1@127.0.0.1")
    line = "SERVERNAME = 1@127.0.0.1"
    original_text = f"[License]\r\n{line}\r\n{extra_settings}\r\n"
    user_ini.write_bytes(original_text.encode(encoding))
    server.write_license(F="permanent 1")
    write_site_servername(tmp_path, server.start().servername)

    service = SeatCheckoutService(LicenseKeyService(CheckoutArguments("F", {}), None))
    service.check_out(parse_server_input(server.servername), wait_s=0.0).checkin()

    expected_text = original_text.replace("1@127.0.0.1", server.servername)
    if uses_site_file:
        expected_text = original_text.replace("SERVERNAME", ";SERVERNAME")
    assert user_ini.read_bytes() == expected_text.encode(encoding)
    assert (find_servername().path != str(user_ini)) is uses_site_file
    # A server that the user saves later takes effect in either case.
    assert save_servername("3@mine") == Path(find_servername().path)


@pytest.mark.parametrize("has_lease", [False, True])
def test_pasting_partly_damaged_license_warns_with_line_number(
    open_dialog, local_license, has_lease
):
    text = issue_local_license(local_license, Feature("F"), Feature("G"), Feature("H"))
    if has_lease:
        local_license.write("F")
        dialog = open_dialog(checkout("F", **local_license.arguments), SKETCH)
    else:
        dialog = open_dialog("F", SKETCH, **local_license.arguments)
        wait_for_page(dialog, PageKind.NO_LICENSE)

    # Truncate the signature of the last feature. The line for F remains valid.
    dialog.press(ButtonAction.PASTE, text.rstrip()[:-1])
    page = wait_for_page(dialog, PageKind.CONFIRMATION)
    assert "damaged at line" in page.note
    assert page.icon == "warning"
    assert page.offers == (ButtonAction.ENTER_LICENSE,)


class StubSubscriptionShop:
    """A shop that issues licenses valid for ``days`` from today, or raises ``error``."""

    def __init__(self, local_license):
        """Set up a stub shop, and a Product that sends it all license key requests."""
        self.days = 30  # How long issued licenses are valid.
        self.error = None  # If set, every request raises this exception.
        self.deactivated_keys = []
        self._local_license = local_license
        self.product = Product(
            "Sketch",
            **SHOP_LINKS,
            activate=self._activate,
            deactivate=self._deactivate,
            renews=True,
        )

    def _activate(self, _key, _computer):
        if self.error:
            raise self.error
        last_day = datetime.now(UTC).date() + timedelta(self.days)
        return issue_local_license(
            self._local_license, Feature("F", expires=last_day, vendor_string="Ada Ltd")
        )

    def _deactivate(self, key, _computer):
        if self.error:
            raise self.error
        self.deactivated_keys.append(key)


@pytest.fixture
def shop(open_dialog, local_license):
    """A stub shop at which the user has just activated a 30-day subscription."""
    shop = StubSubscriptionShop(local_license)
    dialog = open_dialog("F", shop.product, **local_license.arguments)
    wait_for_page(dialog, PageKind.NO_LICENSE)
    dialog.press(ButtonAction.ACTIVATE, "KEY-12345")
    wait_for_page(dialog, PageKind.CONFIRMATION, "renews automatically")
    wait_for_lease(dialog).checkin()
    return shop


@pytest.mark.parametrize("days, page_kind", [(26, PageKind.LEASE), (32, PageKind.NO_LICENSE)])
def test_offline_subscriber_is_offered_retry_and_email_but_no_purchase(
    open_dialog, shop, local_license, days, page_kind
):
    """A subscriber who cannot reach the shop may already have paid, and must not pay twice."""
    shop.error = OSError("no route")
    # The 30-day license is about to expire (LEASE page) or has expired.
    local_license.move_clock(days=days)
    if page_kind is PageKind.LEASE:
        dialog = open_dialog(checkout("F", **local_license.arguments), shop.product)
        dialog.press(ButtonAction.RETRY)
    else:
        dialog = open_dialog("F", shop.product, **local_license.arguments)

    page = wait_for_page(dialog, page_kind, "email its ID")
    assert page.default == ButtonAction.RETRY
    assert find_purchase_button(page) is None

    # Once the shop is reachable again, Retry renews the license.
    shop.error = None
    shop.days = 60
    dialog.press(ButtonAction.RETRY)
    if page_kind is PageKind.LEASE:
        page = wait_for_page(dialog, PageKind.LEASE, "renews automatically")
        assert find_purchase_button(page) is None
    else:
        wait_for_lease(dialog).checkin()


@pytest.mark.parametrize("days, page_kind", [(26, PageKind.LEASE), (32, PageKind.NO_LICENSE)])
def test_refused_renewal_shows_shop_message_and_offers_renew(
    open_dialog, shop, local_license, days, page_kind
):
    shop.error = ActivationRefused("Your subscription was cancelled on 3 May.")
    # The 30-day license is about to expire (LEASE page) or has expired.
    local_license.move_clock(days=days)
    if page_kind is PageKind.LEASE:
        dialog = open_dialog(checkout("F", **local_license.arguments), shop.product)
        dialog.press(ButtonAction.RETRY)
    else:
        dialog = open_dialog("F", shop.product, **local_license.arguments)

    page = wait_for_page(dialog, page_kind, "cancelled")
    assert page.text == shop.error.message
    assert page.default == ButtonAction.RENEW
    assert ButtonAction.RETRY in page.offers

    dialog.press(ButtonAction.RENEW)
    assert wait_for_page(dialog, PageKind.PURCHASE).default is ButtonAction.RETRY


def test_subscription_expiring_in_open_window_defaults_to_retry(open_dialog, shop, local_license):
    dialog = open_dialog(checkout("F", **local_license.arguments), shop.product)
    wait_for_page(dialog, PageKind.LEASE, "renews automatically")
    # The license lasts 30 days.
    local_license.move_clock(days=32)
    wait_for_page(dialog, PageKind.LEASE, "has no license")
    # The page offers a Renew button, but its default is to retry the automatic renewal.
    assert wait_for_page(dialog, PageKind.LEASE, "Action.RENEW").default is ButtonAction.RETRY


def test_deactivation_needs_user_confirmation_and_shop_approval(open_dialog, shop, local_license):
    lease = checkout("F", **local_license.arguments)
    dialog = open_dialog(lease, shop.product)
    wait_for_page(dialog, PageKind.LEASE, "Action.DEACTIVATE")

    dialog.press(ButtonAction.DEACTIVATE)
    # The button only opens a confirmation page.
    prompt_page = wait_for_page(dialog, PageKind.DEACTIVATION)
    assert shop.deactivated_keys == []
    assert prompt_page.escape == ButtonAction.BACK

    # The user confirms, but the shop refuses, so the license stays.
    shop.error = ActivationRefused("You have moved this key too often.")
    dialog.press(prompt_page.default)
    wait_for_page(dialog, PageKind.DEACTIVATION, "too often")
    assert lease.valid

    # The shop accepts the second attempt, for the key that the fixture activated.
    shop.error = None
    dialog.press(prompt_page.default)
    page = wait_for_page(dialog, PageKind.LEASE, "use your key on another")
    assert page.default == ButtonAction.CLOSE
    assert shop.deactivated_keys == ["KEY-12345"]
    assert lease.valid is False
    assert ButtonAction.DEACTIVATE not in page.buttons

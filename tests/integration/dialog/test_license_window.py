"""The license window of ``show_license``, and the dialog of ``acquire`` with a ``Product``."""

import threading
import webbrowser
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

import pytest

from palclient import (
    ActivationRefused,
    Client,
    ConfigError,
    Product,
    checkout,
    computer_id,
    find_servername,
    seat,
)
from palclient.client.sources.local.usage_record import LicenseUsageRecord
from palclient.dialog.controller import background
from palclient.dialog.controller.dialog_controller import ButtonAction, DialogController, PageKind
from palclient.dialog.services.lease_snapshot import format_borrow_end, list_borrow_end_choices
from palclient.issuing import Feature, issue_license
from tests.support.fixtures.dialogs import (
    find_purchase_button,
    open_help,
    start_signed_server,
    wait_for_lease,
    wait_for_page,
    write_site_servername,
)
from tests.support.processes.children import wait_until
from tests.support.processes.servers import ServerProcess, new_checkout_id

pytestmark = [pytest.mark.real, pytest.mark.long, pytest.mark.usefixtures("dialog_environ")]

BUY_URL = "https://shop.test/buy?pc={computer_id}&x={y}"
SKETCH = Product("Sketch", buy_url=BUY_URL, support="help@shop.test")


def days_from_today(days):
    return datetime.now(UTC).date() + timedelta(days)


@pytest.fixture
def issue_local_license(local_license):
    """A function that returns a signed node-locked license, by default for this computer."""

    def issue_local_license(feature="F", hostid=None, **terms):
        features = [Feature(feature, **terms)]
        hostid = hostid or computer_id()
        return issue_license(local_license.key, vendor="test", features=features, hostid=hostid)

    return issue_local_license


@pytest.fixture
def trial_arguments(local_license):
    """The checkout arguments of an application that ships a 30-day trial."""
    local_license.write_trial("F", days=30, shipped=True)
    return local_license.arguments


def page_facts(page):
    """Return the label and value of each information row on a dialog page, as a dict."""
    return {row.label: row.value for row in (*page.facts, *page.contacts)}


def assert_no_purchase_prompt(page):
    assert find_purchase_button(page) is None
    page_text = f"{page.heading} {page.text} {page.note}".lower()
    assert not any(word in page_text for word in ("buy", "supplier", "renew"))


@pytest.mark.parametrize(
    "invalid_argument",
    [
        {"name": " "},
        {"buy_url": "http://shop.test"},
        {"buy_url": "file:///C:/a.exe"},
        {"buy_url": "https://shop.test/ --flag"},
        {"support": 5},
        {"activate": "yes"},
        {"remind_days": -1},
    ],
)
def test_invalid_product_argument_is_named_in_error(invalid_argument):
    with pytest.raises(ConfigError, match=next(iter(invalid_argument))):
        Product(**{"name": "Sketch", **invalid_argument})


def test_controller_rejects_lease_or_product_of_wrong_type():
    with pytest.raises(ConfigError, match="must be a Lease"):
        DialogController.for_lease(None, None, None)
    with pytest.raises(ConfigError, match="must be a Product"):
        DialogController("F", None, {}, "Sketch")


def test_trial_window_shows_days_left_and_opens_shop_and_support_links(
    open_dialog, trial_arguments, local_license, monkeypatch
):
    opened_links = []
    # The browser opens the first link, and fails for later ones.
    monkeypatch.setattr(
        webbrowser, "open", lambda link: opened_links.append(link) or len(opened_links) == 1
    )
    lease = checkout("F", **trial_arguments)
    local_license.move_clock(days=18.5)  # 11.5 of the trial's 30 days remain.

    dialog = open_dialog(lease, SKETCH)
    page = wait_for_page(dialog, PageKind.LEASE, "Action.BUY")  # a page with a Buy button
    assert dialog.title == "Sketch"
    assert page.heading == "Trial of Sketch: 12 days left"
    assert page.default == ButtonAction.BUY
    assert page.offers == (ButtonAction.ENTER_LICENSE, ButtonAction.USE_SERVER)

    # Buy opens the shop, and shows its address for copying.
    dialog.press(ButtonAction.BUY)
    wait_until(lambda: opened_links, "the shop")
    assert page_facts(wait_for_page(dialog, PageKind.PURCHASE))["Address:"] == opened_links[0]
    assert dialog.press(ButtonAction.COPY_ADDRESS) == opened_links[0]

    # The support link fails to open, so the user can copy it instead.
    open_help(dialog)
    dialog.press(ButtonAction.CONTACT)
    wait_for_page(dialog, PageKind.HELP, "could not be opened: mailto:help@shop.test")
    assert dialog.press(ButtonAction.COPY_ADDRESS) == "mailto:help@shop.test"
    # In the product's buy_url, {computer_id} is substituted but the unknown {y} is not.
    assert opened_links[0] == f"https://shop.test/buy?pc={computer_id()}&x={{y}}"

    # Closing the window does not release the lease.
    dialog.press(page.cancel)
    dialog.__exit__()
    assert lease.valid


@pytest.mark.parametrize("support", ["file:///C:/a.exe", "http://help.test", "0800 123"])
def test_support_contact_other_than_https_or_email_is_not_clickable(
    open_dialog, trial_arguments, support
):
    dialog = open_dialog(checkout("F", **trial_arguments), Product("S", support=support))
    page = open_help(dialog, "ID")
    assert page_facts(page)["Support:"] == support
    assert ButtonAction.CONTACT not in page.buttons


def test_trial_lease_is_upgraded_only_by_successful_key_activation(
    open_dialog, trial_arguments, issue_local_license, local_license
):
    """Each failed activation shows its reason and leaves the trial intact. A valid key ends it."""

    def activate(key, computer):
        """Act as the publisher's shop: the key selects a valid license or a kind of failure."""
        # A shop request must not block the UI thread.
        assert threading.current_thread() is not threading.main_thread()
        if key == "used":  # The braces must be displayed verbatim.
            raise ActivationRefused("This key is {used} up.")
        if key == "SECRET-1":  # A network error that leaks the key.
            raise OSError(f"no route to https://shop.test/?key={key}")
        # No response, a captive portal, a license for another computer, and a valid license.
        responses = {
            "none": None,
            "html": "<html>Log in to the Wi-Fi</html>",
            "other": issue_local_license(hostid="0200DEADBEEF"),
            "good": issue_local_license(
                hostid=computer, expires=days_from_today(365), vendor_string="Example Ltd"
            ),
        }
        return responses[key]

    lease = checkout("F", **trial_arguments)
    dialog = open_dialog(lease, Product("Sketch", activate=activate))
    dialog.press(ButtonAction.ENTER_LICENSE)
    page = wait_for_page(dialog, PageKind.LICENSE_ENTRY, "License key")
    assert page.default is ButtonAction.ACTIVATE

    for key, expected_text in (
        (" ", "Enter the key"),
        ("used", "This key is {used} up."),
        ("none", "could not be reached"),
        ("html", "license"),
        ("other", "for another computer"),
        ("SECRET-1", "could not be reached"),
    ):
        dialog.press(ButtonAction.ACTIVATE, key)
        wait_until(lambda: dialog.advance().problem, key)
        assert expected_text in dialog.advance().problem
        assert lease.valid is True
        assert lease.is_trial is True
        assert local_license.path.exists() is False

    # The support details include the last error, but not the license key in it.
    details = dialog.press(ButtonAction.COPY_DETAILS)
    assert "no route" in details
    assert "SECRET" not in details

    # Whitespace and invisible characters around a pasted key are ignored.
    dialog.press(ButtonAction.ACTIVATE, "\u200b good\n")
    page = wait_for_page(dialog, PageKind.CONFIRMATION, "Example Ltd")
    assert page_facts(page) == {
        "Licensed to:": "Example Ltd",
        "Valid until:": str(days_from_today(365)),
    }
    assert page.buttons == (ButtonAction.CLOSE,)
    assert page.field is None
    assert lease.valid is True
    assert lease.is_trial is False


def test_double_click_on_activate_keeps_confirmation_page(
    open_dialog, trial_arguments, issue_local_license
):
    dialog = open_dialog(
        checkout("F", **trial_arguments),
        Product("Sketch", activate=lambda *_: issue_local_license()),
    )
    dialog.press(ButtonAction.ACTIVATE, "key")
    page = wait_for_page(dialog, PageKind.CONFIRMATION, "ready to use")
    # The second click arrives after the confirmation has replaced the key field.
    dialog.press(ButtonAction.ACTIVATE, "")
    page = dialog.advance()
    assert page.state == PageKind.CONFIRMATION
    assert page.problem == ""


def test_hanging_activation_ignores_further_clicks_and_times_out(
    open_dialog, trial_arguments, monkeypatch
):
    shop_requests = []
    may_respond = threading.Event()
    product = Product(
        "Sketch", activate=lambda *args: shop_requests.append(args) or may_respond.wait(60)
    )
    dialog = open_dialog(checkout("F", **trial_arguments), product)
    # Freeze the clock, so that the test decides when the request times out.
    now = [background.monotonic()]
    monkeypatch.setattr(background, "monotonic", lambda: now[0])

    dialog.press(ButtonAction.ACTIVATE, "key")
    wait_until(lambda: shop_requests, "the call")
    # While the shop hangs, these clicks must neither send a request nor change the page.
    dialog.press(ButtonAction.ACTIVATE, "key")
    dialog.press(ButtonAction.USE_SERVER)
    assert wait_for_page(dialog, PageKind.LEASE, "Asking your supplier").is_busy

    now[0] += background.SHOP_TIMEOUT_S
    assert not wait_for_page(dialog, PageKind.LEASE, "could not be reached").is_busy
    may_respond.set()
    assert len(shop_requests) == 1


def test_expired_trial_offers_purchase_and_accepts_license_key(
    open_dialog, trial_arguments, issue_local_license, local_license
):
    checkout("F", **trial_arguments).checkin()
    local_license.move_clock(days=31)
    product = Product("Sketch", buy_url=BUY_URL, activate=lambda *_: issue_local_license())

    dialog = open_dialog("F", product, **trial_arguments)
    page = wait_for_page(dialog, PageKind.NO_LICENSE, "Buy Sketch")
    assert page.heading == "Your trial has ended"
    assert page.default == ButtonAction.BUY

    # Enter an invalid server, then use the footer link to go back.
    dialog.press(ButtonAction.USE_SERVER)
    dialog.press(ButtonAction.CONNECT, "a b")
    dialog.press(wait_for_page(dialog, PageKind.SERVER).footer_links[0])
    wait_for_page(dialog, PageKind.NO_LICENSE)

    dialog.press(ButtonAction.ENTER_LICENSE)
    dialog.press(wait_for_page(dialog, PageKind.LICENSE_ENTRY).default, "key")
    page = wait_for_page(dialog, PageKind.CONFIRMATION, "Sketch is ready")
    assert page.buttons == (ButtonAction.CONTINUE,)
    with wait_for_lease(dialog) as lease:
        assert not lease.is_trial


def test_pasted_future_renewal_is_installed_and_stops_renewal_prompts(
    open_dialog, issue_local_license, local_license
):
    """A user who renews early gets a license that starts the day after the current one expires."""
    local_license.write("F", expires=days_from_today(3))
    dialog = open_dialog(checkout("F", **local_license.arguments), SKETCH)
    assert "expires in 4 days" in wait_for_page(dialog, PageKind.LEASE, "Action.RENEW").heading

    # Text that is not a license is rejected.
    dialog.press(ButtonAction.PASTE, "ABCD-1234")
    wait_for_page(dialog, PageKind.LEASE, "clipboard does not contain")

    dialog.press(
        ButtonAction.PASTE,
        issue_local_license(starts=days_from_today(4), expires=days_from_today(369)),
    )
    wait_for_page(dialog, PageKind.CONFIRMATION, f"It starts on {days_from_today(4)}")

    # A new window shows the renewal, and no longer offers a purchase.
    dialog = open_dialog(checkout("F", **local_license.arguments), SKETCH)
    page = wait_for_page(dialog, PageKind.LEASE, "Renewed")
    assert page_facts(page)["Renewed until:"] == str(days_from_today(369))
    assert find_purchase_button(page) is None
    # The next start gets its lease without stopping at a reminder.
    wait_for_lease(open_dialog("F", SKETCH, **local_license.arguments)).checkin()


@pytest.mark.parametrize("kind", ["same", "shorter", "later and shorter", "trial"])
def test_pasting_license_that_adds_nothing_reports_already_licensed(
    open_dialog, issue_local_license, local_license, kind
):
    # write() replaces the trial, so the installed license is the 300-day one.
    # None of these texts extends it.
    trial_text = local_license.write_trial("F").read_text()
    license_texts = {
        "same": local_license.write("F", expires=days_from_today(300)).read_text(),
        "shorter": issue_local_license(expires=days_from_today(30)),
        "later and shorter": issue_local_license(
            starts=days_from_today(9), expires=days_from_today(300)
        ),
        "trial": trial_text,
    }

    lease = checkout("F", **local_license.arguments)
    dialog = open_dialog(lease, SKETCH)
    dialog.press(ButtonAction.PASTE, license_texts[kind])
    wait_until(lambda: not dialog.advance().is_busy, "the check")
    assert "already have this license or a better one" in dialog.advance().status
    assert lease.valid is True
    assert lease.is_trial is False
    assert lease.license_expires == days_from_today(300)


@pytest.mark.parametrize("kind", ["add-on", "upgrade"])
def test_pasted_add_on_or_upgrade_is_installed_beside_permanent_license(
    open_dialog, local_license, kind
):
    """Pasted text is accepted if one line adds something, even though another is redundant."""
    new_feature = (
        Feature("G")
        if kind == "add-on"
        else Feature("F", version="2.0", expires=days_from_today(30))
    )
    local_license.write("F")
    # The 30-day line for F adds nothing to the permanent license.
    features = [Feature("F", expires=days_from_today(30)), new_feature]
    text = issue_license(local_license.key, vendor="test", features=features, hostid=computer_id())

    dialog = open_dialog(checkout("F", **local_license.arguments), SKETCH)
    dialog.press(ButtonAction.PASTE, text)
    wait_until(lambda: not dialog.advance().is_busy, "the check")
    assert dialog.advance().state is PageKind.CONFIRMATION


def test_license_starting_after_trial_is_installed_and_shows_start_date(
    open_dialog, trial_arguments, issue_local_license
):
    lease = checkout("F", **trial_arguments)
    dialog = open_dialog(lease, SKETCH)
    start_date = days_from_today(60)
    dialog.press(ButtonAction.PASTE, issue_local_license(starts=start_date))
    wait_for_page(dialog, PageKind.CONFIRMATION, f"is installed. It starts on {start_date}.")
    assert lease.is_trial


@pytest.mark.parametrize("truncate_at, reason", [(0, "it is empty"), (-20, "line")])
def test_truncated_trial_file_is_reported_as_bundled_trial_problem(
    open_dialog, trial_arguments, truncate_at, reason
):
    path = Path(trial_arguments["trial_file"])
    path.write_text(path.read_text()[:truncate_at])

    dialog = open_dialog("F", SKETCH, **trial_arguments)
    page = wait_for_page(dialog, PageKind.NO_LICENSE)
    assert page.text.startswith("The trial license included with")
    assert f"the trial file {path} cannot be used: {reason}" in dialog.press(
        ButtonAction.COPY_DETAILS
    )


def test_empty_trial_file_path_raises_in_checkout_and_dialog(trial_arguments):
    for entry_point in (
        checkout,
        lambda feature, **arguments: DialogController(feature, None, arguments),
    ):
        with pytest.raises(ConfigError, match="trial_file must be a path, got ''"):
            entry_point("F", **trial_arguments | {"trial_file": ""})


def test_installing_license_file_keeps_license_of_other_computer(
    open_dialog, issue_local_license, local_license, tmp_path
):
    # The license file already has a line for another computer, identified by its signature.
    other_license = local_license.write("F", other_machine=True).read_text()
    other_signature = other_license.partition("SIGN=")[2].split()[0]
    (tmp_path / "mine.lic").write_text(issue_local_license())

    dialog = open_dialog(**local_license.arguments)
    wait_for_page(dialog, PageKind.NO_LICENSE, "for another computer")
    dialog.press(ButtonAction.CHOOSE_FILE, str(tmp_path / "mine.lic"))
    wait_for_lease(dialog).checkin()
    assert other_signature in local_license.path.read_text()


def test_pasted_license_for_older_version_is_rejected(
    open_dialog, issue_local_license, local_license
):
    dialog = open_dialog(version="2.0", **local_license.arguments)
    dialog.press(ButtonAction.PASTE, issue_local_license(version="1.0"))
    assert "older versions" in wait_for_page(dialog, PageKind.NO_LICENSE, "older versions").problem
    assert not local_license.path.exists()


def test_unusable_purchased_license_is_reported_instead_of_expired_trial(
    open_dialog, trial_arguments, local_license
):
    checkout("F", **trial_arguments).checkin()
    local_license.move_clock(days=31)
    local_license.write("F", other_machine=True)
    dialog = open_dialog("F", SKETCH, **trial_arguments)
    page = wait_for_page(dialog, PageKind.NO_LICENSE, "for another computer")
    assert "trial" not in page.heading + page.text


def test_license_file_saved_as_rich_text_is_reported_as_rtf(
    open_dialog, issue_local_license, local_license, tmp_path
):
    path = tmp_path / "saved.lic"
    path.write_text("{\\rtf1\\ansi " + issue_local_license().replace("\n", "\\par\n") + "}")
    dialog = open_dialog(**local_license.arguments)
    dialog.press(ButtonAction.CHOOSE_FILE, str(path))
    assert "RTF" in wait_for_page(dialog, PageKind.NO_LICENSE, "RTF").problem


def test_page_warns_only_if_computer_id_is_unstable(open_dialog, local_license, monkeypatch):
    monkeypatch.setattr("palclient.licenses.computer.explain_weak_id", lambda: "")
    dialog = open_dialog(**local_license.arguments)
    assert wait_for_page(dialog, PageKind.NO_LICENSE, computer_id()).note == ""

    monkeypatch.setattr("palclient.licenses.computer.explain_weak_id", lambda: "It is virtual.")
    page = wait_for_page(open_dialog(**local_license.arguments), PageKind.NO_LICENSE, computer_id())
    assert "may change" in page.note


def test_reminder_is_shown_once_per_day_in_last_week_of_trial(
    open_dialog, trial_arguments, local_license
):
    def start_shows_reminder(product):
        """Start the application, dismiss any expiry reminder, and return whether one appeared."""
        dialog = open_dialog("F", product, **trial_arguments)
        wait_until(lambda: "days left" in str(dialog.advance()) or dialog.is_done, "either")
        if was_shown := not dialog.is_done:
            dialog.press(dialog.advance().cancel)
        with wait_for_lease(dialog) as lease:
            assert lease.valid
        return was_shown

    # The trial lasts 30 days, so its last week begins after day 23.
    assert not start_shows_reminder(SKETCH)
    local_license.move_clock(days=22.9)
    assert not start_shows_reminder(SKETCH)

    # Day 23.1: a reminder is due, but only for a Product that has reminders enabled.
    local_license.move_clock(days=0.2)
    assert not start_shows_reminder(None)
    assert not start_shows_reminder(Product("Sketch", remind_days=0))
    assert start_shows_reminder(SKETCH)

    # The next reminder is due a full day later.
    local_license.move_clock(days=0.9)
    assert not start_shows_reminder(SKETCH)
    local_license.move_clock(days=0.2)
    assert start_shows_reminder(SKETCH)


def test_reminder_is_skipped_if_its_time_cannot_be_recorded(
    open_dialog, local_license, monkeypatch
):
    def raise_disk_full(*_):
        raise ConfigError("The disk is full.")

    monkeypatch.setattr(LicenseUsageRecord, "record_use", raise_disk_full)
    local_license.write("F", expires=days_from_today(3))
    # A reminder would keep the dialog open, and this wait would time out.
    wait_for_lease(open_dialog("F", SKETCH, **local_license.arguments)).checkin()


def test_no_reminder_immediately_after_installing_short_license(
    open_dialog, issue_local_license, local_license
):
    dialog = open_dialog("F", SKETCH, **local_license.arguments)
    wait_for_page(dialog, PageKind.NO_LICENSE)
    # Three days is within the default reminder period of seven.
    dialog.press(ButtonAction.PASTE, issue_local_license(expires=days_from_today(3)))
    # A reminder would keep the dialog open, and this wait would time out.
    wait_for_lease(dialog).checkin()


def test_no_reminder_for_expiring_server_license(open_dialog, server, local_license):
    start_signed_server(server, local_license, Feature("F", seats=1, expires=days_from_today(3)))
    dialog = open_dialog("F", SKETCH, servers=server.servername, **local_license.arguments)
    # A reminder would keep the dialog open, and this wait would time out.
    wait_for_lease(dialog).checkin()


@pytest.mark.parametrize("is_shipped", [True, False])
def test_user_with_site_server_is_never_prompted_to_buy(
    open_dialog, server, local_license, tmp_path, is_shipped
):
    local_license.write_trial("F", days=3, shipped=is_shipped)
    write_site_servername(tmp_path, server.servername)
    arguments = local_license.arguments | {"timeout": 0}

    # The trial is about to expire, and the server is down. The page has a "Change server" button.
    reminder = open_dialog("F", SKETCH, **arguments)
    assert_no_purchase_prompt(wait_for_page(reminder, PageKind.LEASE, "CHANGE_SERVER"))
    reminder.take_lease().checkin()

    # The trial has expired, and the server is still down.
    local_license.move_clock(days=4)
    outage_dialog = open_dialog("F", SKETCH, **arguments)
    assert_no_purchase_prompt(wait_for_page(outage_dialog, PageKind.NO_RESPONSE))
    outage_dialog.__exit__()

    # The server is up, but a user on host pc7 has the only seat.
    start_signed_server(server, local_license, Feature("F", seats=1)).checkout()
    dialog = open_dialog("F", SKETCH, **local_license.arguments)
    page = wait_for_page(dialog, PageKind.QUEUED, "pc7")
    assert_no_purchase_prompt(page)
    assert "a license for Sketch" in page.text


@pytest.mark.parametrize("server_version", ["2.0", "1.0"])
def test_trial_window_offers_purchase_only_if_server_version_is_too_old(
    open_dialog, server, local_license, tmp_path, server_version
):
    start_signed_server(server, local_license, Feature("F", seats=1, version=server_version))
    write_site_servername(tmp_path, server.servername)
    local_license.write_trial("F", version="2.0")

    lease = checkout("F", version="2.0", **local_license.arguments)
    expected_text = "from your license server" if server_version == "2.0" else "buy Sketch"
    page = wait_for_page(open_dialog(lease, SKETCH), PageKind.LEASE, expected_text)
    assert (find_purchase_button(page) is None) == (server_version == "2.0")


def test_license_expiry_while_site_server_is_down_does_not_prompt_to_buy(
    open_dialog, server, local_license, tmp_path
):
    # The site's server is configured, but never started.
    write_site_servername(tmp_path, server.servername)
    local_license.write("F", expires=days_from_today(3))
    dialog = open_dialog(checkout("F", **local_license.arguments), SKETCH)
    local_license.move_clock(days=31)
    assert_no_purchase_prompt(wait_for_page(dialog, PageKind.LEASE, "Sketch has no license"))


def test_purchase_is_offered_if_site_server_does_not_have_feature(
    open_dialog, server, trial_arguments, local_license, tmp_path
):
    start_signed_server(server, local_license, Feature("G", seats=1))
    write_site_servername(tmp_path, server.servername)
    lease = checkout("F", **trial_arguments)
    wait_for_page(open_dialog(lease, SKETCH), PageKind.LEASE, "Action.BUY")

    # The same applies after the 30-day trial has expired.
    lease.checkin()
    local_license.move_clock(days=31)
    dialog = open_dialog("F", SKETCH, **trial_arguments)
    assert wait_for_page(dialog, PageKind.REFUSED).default is ButtonAction.BUY


def enter_server(dialog, servername):
    dialog.press(ButtonAction.CHANGE_SERVER)
    dialog.press(ButtonAction.CONNECT, servername)


def test_window_switches_trial_to_server_then_borrows_extends_and_returns(
    open_dialog, server, trial_arguments, local_license
):
    """Follow one lease through the window's borrowing workflow, using a single seat throughout."""
    start_signed_server(
        server, local_license, Feature("F", seats=1, borrow_hours=240, expires=days_from_today(99))
    )
    lease = checkout("F", **trial_arguments)
    dialog = open_dialog(lease, SKETCH)

    # Switch from the trial to the server.
    enter_server(dialog, server.servername)
    page = wait_for_page(dialog, PageKind.LEASE, server.servername)
    assert lease.is_local is False
    assert server.pool()["in_use"] == 1
    assert str(find_servername().servername) == server.servername
    assert page_facts(page)["License valid until:"] == str(days_from_today(99))
    # There is one choice for each calendar day within the 240-hour borrow limit.
    assert len(page.field.choices) in (10, 11)
    assert_no_purchase_prompt(page)

    # Borrow the seat until one of the offered dates.
    borrow_end = page.field.choices[2]
    dialog.press(ButtonAction.BORROW, borrow_end)
    page = wait_for_page(dialog, PageKind.LEASE, "is borrowed until")
    assert (
        page_facts(page)["Borrowed until:"] == borrow_end == format_borrow_end(lease.borrowed_until)
    )

    # Extend the borrow period. The current end date is no longer offered.
    assert borrow_end not in page.field.choices
    extended_end = page.field.choices[1]
    dialog.press(ButtonAction.EXTEND, extended_end)
    wait_for_page(dialog, PageKind.LEASE, f"is borrowed until {extended_end}")
    assert format_borrow_end(lease.borrowed_until) == extended_end
    assert server.pool()["in_use"] == 1

    # Returning the borrowed seat turns it back into a floating seat.
    dialog.press(ButtonAction.RETURN)
    wait_for_page(dialog, PageKind.LEASE, "was returned")
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert server.pool()["in_use"] == 1

    # After the application checks in, the window offers no further actions.
    lease.checkin()
    assert server.pool()["in_use"] == 0
    assert wait_for_page(dialog, PageKind.LEASE, "released its license").offers == ()


def test_window_explains_why_seat_cannot_be_borrowed(open_dialog, server):
    server.options_file.write_text("BORROW_LOWWATER F 1\n")
    servername = server.start().servername
    # The license does not allow borrowing G.
    dialog = open_dialog(checkout("G", servers=servername))
    assert wait_for_page(dialog, PageKind.LEASE, "cannot be borrowed").field is None

    # F is borrowable, but BORROW_LOWWATER keeps its only seat on the server.
    lease = checkout("F", servers=servername)
    dialog = open_dialog(lease, SKETCH)
    page = wait_for_page(dialog, PageKind.LEASE, "Borrow until")
    dialog.press(ButtonAction.BORROW, page.field.text)
    wait_for_page(dialog, PageKind.LEASE, "No more licenses for Sketch")
    assert lease.valid is True
    assert lease.is_borrowed is False


def test_lease_moves_to_entered_server_only_once_it_grants_seat(open_dialog, server, tmp_path):
    write_site_servername(tmp_path, server.start().servername)
    lease = checkout("F", timeout=2)
    dialog = open_dialog(lease)
    with ServerProcess(tmp_path / "new") as new_server:
        # The new server is not running yet.
        enter_server(dialog, new_server.servername)
        page = wait_for_page(dialog, PageKind.SERVER, "cannot be reached")
        assert page.field.text == new_server.servername

        # It runs, but denies this user. The lease keeps its old seat, and no setting is saved.
        new_server.options_file.write_text("INCLUDE F USER somebody-else\n")
        dialog.press(ButtonAction.CONNECT, new_server.start().servername)
        wait_for_page(dialog, PageKind.SERVER, "not allowed")
        assert lease.valid is True
        assert server.pool()["in_use"] == 1
        assert not (tmp_path / "user").exists()

        # Without the restriction, it grants a seat.
        new_server.kill()
        new_server.options_file.write_text("# No rules.")
        dialog.press(ButtonAction.CONNECT, new_server.start().servername)
        wait_for_page(dialog, PageKind.LEASE, new_server.servername)
        wait_until(lambda: server.pool()["in_use"] == 0, "the old seat is returned")
        assert lease.valid is True
        assert new_server.pool()["in_use"] == 1
        lease.checkin()


def test_unreachable_server_is_not_saved_when_checkout_falls_back_to_trial(
    open_dialog, server, trial_arguments, tmp_path
):
    dialog = open_dialog(timeout=0, **trial_arguments)
    # This server is never started.
    enter_server(dialog, server.servername)
    with wait_for_lease(dialog) as lease:
        assert lease.is_trial
    # Saving would have created the user's settings directory.
    assert not (tmp_path / "user").exists()


def test_entered_server_with_full_pool_is_saved_and_trial_continues(
    open_dialog, server, trial_arguments, local_license
):
    """Once a site's server is known to have the feature, the user is no longer prompted to buy."""
    # Another user takes the only seat.
    start_signed_server(server, local_license, Feature("F", seats=1)).checkout()
    lease = checkout("F", **trial_arguments)
    dialog = open_dialog(lease, SKETCH)
    wait_for_page(dialog, PageKind.LEASE, "Action.BUY")

    enter_server(dialog, server.servername)
    assert_no_purchase_prompt(wait_for_page(dialog, PageKind.LEASE, "has no license available"))
    assert_no_purchase_prompt(wait_for_page(dialog, PageKind.LEASE, "from your license server"))
    assert lease.valid is True
    assert lease.is_trial is True
    assert str(find_servername().servername) == server.servername


def test_pasted_license_restores_lease_after_trial_expires_in_open_window(
    open_dialog, trial_arguments, issue_local_license, local_license
):
    lease = checkout("F", **trial_arguments)
    dialog = open_dialog(lease, SKETCH)
    local_license.move_clock(days=31)
    page = wait_for_page(dialog, PageKind.LEASE, "has ended")
    assert page.heading == "Sketch has no license"
    assert wait_for_page(dialog, PageKind.LEASE, "Action.BUY").default is ButtonAction.BUY

    dialog.press(ButtonAction.PASTE, issue_local_license())
    wait_for_page(dialog, PageKind.CONFIRMATION, "ready to use")
    assert lease.valid


@pytest.mark.parametrize(
    "reacquire, expected_text", [("auto", "as you use it"), ("never", "will not try")]
)
def test_window_explains_idle_timeout_and_retry_queues_for_seat(
    open_dialog, server, reacquire, expected_text
):
    """The status line depends on whether ``reacquire`` is automatic. Retry works in both modes."""
    # Seats are released after 2 s without activity, counted from the first touch().
    server.options_file.write_text("TIMEOUTALL 2\n")
    lease = checkout("F", servers=server.start().servername, reacquire=reacquire)
    lease.touch()
    dialog = open_dialog(lease, SKETCH)
    page = wait_for_page(dialog, PageKind.LEASE, "not used for a while")
    assert expected_text in page.status
    assert_no_purchase_prompt(page)

    wait_until(lambda: server.pool()["in_use"] == 0, "the seat is free")
    # Another user, on host pc7, takes the only seat.
    other_checkout_id = new_checkout_id()
    server.checkout(other_checkout_id)
    # Keep the lease from going idle again while it is queued.
    with lease.busy():
        dialog.press(ButtonAction.RETRY)
        wait_for_page(dialog, PageKind.QUEUED, "pc7")
        wait_for_page(dialog, PageKind.QUEUED, "number 1 of 1")
        server.checkin(other_checkout_id)
        wait_for_page(dialog, PageKind.LEASE, "from your server")
        assert lease.valid


def test_revoked_seat_is_reclaimed_only_when_user_retries(open_dialog, server):
    with Client(server.start().servername) as client:
        lease = client.checkout("F", ttl=1)
        dialog = open_dialog(lease)
        user = server.pool()["holders"][0]["holder"]["user"]
        assert server.run_command("remove", "F", user, "--force").returncode == 0
        page = wait_for_page(dialog, PageKind.LEASE, "has revoked")
        assert "will not try" in page.status
        assert "revoked your license for F. Close this window, save your work" in page.text

        dialog.press(ButtonAction.RETRY)
        wait_for_page(dialog, PageKind.LEASE, "from your server")
        assert lease.valid is True
        assert server.pool()["in_use"] == 1


def test_window_shows_server_of_shared_seat(open_dialog, server):
    dialog = open_dialog(seat("F", servers=server.start().servername))
    wait_for_page(dialog, PageKind.LEASE, server.servername)


def test_expired_trial_offers_only_server_without_license_file_argument(
    open_dialog, trial_arguments, local_license
):
    """Without ``license_file``, there is nowhere to install a license, so no key is requested."""
    del trial_arguments["license_file"]
    checkout("F", **trial_arguments).checkin()
    local_license.move_clock(days=31)
    dialog = open_dialog("F", Product("Sketch", activate=print), **trial_arguments)
    page = wait_for_page(dialog, PageKind.NO_LICENSE)
    assert set(page.buttons) == {ButtonAction.HELP, ButtonAction.USE_SERVER, ButtonAction.CANCEL}


NOON = datetime(2030, 1, 10, 12, 7).astimezone()


@pytest.mark.parametrize(
    "limit_hours, license_expires, borrowed_until, expected_labels",
    [
        (0, None, None, []),
        (3, None, None, ["Thursday, 2030-01-10 15:00"]),
        (24, None, None, ["Thursday, 2030-01-10", "Friday, 2030-01-11 12:00"]),
        (24, None, NOON.replace(hour=23, minute=59, second=59), ["Friday, 2030-01-11 12:00"]),
        (24, date(2030, 1, 8), None, []),
    ],
)
def test_borrow_end_choices_respect_borrow_limit_and_license_expiry(
    limit_hours, license_expires, borrowed_until, expected_labels
):
    choices = list_borrow_end_choices(NOON, limit_hours * 3600, license_expires, borrowed_until)
    assert [format_borrow_end(choice) for choice in choices] == expected_labels

"""`show_license`, and `acquire` with a product, without a window and against palserver."""
# ruff: noqa: F811 - fixtures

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
from tests.support.fixtures.dialogs import (  # noqa: F401
    environ,
    find_purchase_button,
    open_dialog,
    open_help,
    server,
    start_signed_server,
    wait_for_lease,
    wait_for_page,
    write_site_servername,
)
from tests.support.processes.children import wait_until
from tests.support.processes.servers import ServerProcess, new_checkout_id

pytestmark = [pytest.mark.real, pytest.mark.long]

SHOP = "https://shop.test/buy?pc={computer_id}&x={y}"
SKETCH = Product("Sketch", buy_url=SHOP, support="help@shop.test")


def day(days):
    return datetime.now(UTC).date() + timedelta(days)


@pytest.fixture
def sell(local_license):
    def sell(feature="F", hostid=None, **terms):
        features, hostid = [Feature(feature, **terms)], hostid or computer_id()
        return issue_license(local_license.key, vendor="test", features=features, hostid=hostid)

    return sell


@pytest.fixture
def trial(local_license):
    """Return the arguments of a program that ships a trial of 30 days."""
    local_license.write_trial("F", days=30, shipped=True)
    return local_license.arguments


def facts(page):
    return {row.label: row.value for row in (*page.facts, *page.contacts)}


def assert_no_sale(page):
    assert find_purchase_button(page) is None
    words = f"{page.heading} {page.text} {page.note}".lower()
    assert not any(each in words for each in ("buy", "supplier", "renew"))


@pytest.mark.parametrize(
    "wrong",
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
def test_a_wrong_product_is_refused(wrong):
    with pytest.raises(ConfigError, match=next(iter(wrong))):
        Product(**{"name": "Sketch", **wrong})


def test_a_wrong_argument_is_raised():
    with pytest.raises(ConfigError, match="must be a Lease"):
        DialogController.for_lease(None, None, None)
    with pytest.raises(ConfigError, match="must be a Product"):
        DialogController("F", None, {}, "Sketch")


def test_a_trial_shows_its_days_and_opens_the_shop(open_dialog, trial, local_license, monkeypatch):
    opened = []
    monkeypatch.setattr(webbrowser, "open", lambda link: opened.append(link) or len(opened) == 1)
    lease = checkout("F", **trial)
    local_license.move_clock(days=18.5)
    dialog = open_dialog(lease, SKETCH)
    page = wait_for_page(dialog, PageKind.LEASE, "Action.BUY")
    assert dialog.title == "Sketch"
    assert page.heading == "Trial of Sketch: 12 days left"
    assert page.default == ButtonAction.BUY
    assert page.offers == (ButtonAction.ENTER_LICENSE, ButtonAction.USE_SERVER)
    dialog.press(ButtonAction.BUY)
    wait_until(lambda: opened, "the shop")
    assert facts(wait_for_page(dialog, PageKind.PURCHASE))["Address:"] == opened[0]
    assert dialog.press(ButtonAction.COPY_ADDRESS) == opened[0]
    open_help(dialog)
    dialog.press(ButtonAction.CONTACT)
    wait_for_page(dialog, PageKind.HELP, "could not be opened: mailto:help@shop.test")
    assert dialog.press(ButtonAction.COPY_ADDRESS) == "mailto:help@shop.test"
    assert opened[0] == f"https://shop.test/buy?pc={computer_id()}&x={{y}}"
    dialog.press(page.cancel)
    dialog.__exit__()
    assert lease.valid


@pytest.mark.parametrize("support", ["file:///C:/a.exe", "http://help.test", "0800 123"])
def test_other_kinds_of_support_are_only_shown(open_dialog, trial, support):
    page = open_help(open_dialog(checkout("F", **trial), Product("S", support=support)), "ID")
    assert facts(page)["Support:"] == support
    assert ButtonAction.CONTACT not in page.buttons


def test_a_key_takes_effect_on_the_running_lease_and_a_failure_changes_nothing(
    open_dialog, trial, sell, local_license
):
    def activate(key, computer):
        assert threading.current_thread() is not threading.main_thread()
        if key == "used":
            raise ActivationRefused("This key is {used} up.")
        if key == "SECRET-1":
            raise OSError(f"no route to https://shop.test/?key={key}")
        licenses = {
            "none": None,
            "html": "<html>Log in to the Wi-Fi</html>",
            "other": sell(hostid="0200DEADBEEF"),
            "good": sell(hostid=computer, expires=day(365), vendor_string="Example Ltd"),
        }
        return licenses[key]

    lease = checkout("F", **trial)
    dialog = open_dialog(lease, Product("Sketch", activate=activate))
    dialog.press(ButtonAction.ENTER_LICENSE)
    assert (
        wait_for_page(dialog, PageKind.LICENSE_ENTRY, "License key").default
        is ButtonAction.ACTIVATE
    )
    for key, words in (
        (" ", "Enter the key"),
        ("used", "This key is {used} up."),
        ("none", "could not be reached"),
        ("html", "license"),
        ("other", "for another computer"),
        ("SECRET-1", "could not be reached"),
    ):
        dialog.press(ButtonAction.ACTIVATE, key)
        wait_until(lambda: dialog.advance().problem, key)
        assert words in dialog.advance().problem
        assert lease.valid is True
        assert lease.is_trial is True
        assert local_license.path.exists() is False
    details = dialog.press(ButtonAction.COPY_DETAILS)
    assert "no route" in details
    assert "SECRET" not in details
    dialog.press(ButtonAction.ACTIVATE, "\u200b good\n")
    page = wait_for_page(dialog, PageKind.CONFIRMATION, "Example Ltd")
    assert facts(page) == {"Licensed to:": "Example Ltd", "Valid until:": str(day(365))}
    assert page.buttons == (ButtonAction.CLOSE,)
    assert page.field is None
    assert lease.valid is True
    assert lease.is_trial is False


def test_the_second_click_of_a_double_click_keeps_the_news_of_the_activation(
    open_dialog, trial, sell
):
    dialog = open_dialog(checkout("F", **trial), Product("Sketch", activate=lambda *_: sell()))
    dialog.press(ButtonAction.ACTIVATE, "key")
    page = wait_for_page(dialog, PageKind.CONFIRMATION, "ready to use")
    dialog.press(ButtonAction.ACTIVATE, "")
    page = dialog.advance()
    assert page.state == PageKind.CONFIRMATION
    assert page.problem == ""


def test_a_shop_that_hangs_is_asked_once_and_given_up(open_dialog, trial, monkeypatch):
    calls, free = [], threading.Event()
    product = Product("Sketch", activate=lambda *given: calls.append(given) or free.wait(60))
    dialog = open_dialog(checkout("F", **trial), product)
    now = [background.monotonic()]
    monkeypatch.setattr(background, "monotonic", lambda: now[0])
    dialog.press(ButtonAction.ACTIVATE, "key")
    wait_until(lambda: calls, "the call")
    dialog.press(ButtonAction.ACTIVATE, "key")
    dialog.press(ButtonAction.USE_SERVER)
    assert wait_for_page(dialog, PageKind.LEASE, "Asking your supplier").is_busy
    now[0] += background.SHOP_TIMEOUT_S
    assert not wait_for_page(dialog, PageKind.LEASE, "could not be reached").is_busy
    free.set()
    assert len(calls) == 1


def test_after_the_trial_acquire_sells_and_takes_a_key(open_dialog, trial, sell, local_license):
    checkout("F", **trial).checkin()
    local_license.move_clock(days=31)
    product = Product("Sketch", buy_url=SHOP, activate=lambda *_: sell())
    dialog = open_dialog("F", product, **trial)
    page = wait_for_page(dialog, PageKind.NO_LICENSE, "Buy Sketch")
    assert page.heading == "Your trial has ended"
    assert page.default == ButtonAction.BUY
    dialog.press(ButtonAction.USE_SERVER)
    dialog.press(ButtonAction.CONNECT, "a b")
    dialog.press(wait_for_page(dialog, PageKind.SERVER).footer_links[0])
    wait_for_page(dialog, PageKind.NO_LICENSE)
    dialog.press(ButtonAction.ENTER_LICENSE)
    dialog.press(wait_for_page(dialog, PageKind.LICENSE_ENTRY).default, "key")
    assert wait_for_page(dialog, PageKind.CONFIRMATION, "Sketch is ready").buttons == (
        ButtonAction.CONTINUE,
    )
    with wait_for_lease(dialog) as lease:
        assert not lease.is_trial


def test_a_renewal_is_pasted_before_it_starts(open_dialog, sell, local_license):
    local_license.write("F", expires=day(3))
    dialog = open_dialog(checkout("F", **local_license.arguments), SKETCH)
    assert "expires in 4 days" in wait_for_page(dialog, PageKind.LEASE, "Action.RENEW").heading
    dialog.press(ButtonAction.PASTE, "ABCD-1234")
    wait_for_page(dialog, PageKind.LEASE, "clipboard does not contain")
    dialog.press(ButtonAction.PASTE, sell(starts=day(4), expires=day(369)))
    wait_for_page(dialog, PageKind.CONFIRMATION, f"It starts on {day(4)}")
    page = wait_for_page(
        open_dialog(checkout("F", **local_license.arguments), SKETCH), PageKind.LEASE, "Renewed"
    )
    assert facts(page)["Renewed until:"] == str(day(369))
    assert find_purchase_button(page) is None
    wait_for_lease(open_dialog("F", SKETCH, **local_license.arguments)).checkin()


@pytest.mark.parametrize("kind", ["same", "shorter", "later and shorter", "trial"])
def test_a_license_that_changes_nothing_is_not_called_installed(
    open_dialog, sell, local_license, kind
):
    trial = local_license.write_trial("F").read_text()
    texts = {
        "same": local_license.write("F", expires=day(300)).read_text(),
        "shorter": sell(expires=day(30)),
        "later and shorter": sell(starts=day(9), expires=day(300)),
        "trial": trial,
    }
    dialog = open_dialog(lease := checkout("F", **local_license.arguments), SKETCH)
    dialog.press(ButtonAction.PASTE, texts[kind])
    wait_until(lambda: not dialog.advance().is_busy, "the check")
    assert "already have this license or a better one" in dialog.advance().status
    assert lease.valid is True
    assert lease.is_trial is False
    assert lease.license_expires == day(300)


@pytest.mark.parametrize("kind", ["add-on", "upgrade"])
def test_a_module_or_an_upgrade_is_installed_though_the_lease_stays(
    open_dialog, local_license, kind
):
    more = Feature("G") if kind == "add-on" else Feature("F", version="2.0", expires=day(30))
    local_license.write("F")
    features = [Feature("F", expires=day(30)), more]
    text = issue_license(local_license.key, vendor="test", features=features, hostid=computer_id())
    dialog = open_dialog(checkout("F", **local_license.arguments), SKETCH)
    dialog.press(ButtonAction.PASTE, text)
    wait_until(lambda: not dialog.advance().is_busy, "the check")
    assert dialog.advance().state is PageKind.CONFIRMATION


def test_a_license_that_begins_after_a_gap_is_installed_and_names_its_start(
    open_dialog, trial, sell
):
    dialog = open_dialog(lease := checkout("F", **trial), SKETCH)
    dialog.press(ButtonAction.PASTE, sell(starts=(first := day(60))))
    wait_for_page(dialog, PageKind.CONFIRMATION, f"is installed. It starts on {first}.")
    assert lease.is_trial


@pytest.mark.parametrize("kept, why", [(0, "it is empty"), (-20, "line")])
def test_a_damaged_trial_file_is_told_as_a_part_of_the_program(open_dialog, trial, kept, why):
    path = Path(trial["trial_file"])
    path.write_text(path.read_text()[:kept])
    dialog = open_dialog("F", SKETCH, **trial)
    page = wait_for_page(dialog, PageKind.NO_LICENSE)
    assert page.text.startswith("The trial license included with")
    assert f"the trial file {path} cannot be used: {why}" in dialog.press(ButtonAction.COPY_DETAILS)


def test_an_empty_name_of_the_trial_file_is_raised(trial):
    for start in (checkout, lambda feature, **given: DialogController(feature, None, given)):
        with pytest.raises(ConfigError, match="trial_file must be a path, got ''"):
            start("F", **trial | {"trial_file": ""})


def test_a_chosen_file_keeps_the_license_of_the_other_computer(
    open_dialog, sell, local_license, tmp_path
):
    other = (
        local_license.write("F", other_machine=True).read_text().partition("SIGN=")[2].split()[0]
    )
    (tmp_path / "mine.lic").write_text(sell())
    dialog = open_dialog(**local_license.arguments)
    wait_for_page(dialog, PageKind.NO_LICENSE, "for another computer")
    dialog.press(ButtonAction.CHOOSE_FILE, str(tmp_path / "mine.lic"))
    wait_for_lease(dialog).checkin()
    assert other in local_license.path.read_text()


def test_a_license_for_an_older_version_is_refused(open_dialog, sell, local_license):
    dialog = open_dialog(version="2.0", **local_license.arguments)
    dialog.press(ButtonAction.PASTE, sell(version="1.0"))
    assert "older versions" in wait_for_page(dialog, PageKind.NO_LICENSE, "older versions").problem
    assert not local_license.path.exists()


def test_after_the_trial_the_user_reads_why_the_bought_license_fails(
    open_dialog, trial, local_license
):
    checkout("F", **trial).checkin()
    local_license.move_clock(days=31)
    local_license.write("F", other_machine=True)
    page = wait_for_page(
        open_dialog("F", SKETCH, **trial), PageKind.NO_LICENSE, "for another computer"
    )
    assert "trial" not in page.heading + page.text


def test_a_file_that_an_editor_saved_as_rich_text_is_named(
    open_dialog, sell, local_license, tmp_path
):
    (path := tmp_path / "saved.lic").write_text(
        "{\\rtf1\\ansi " + sell().replace("\n", "\\par\n") + "}"
    )
    dialog = open_dialog(**local_license.arguments)
    dialog.press(ButtonAction.CHOOSE_FILE, str(path))
    assert "RTF" in wait_for_page(dialog, PageKind.NO_LICENSE, "RTF").problem


def test_a_weak_id_is_warned_of(open_dialog, local_license, monkeypatch):
    monkeypatch.setattr("palclient.licenses.computer.explain_weak_id", lambda: "")
    assert (
        wait_for_page(
            open_dialog(**local_license.arguments), PageKind.NO_LICENSE, computer_id()
        ).note
        == ""
    )
    monkeypatch.setattr("palclient.licenses.computer.explain_weak_id", lambda: "It is virtual.")
    page = wait_for_page(open_dialog(**local_license.arguments), PageKind.NO_LICENSE, computer_id())
    assert "may change" in page.note


def test_the_reminder_comes_in_the_last_days_once_a_day(open_dialog, trial, local_license):
    def is_reminded(product):
        dialog = open_dialog("F", product, **trial)
        wait_until(lambda: "days left" in str(dialog.advance()) or dialog.is_done, "either")
        if was_shown := not dialog.is_done:
            dialog.press(dialog.advance().cancel)
        with wait_for_lease(dialog) as lease:
            assert lease.valid
        return was_shown

    assert not is_reminded(SKETCH)
    local_license.move_clock(days=22.9)
    assert not is_reminded(SKETCH)
    local_license.move_clock(days=0.2)
    assert not is_reminded(None)
    assert not is_reminded(Product("Sketch", remind_days=0))
    assert is_reminded(SKETCH)
    local_license.move_clock(days=0.9)
    assert not is_reminded(SKETCH)
    local_license.move_clock(days=0.2)
    assert is_reminded(SKETCH)


def test_a_reminder_that_cannot_be_noted_is_left_out(open_dialog, local_license, monkeypatch):
    def fail(*_):
        raise ConfigError("The disk is full.")

    monkeypatch.setattr(LicenseUsageRecord, "record_use", fail)
    local_license.write("F", expires=day(3))
    wait_for_lease(open_dialog("F", SKETCH, **local_license.arguments)).checkin()


def test_no_reminder_follows_the_entry_of_a_short_license(open_dialog, sell, local_license):
    dialog = open_dialog("F", SKETCH, **local_license.arguments)
    wait_for_page(dialog, PageKind.NO_LICENSE)
    dialog.press(ButtonAction.PASTE, sell(expires=day(3)))
    wait_for_lease(dialog).checkin()


def test_a_seat_whose_license_ends_soon_brings_no_reminder(open_dialog, server, local_license):
    start_signed_server(server, local_license, Feature("F", seats=1, expires=day(3)))
    dialog = open_dialog("F", SKETCH, servers=server.servername, **local_license.arguments)
    wait_for_lease(dialog).checkin()


@pytest.mark.parametrize("is_shipped", [True, False])
def test_a_user_whose_site_has_the_feature_is_never_told_to_buy(
    open_dialog, server, local_license, tmp_path, is_shipped
):
    local_license.write_trial("F", days=3, shipped=is_shipped)
    write_site_servername(tmp_path, server.servername)
    arguments = local_license.arguments | {"timeout": 0}
    reminder = open_dialog("F", SKETCH, **arguments)
    assert_no_sale(wait_for_page(reminder, PageKind.LEASE, "CHANGE_SERVER"))
    reminder.take_lease().checkin()
    local_license.move_clock(days=4)
    assert_no_sale(
        wait_for_page(down := open_dialog("F", SKETCH, **arguments), PageKind.NO_RESPONSE)
    )
    down.__exit__()
    start_signed_server(server, local_license, Feature("F", seats=1)).checkout()
    page = wait_for_page(
        open_dialog("F", SKETCH, **local_license.arguments), PageKind.QUEUED, "pc7"
    )
    assert_no_sale(page)
    assert "a license for Sketch" in page.text


@pytest.mark.parametrize("served", ["2.0", "1.0"])
def test_during_a_trial_the_site_is_asked_for_the_version(
    open_dialog, server, local_license, tmp_path, served
):
    start_signed_server(server, local_license, Feature("F", seats=1, version=served))
    write_site_servername(tmp_path, server.servername)
    local_license.write_trial("F", version="2.0")
    lease = checkout("F", version="2.0", **local_license.arguments)
    words = "from your license server" if served == "2.0" else "buy Sketch"
    page = wait_for_page(open_dialog(lease, SKETCH), PageKind.LEASE, words)
    assert (find_purchase_button(page) is None) == (served == "2.0")


def test_a_license_that_ends_while_the_site_is_down_sends_nobody_to_buy(
    open_dialog, server, local_license, tmp_path
):
    write_site_servername(tmp_path, server.servername)
    local_license.write("F", expires=day(3))
    dialog = open_dialog(checkout("F", **local_license.arguments), SKETCH)
    local_license.move_clock(days=31)
    assert_no_sale(wait_for_page(dialog, PageKind.LEASE, "Sketch has no license"))


def test_a_site_without_the_feature_does_not_hinder_a_sale(
    open_dialog, server, trial, local_license, tmp_path
):
    write_site_servername(
        tmp_path, start_signed_server(server, local_license, Feature("G", seats=1)).servername
    )
    wait_for_page(
        open_dialog(lease := checkout("F", **trial), SKETCH), PageKind.LEASE, "Action.BUY"
    )
    lease.checkin()
    local_license.move_clock(days=31)
    assert (
        wait_for_page(open_dialog("F", SKETCH, **trial), PageKind.REFUSED).default
        is ButtonAction.BUY
    )


def name_server(dialog, name):
    dialog.press(ButtonAction.CHANGE_SERVER)
    dialog.press(ButtonAction.CONNECT, name)


def test_from_the_trial_to_a_seat_and_a_loan_and_back(open_dialog, server, trial, local_license):
    start_signed_server(
        server, local_license, Feature("F", seats=1, borrow_hours=240, expires=day(99))
    )
    dialog = open_dialog(lease := checkout("F", **trial), SKETCH)
    name_server(dialog, server.servername)
    page = wait_for_page(dialog, PageKind.LEASE, server.servername)
    assert lease.is_local is False
    assert server.pool()["in_use"] == 1
    assert str(find_servername().servername) == server.servername
    assert facts(page)["License valid until:"] == str(day(99))
    assert len(page.field.choices) in (10, 11)
    assert_no_sale(page)

    dialog.press(ButtonAction.BORROW, chosen := page.field.choices[2])
    page = wait_for_page(dialog, PageKind.LEASE, "is borrowed until")
    assert facts(page)["Borrowed until:"] == chosen == format_borrow_end(lease.borrowed_until)
    assert chosen not in page.field.choices
    dialog.press(ButtonAction.EXTEND, later := page.field.choices[1])
    wait_for_page(dialog, PageKind.LEASE, f"is borrowed until {later}")
    assert format_borrow_end(lease.borrowed_until) == later
    assert server.pool()["in_use"] == 1

    dialog.press(ButtonAction.RETURN)
    wait_for_page(dialog, PageKind.LEASE, "was returned")
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert server.pool()["in_use"] == 1
    lease.checkin()
    assert server.pool()["in_use"] == 0
    assert wait_for_page(dialog, PageKind.LEASE, "released its license").offers == ()


def test_a_seat_that_may_not_be_borrowed_and_a_loan_that_is_denied(open_dialog, server):
    server.options_file.write_text("BORROW_LOWWATER F 1\n")
    name = server.start().servername
    assert (
        wait_for_page(
            open_dialog(checkout("G", servers=name)), PageKind.LEASE, "cannot be borrowed"
        ).field
        is None
    )
    dialog = open_dialog(lease := checkout("F", servers=name), SKETCH)
    dialog.press(
        ButtonAction.BORROW, wait_for_page(dialog, PageKind.LEASE, "Borrow until").field.text
    )
    wait_for_page(dialog, PageKind.LEASE, "No more licenses for Sketch")
    assert lease.valid is True
    assert lease.is_borrowed is False


def test_only_a_server_that_serves_replaces_the_present_one(open_dialog, server, tmp_path):
    write_site_servername(tmp_path, server.start().servername)
    dialog = open_dialog(lease := checkout("F", timeout=2))
    with ServerProcess(tmp_path / "new") as new:
        name_server(dialog, new.servername)
        assert wait_for_page(dialog, PageKind.SERVER, "cannot be reached").server == new.servername
        new.options_file.write_text("INCLUDE F USER somebody-else\n")
        dialog.press(ButtonAction.CONNECT, new.start().servername)
        wait_for_page(dialog, PageKind.SERVER, "not allowed")
        assert lease.valid is True
        assert server.pool()["in_use"] == 1
        assert not (tmp_path / "user").exists()
        new.kill()
        new.options_file.unlink()
        dialog.press(ButtonAction.CONNECT, new.start().servername)
        wait_for_page(dialog, PageKind.LEASE, new.servername)
        wait_until(lambda: server.pool()["in_use"] == 0, "the old seat is returned")
        assert lease.valid is True
        assert new.pool()["in_use"] == 1
        lease.checkin()


def test_a_silent_server_is_not_saved_because_the_trial_serves(
    open_dialog, server, trial, tmp_path
):
    name_server(dialog := open_dialog(timeout=0, **trial), server.servername)
    with wait_for_lease(dialog) as lease:
        assert lease.is_trial
    assert not (tmp_path / "user").exists()


def test_a_full_pool_is_saved_and_the_trial_goes_on(open_dialog, server, trial, local_license):
    start_signed_server(server, local_license, Feature("F", seats=1)).checkout()
    dialog = open_dialog(lease := checkout("F", **trial), SKETCH)
    wait_for_page(dialog, PageKind.LEASE, "Action.BUY")
    name_server(dialog, server.servername)
    assert_no_sale(wait_for_page(dialog, PageKind.LEASE, "all its licenses are in use"))
    assert_no_sale(wait_for_page(dialog, PageKind.LEASE, "from your license server"))
    assert lease.valid is True
    assert lease.is_trial is True
    assert str(find_servername().servername) == server.servername


def test_a_trial_that_ends_in_the_open_window_is_replaced_by_a_license(
    open_dialog, trial, sell, local_license
):
    dialog = open_dialog(lease := checkout("F", **trial), SKETCH)
    local_license.move_clock(days=31)
    page = wait_for_page(dialog, PageKind.LEASE, "has ended")
    assert page.heading == "Sketch has no license"
    assert wait_for_page(dialog, PageKind.LEASE, "Action.BUY").default is ButtonAction.BUY
    dialog.press(ButtonAction.PASTE, sell())
    wait_for_page(dialog, PageKind.CONFIRMATION, "ready to use")
    assert lease.valid


@pytest.mark.parametrize("reacquire, words", [("auto", "as you use it"), ("never", "will not try")])
def test_a_lost_seat_says_why_and_the_user_can_queue(open_dialog, server, reacquire, words):
    server.options_file.write_text("TIMEOUTALL 2\n")
    lease = checkout("F", servers=server.start().servername, reacquire=reacquire)
    lease.touch()
    dialog = open_dialog(lease, SKETCH)
    page = wait_for_page(dialog, PageKind.LEASE, "not used for a while")
    assert words in page.status
    assert_no_sale(page)
    wait_until(lambda: server.pool()["in_use"] == 0, "the seat is free")
    server.checkout(taken := new_checkout_id())
    with lease.busy():
        dialog.press(ButtonAction.RETRY)
        wait_for_page(dialog, PageKind.QUEUED, "pc7")
        wait_for_page(dialog, PageKind.QUEUED, "number 1 of 1")
        server.checkin(taken)
        wait_for_page(dialog, PageKind.LEASE, "from your server")
        assert lease.valid


def test_a_seat_that_the_administrator_removed_is_taken_again_only_on_request(open_dialog, server):
    with Client(server.start().servername) as client:
        dialog = open_dialog(lease := client.checkout("F", ttl=1))
        user = server.pool()["holders"][0]["holder"]["user"]
        assert server.run_command("remove", "F", user, "--force").returncode == 0
        page = wait_for_page(dialog, PageKind.LEASE, "has revoked")
        assert "will not try" in page.status
        assert "revoked your license for F. Close this window, save your work" in page.text
        dialog.press(ButtonAction.RETRY)
        wait_for_page(dialog, PageKind.LEASE, "from your server")
        assert lease.valid is True
        assert server.pool()["in_use"] == 1


def test_a_shared_seat_has_a_window_too(open_dialog, server):
    wait_for_page(
        open_dialog(seat("F", servers=server.start().servername)), PageKind.LEASE, server.servername
    )


def test_after_a_trial_without_a_license_file_only_a_server_is_offered(
    open_dialog, trial, local_license
):
    del trial["license_file"]
    checkout("F", **trial).checkin()
    local_license.move_clock(days=31)
    page = wait_for_page(
        open_dialog("F", Product("Sketch", activate=print), **trial), PageKind.NO_LICENSE
    )
    assert set(page.buttons) == {ButtonAction.HELP, ButtonAction.USE_SERVER, ButtonAction.CANCEL}


NOON = datetime(2030, 1, 10, 12, 7).astimezone()


@pytest.mark.parametrize(
    "hours, last_day, until, shown",
    [
        (0, None, None, []),
        (3, None, None, ["Thursday, 2030-01-10 15:00"]),
        (24, None, None, ["Thursday, 2030-01-10", "Friday, 2030-01-11 12:00"]),
        (24, None, NOON.replace(hour=23, minute=59, second=59), ["Friday, 2030-01-11 12:00"]),
        (24, date(2030, 1, 8), None, []),
    ],
)
def test_the_days_of_a_loan_end_at_its_limit(hours, last_day, until, shown):
    assert (
        list(map(format_borrow_end, list_borrow_end_choices(NOON, hours * 3600, last_day, until)))
        == shown
    )

"""Each page of the license dialog names its cause and has one thing to do. Against palserver."""
# ruff: noqa: F811 - fixtures

import json
import os
import sys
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
from palclient.dialog.views.colors import DARK, LIGHT, choose_palette, compute_luminance
from palclient.dialog.views.icons import PNG_SIGNATURE, load_logo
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
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess, wait_until
from tests.support.processes.servers import new_checkout_id

pytestmark = pytest.mark.real

SHOP = {"buy_url": "https://shop.example/buy?pc={computer_id}", "support": "help@shop.example"}
SKETCH = Product("Sketch", **SHOP, activate=lambda *_: "")


@pytest.fixture(autouse=True)
def _browser(monkeypatch):
    monkeypatch.setattr(webbrowser, "open", lambda _: True)


@pytest.fixture
def trial(local_license):
    local_license.write_trial("F", days=30, version="2.0", shipped=True)
    return local_license.arguments


@pytest.fixture
def ended(trial, local_license):
    checkout("F", **trial).checkin()
    local_license.move_clock(days=31)
    return trial


def issue(local_license, *features):
    return issue_license(local_license.key, vendor="test", features=features, hostid=computer_id())


def words(page):
    return f"{page.heading}\n{page.text}\n{page.note}\n{page.status}"


def test_after_the_trial_one_button_sells_and_all_else_is_one_step_away(open_dialog, ended):
    dialog = open_dialog("F", SKETCH, **ended)
    page = wait_for_page(dialog, PageKind.NO_LICENSE)
    assert page.default == ButtonAction.BUY
    assert page.field is None
    assert page.contacts == ()
    assert (*page.offers, *page.footer_links) == (
        ButtonAction.ENTER_LICENSE,
        ButtonAction.USE_SERVER,
        ButtonAction.HELP,
    )
    helps = {
        ButtonAction.COPY_ID,
        ButtonAction.CONTACT,
        ButtonAction.COPY_DETAILS,
        ButtonAction.BACK,
    }
    assert set(open_help(dialog, computer_id()).buttons) == helps
    dialog.press(ButtonAction.BACK)
    dialog.press(ButtonAction.ENTER_LICENSE)
    page = wait_for_page(dialog, PageKind.LICENSE_ENTRY)
    assert {page.default, *page.offers} >= {
        ButtonAction.ACTIVATE,
        ButtonAction.CHOOSE_FILE,
        ButtonAction.PASTE,
    }
    dialog.press(ButtonAction.BACK)
    dialog.press(wait_for_page(dialog, PageKind.NO_LICENSE).default)
    assert (
        wait_for_page(dialog, PageKind.PURCHASE, f"buy?pc={computer_id()}").default
        is ButtonAction.ACTIVATE
    )


def test_a_first_start_without_a_trial_asks_for_the_key(open_dialog, local_license):
    dialog = open_dialog("F", SKETCH, **local_license.arguments)
    page = wait_for_page(dialog, PageKind.NO_LICENSE, "License key:")
    assert page.default == ButtonAction.ACTIVATE
    assert page.offers == (ButtonAction.BUY, ButtonAction.OTHER_WAYS)
    dialog.press(ButtonAction.OTHER_WAYS)
    ways = (ButtonAction.CHOOSE_FILE, ButtonAction.PASTE, ButtonAction.USE_SERVER)
    assert wait_for_page(dialog, PageKind.LICENSE_ENTRY).offers == ways


def test_help_keeps_what_the_user_has_typed(open_dialog):
    wait_for_page(dialog := open_dialog(), PageKind.SERVER)
    dialog.press(ButtonAction.HELP, "27000@li")
    dialog.press(wait_for_page(dialog, PageKind.HELP).escape)
    assert wait_for_page(dialog, PageKind.SERVER).server == "27000@li"


def test_help_keeps_the_place_in_the_queue(open_dialog, server):
    server.start().checkout(taken := new_checkout_id())
    wait_for_page(
        dialog := open_dialog(servers=server.servername), PageKind.QUEUED, "number 1 of 1"
    )
    open_help(dialog)
    server.checkin(taken)
    wait_for_lease(dialog).checkin()


def test_a_trial_says_that_the_server_does_not_answer(
    open_dialog, server, trial, local_license, tmp_path
):
    write_site_servername(tmp_path, server.servername)
    dialog = open_dialog(lease := checkout("F", timeout=2, **trial), SKETCH)
    page = wait_for_page(dialog, PageKind.LEASE, "server is not responding")
    assert page.default == ButtonAction.RETRY
    assert page.field is None
    assert find_purchase_button(page) is None
    start_signed_server(server, local_license, Feature("F", seats=1))
    dialog.press(ButtonAction.RETRY)
    wait_for_page(dialog, PageKind.LEASE, "has a license from your server")
    assert not lease.is_trial


def test_a_trial_says_that_the_site_lacks_this_version(
    open_dialog, server, trial, local_license, tmp_path
):
    write_site_servername(
        tmp_path, start_signed_server(server, local_license, Feature("F", seats=1)).servername
    )
    page = wait_for_page(
        open_dialog(checkout("F", version="2.0", **trial), SKETCH), PageKind.LEASE, "Action.BUY"
    )
    assert "covers only older versions" in page.note


def test_the_owner_of_an_older_version_reads_that_an_upgrade_is_missing(
    open_dialog, trial, local_license
):
    local_license.write("F", version="1.0")
    dialog = open_dialog(checkout("F", version="2.0", **trial), SKETCH)
    page = wait_for_page(dialog, PageKind.LEASE, "need an upgrade")
    assert page.heading == "Trial of Sketch: 30 days left"
    assert page.note == ""
    assert page.default is ButtonAction.UPGRADE


def test_a_trial_says_why_the_bought_license_is_not_in_use(open_dialog, trial, local_license):
    local_license.write("F", other_machine=True)
    page = wait_for_page(
        open_dialog(checkout("F", **trial), SKETCH), PageKind.LEASE, "for another computer"
    )
    assert page.default is ButtonAction.ENTER_LICENSE


def test_a_seat_says_why_the_bought_license_is_not_in_use(open_dialog, server, local_license):
    local_license.write("F", other_machine=True)
    name = start_signed_server(server, local_license, Feature("F", seats=1)).servername
    lease = checkout("F", servers=name, **local_license.arguments)
    assert (
        "from your server"
        in wait_for_page(open_dialog(lease, SKETCH), PageKind.LEASE, "another computer").heading
    )


@pytest.mark.parametrize("is_shipped", [True, False])
def test_a_pool_and_a_trial_of_an_older_version_are_told_once(
    open_dialog, server, local_license, is_shipped
):
    local_license.write_trial("F", version="1.0", shipped=is_shipped)
    name = start_signed_server(
        server, local_license, Feature("F", seats=1, version="1.0")
    ).servername
    dialog = open_dialog("F", SKETCH, version="2.0", servers=name, **local_license.arguments)
    assert words(wait_for_page(dialog, PageKind.REFUSED)).count("older versions") == 1


@pytest.mark.parametrize("product", [SKETCH, Product("Sketch")])
def test_a_single_buyer_is_sent_to_the_publisher_for_an_upgrade(
    open_dialog, local_license, product
):
    local_license.write("F", version="1.0")
    page = wait_for_page(
        open_dialog("F", product, version="2.0", **local_license.arguments), PageKind.NO_LICENSE
    )
    assert "the publisher of Sketch" in page.text
    assert "administrator" not in words(page)
    assert page.default is (ButtonAction.UPGRADE if product.buy_url else ButtonAction.CHOOSE_FILE)


def test_a_slow_start_without_a_server_has_no_word_of_one(open_dialog, trial, monkeypatch):
    may_go_on, check_out = threading.Event(), SeatCheckoutService.check_out
    monkeypatch.setattr(
        SeatCheckoutService,
        "check_out",
        lambda *all_: may_go_on.wait(WAIT_TIMEOUT_S) and check_out(*all_),
    )
    open_help(dialog := open_dialog("F", SKETCH, **trial), computer_id())
    dialog.press(ButtonAction.BACK)
    page = wait_for_page(dialog, PageKind.CONNECTING)
    assert "server" not in words(page).lower()
    assert page.contacts == ()
    assert page.buttons == (ButtonAction.HELP, ButtonAction.CANCEL)
    may_go_on.set()
    wait_for_lease(dialog).checkin()


@pytest.mark.parametrize("has_trial", [False, True])
def test_the_server_of_the_site_is_offered_for_a_saved_one_that_has_stopped(
    open_dialog, server, local_license, tmp_path, has_trial
):
    save_servername("1@127.0.0.1")
    write_site_servername(
        tmp_path, start_signed_server(server, local_license, Feature("F", seats=1)).servername
    )
    if has_trial:
        local_license.write_trial("F", shipped=True)
        dialog = open_dialog(checkout("F", timeout=2, **local_license.arguments), SKETCH)
    else:
        dialog = open_dialog("F", SKETCH, timeout=2)
    page = wait_for_page(
        dialog, PageKind.LEASE if has_trial else PageKind.NO_RESPONSE, "USE_SITE_SERVER"
    )
    assert words(page).count(server.servername) == 1
    assert ButtonAction.RETRY in page.offers
    dialog.press(page.default)
    if has_trial:
        wait_for_page(dialog, PageKind.LEASE, "from your server")
    else:
        wait_for_lease(dialog).checkin()
    assert find_servername().path == str(tmp_path / "site/palclient.ini")


@pytest.mark.parametrize(
    "encoding, own, follows",
    [
        ("utf-16", "SERVERNAME=2@127.0.0.1\r\nColor=grün", True),
        ("utf-8-sig", "TLS=no", True),
        ("ascii", "LICENSE_ACCESS_KEY=only-in-this-file", False),
        ("ascii", "PROXY=system", False),
    ],
)
def test_a_user_follows_the_site_again_unless_a_setting_would_be_lost(
    server, tmp_path, encoding, own, follows
):
    path, line = save_servername("1@127.0.0.1"), "SERVERNAME = 1@127.0.0.1"
    path.write_bytes((text := f"[License]\r\n{line}\r\n{own}\r\n").encode(encoding))
    server.write_license(F="permanent 1")
    write_site_servername(tmp_path, server.start().servername)
    SeatCheckoutService(LicenseKeyService(CheckoutArguments("F", {}), None)).check_out(
        parse_server_input(server.servername), 0.0
    ).checkin()
    after = text.replace("1@127.0.0.1", server.servername)
    if follows:
        after = text.replace("SERVERNAME", ";SERVERNAME")
    assert path.read_bytes() == after.encode(encoding)
    assert (find_servername().path != str(path)) is follows
    assert save_servername("3@mine") == Path(find_servername().path)


@pytest.mark.parametrize("is_running", [False, True])
def test_the_damaged_line_of_an_installed_license_is_named(open_dialog, local_license, is_running):
    text = issue(local_license, Feature("F"), Feature("G"), Feature("H"))
    if is_running:
        local_license.write("F")
        dialog = open_dialog(checkout("F", **local_license.arguments), SKETCH)
    else:
        wait_for_page(
            dialog := open_dialog("F", SKETCH, **local_license.arguments), PageKind.NO_LICENSE
        )
    dialog.press(ButtonAction.PASTE, text.rstrip()[:-1])
    page = wait_for_page(dialog, PageKind.CONFIRMATION)
    assert "damaged at line" in page.note
    assert page.icon == "warning"
    assert page.offers == (ButtonAction.ENTER_LICENSE,)


class Subscription:
    """A shop that gives licenses until ``days`` from today, or raises ``error``."""

    def __init__(self, local_license):
        self.days, self.error, self.released = 30, None, []
        self._local_license = local_license
        self.product = Product(
            "Sketch", **SHOP, activate=self._activate, deactivate=self._deactivate, renews=True
        )

    def _activate(self, _key, _computer):
        if self.error:
            raise self.error
        last_day = datetime.now(UTC).date() + timedelta(self.days)
        return issue(self._local_license, Feature("F", expires=last_day, vendor_string="Ada Ltd"))

    def _deactivate(self, key, _computer):
        if self.error:
            raise self.error
        self.released.append(key)


@pytest.fixture
def shop(open_dialog, local_license):
    """Return the shop of a user who has just activated."""
    shop = Subscription(local_license)
    wait_for_page(
        dialog := open_dialog("F", shop.product, **local_license.arguments), PageKind.NO_LICENSE
    )
    dialog.press(ButtonAction.ACTIVATE, "KEY-12345")
    wait_for_page(dialog, PageKind.CONFIRMATION, "renews automatically")
    wait_for_lease(dialog).checkin()
    return shop


@pytest.mark.parametrize("days, state", [(26, PageKind.LEASE), (32, PageKind.NO_LICENSE)])
def test_a_subscriber_without_a_network_hears_of_mail_and_is_not_sent_to_buy(
    open_dialog, shop, local_license, days, state
):
    shop.error = OSError("no route")
    local_license.move_clock(days=days)
    if state is PageKind.LEASE:
        dialog = open_dialog(checkout("F", **local_license.arguments), shop.product)
        dialog.press(ButtonAction.RETRY)
    else:
        dialog = open_dialog("F", shop.product, **local_license.arguments)
    page = wait_for_page(dialog, state, "email its ID")
    assert page.default == ButtonAction.RETRY
    assert find_purchase_button(page) is None
    shop.error, shop.days = None, 60
    dialog.press(ButtonAction.RETRY)
    if state is PageKind.LEASE:
        assert (
            find_purchase_button(wait_for_page(dialog, PageKind.LEASE, "renews automatically"))
            is None
        )
    else:
        wait_for_lease(dialog).checkin()


@pytest.mark.parametrize("days, state", [(26, PageKind.LEASE), (32, PageKind.NO_LICENSE)])
def test_a_refused_renewal_is_told_in_the_words_of_the_shop(
    open_dialog, shop, local_license, days, state
):
    shop.error = ActivationRefused("Your subscription was cancelled on 3 May.")
    local_license.move_clock(days=days)
    if state is PageKind.LEASE:
        dialog = open_dialog(checkout("F", **local_license.arguments), shop.product)
        dialog.press(ButtonAction.RETRY)
    else:
        dialog = open_dialog("F", shop.product, **local_license.arguments)
    page = wait_for_page(dialog, state, "cancelled")
    assert page.text == shop.error.message
    assert page.default == ButtonAction.RENEW
    assert ButtonAction.RETRY in page.offers
    dialog.press(ButtonAction.RENEW)
    assert wait_for_page(dialog, PageKind.PURCHASE).default is ButtonAction.RETRY


def test_a_subscriber_whose_license_runs_out_in_the_program_is_not_sent_to_the_shop(
    open_dialog, shop, local_license
):
    dialog = open_dialog(checkout("F", **local_license.arguments), shop.product)
    wait_for_page(dialog, PageKind.LEASE, "renews automatically")
    local_license.move_clock(days=32)
    wait_for_page(dialog, PageKind.LEASE, "has no license")
    assert wait_for_page(dialog, PageKind.LEASE, "Action.RENEW").default is ButtonAction.RETRY


def test_deactivation_asks_first_and_a_refusal_keeps_the_license(open_dialog, shop, local_license):
    dialog = open_dialog(lease := checkout("F", **local_license.arguments), shop.product)
    wait_for_page(dialog, PageKind.LEASE, "Action.DEACTIVATE")
    dialog.press(ButtonAction.DEACTIVATE)
    question = wait_for_page(dialog, PageKind.DEACTIVATION)
    assert shop.released == []
    assert question.escape == ButtonAction.BACK
    shop.error = ActivationRefused("You have moved this key too often.")
    dialog.press(question.default)
    wait_for_page(dialog, PageKind.DEACTIVATION, "too often")
    assert lease.valid
    shop.error = None
    dialog.press(question.default)
    page = wait_for_page(dialog, PageKind.LEASE, "use your key on another")
    assert page.default == ButtonAction.CLOSE
    assert shop.released == ["KEY-12345"]
    assert lease.valid is False
    assert ButtonAction.DEACTIVATE not in page.buttons


FROZEN = """
import sys
from palclient.dialog.services.desktop import open_link
sys.frozen, sys._MEIPASS = True, "/opt/sketch/_internal"
print("opened", open_link("https://shop.example/buy?a=1&b=%s"), flush=True)
"""
BROWSER = """#!{python}
import json, os, sys
json.dump([sys.argv[1:], dict(os.environ)], open(sys.argv[0] + ".json", "w"))
sys.exit({status})
"""


@pytest.mark.skipif(sys.platform != "linux", reason="the libraries of Linux")
@pytest.mark.parametrize("own, status", [(None, 0), ("/home/ada/lib", 3)])
def test_the_browser_of_a_frozen_program_gets_the_environment_of_the_user(tmp_path, own, status):
    (browser := tmp_path / "browser").write_text(
        BROWSER.format(python=sys.executable, status=status)
    )
    browser.chmod(0o700)
    environment = {
        "BROWSER": str(browser),
        "PATH": str(tmp_path),  # no other browser is to be found
        "LD_LIBRARY_PATH": os.pathsep.join(filter(None, ("/opt/sketch/_internal", own))),
        "QT_PLUGIN_PATH": "/opt/sketch/_internal/PySide6/Qt/plugins",
        "XDG_DATA_DIRS": "/opt/sketch/_internal/share:/opt/sketch/_internal2",
    } | ({"LD_LIBRARY_PATH_ORIG": own} if own else {})
    with PythonProcess(FROZEN, environment=environment) as child:
        assert child.wait_for_line("opened") == f"opened {status == 0}"
    arguments, got = json.loads(browser.with_suffix(".json").read_text())
    assert arguments == ["https://shop.example/buy?a=1&b=%s"]
    assert got.get("LD_LIBRARY_PATH") == own
    assert got.get("QT_PLUGIN_PATH") is None
    assert got["XDG_DATA_DIRS"] == "/opt/sketch/_internal2"


@pytest.mark.parametrize(
    "content, why", [(None, "No such file"), (b"GIF89a", "not a PNG"), (PNG_SIGNATURE, "damaged")]
)
def test_a_logo_that_cannot_be_read_is_left_out_with_a_warning(tmp_path, caplog, content, why):
    path = tmp_path / "logo.png"
    if content:
        path.write_bytes(content)
    assert not load_logo(str(path), lambda _: False)
    wait_until(lambda: why in caplog.text and str(path) in caplog.text, "the warning")


@pytest.mark.parametrize("background, colors", [("#d9d9d9", LIGHT), ("#33393b", DARK)])
def test_all_texts_have_the_contrast_of_accessible_web_content(background, colors):
    assert choose_palette(background) is colors
    inks = (colors.text, colors.muted, colors.accent, colors.error)
    pairs = [(ink, paper) for ink in inks for paper in (colors.surface, colors.panel)]
    for pair in (*pairs, (colors.text, colors.warning), (colors.on_accent, colors.accent)):
        darker, lighter = sorted(map(compute_luminance, pair))
        assert (lighter + 0.05) / (darker + 0.05) >= 4.5, pair

"""Storing, renewing and deactivating license keys, against a stub of the publisher's shop."""
# ruff: noqa: D102 - test helpers

import gc
import json
import logging
import os
import stat
import sys
import threading
import weakref
from contextlib import ExitStack
from datetime import timedelta
from urllib.parse import quote

import pytest

from palclient import (
    ActivationRefused,
    PalError,
    Product,
    Reacquired,
    checkout,
    computer_id,
    install_license,
)
from palclient.client.sources.local.key_model import ActivationOutcome
from palclient.client.sources.local.license import read_today
from palclient.dialog.services.arguments import CheckoutArguments
from palclient.dialog.services.key_service import LicenseKeyService
from palclient.dialog.services.machine_info import read_machine_info
from palclient.dialog.services.reminder_schedule import is_reminder_due
from palclient.dialog.services.seat_service import SeatCheckoutService
from palclient.dialog.services.support_details import format_support_details
from palclient.issuing import Feature, issue_license
from palclient.keys import keyring, renewer
from palclient.keys.shop import ShopUnreachable
from palclient.licenses.file.reader import read_license_file
from palclient.platforms.clock import monotonic
from palclient.runtime.polling import repeat
from tests.support.fixtures.dialogs import start_signed_server, write_site_servername
from tests.support.licenses import make_signed_license
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess, wait_until

pytestmark = [pytest.mark.real, pytest.mark.usefixtures("dialog_environ")]

LICENSE_KEY = "K7QX2 9ZPLM-44RTW"


def days_from_today(days):
    return read_today() + timedelta(days)


class KeyRenewalHarness:
    """Runs applications against a stub shop, which by default issues 30-day licenses for F.

    ``advance_days`` calls the periodic renewal checks, in place of their timer threads.
    """

    def __init__(self, local_license, monkeypatch, stack):
        """Stub the shop, capture the renewal timers, and track all background calls."""
        self.local_license = local_license
        self._stack = stack
        self.shop_requests = []
        self.deactivations = []
        self.shop_handler = lambda: self.issue(expires=days_from_today(30))
        self.on_deactivation = lambda: None
        self.shop_may_respond = threading.Event()
        self.shop_may_respond.set()
        self.renewal_timers = []
        self._background_calls = []
        monkeypatch.setattr(renewer, "repeat", lambda tick, *_: self.renewal_timers.append(tick))
        # Do not mistake a stalled test machine for a wake from sleep.
        monkeypatch.setattr(renewer, "DELAY_AFTER_WAKE_S", 3600.0)
        monkeypatch.setattr(renewer, "STARTUP_RENEWAL_WAIT_S", 0.0)
        start_call = renewer.BackgroundCall

        def start_and_track(call):
            background_call = start_call(call)
            self._background_calls.append(background_call)
            return background_call

        for module in (renewer, keyring):
            monkeypatch.setattr(module, "BackgroundCall", start_and_track)

    def issue(self, name="F", hostid=None, **terms):
        """Return a signed node-locked license, by default for this computer."""
        features = [Feature(name, **terms)]
        hostid = hostid or computer_id()
        return issue_license(
            self.local_license.key, vendor="test", features=features, hostid=hostid
        )

    def fail_shop_requests(self, error):
        def raise_error():
            raise error

        self.shop_handler = raise_error

    def _activate(self, key, computer):
        """Act as the shop: record the request, wait until unblocked, and return the response."""
        self.shop_requests.append((key, threading.current_thread()))
        assert computer == computer_id()
        assert self.shop_may_respond.wait(WAIT_TIMEOUT_S)
        return self.shop_handler()

    def _deactivate(self, key, computer):
        self.deactivations.append((key, computer))
        self.on_deactivation()

    def make_product(self, name="Sketch", **overrides):
        defaults = {"activate": self._activate, "deactivate": self._deactivate, "renews": True}
        return Product(name, **(defaults | overrides))

    def make_checkout_service(self, feature="F", product=None, **options):
        return SeatCheckoutService(
            LicenseKeyService(
                CheckoutArguments(feature, self.local_license.arguments | options),
                product or self.make_product(),
            )
        )

    def activate_key(self, key=LICENSE_KEY, feature="F", product=None):
        """Activate a key as the user would, then clear the log of shop requests."""
        self.make_checkout_service(feature, product).keys.activate(
            product or self.make_product(), key
        )
        self.shop_requests.clear()

    def start_app(self, feature="F", product=None, **options):
        """Check out as an application does at startup; return the service and the lease."""
        service = self.make_checkout_service(feature, product, **options)
        lease = self._stack.enter_context(service.check_out(override=None, wait_s=0.0))
        service.keys.select_renewer(lease)
        return service, lease

    def run_app(self, *args, **options):
        """Start an application, let it finish any key renewal, and return its checked-in lease."""
        _, lease = self.start_app(*args, **options)
        self.wait_for_renewals()
        lease.checkin()
        return lease

    def wait_for_renewals(self):
        """Unblock the shop, wait for all background calls, and check that none has failed."""
        self.shop_may_respond.set()
        wait_until(lambda: all(call.is_done for call in self._background_calls), "the renewals")
        while self._background_calls:
            assert self._background_calls.pop()._error is None

    def advance_days(self, days):
        """Move the clock and run each renewal timer once, dropping those that have stopped."""
        self.local_license.move_clock(days=days)
        self.renewal_timers = [tick for tick in self.renewal_timers if tick()]
        self.wait_for_renewals()

    def installed_lines(self):
        """Return the feature name and expiry date of each line in the license file."""
        return [
            (feature.name, feature.expiry)
            for feature in read_license_file(self.local_license.path).features
        ]


@pytest.fixture
def harness(local_license, monkeypatch):
    with ExitStack() as stack:
        harness = KeyRenewalHarness(local_license, monkeypatch, stack)
        yield harness
        harness.wait_for_renewals()


@pytest.fixture
def list_key_files(tmp_path):
    return lambda: list(tmp_path.rglob("palclient/keys/*.json"))


# Key storage


def test_key_is_stored_privately_if_needed_and_renewed_only_if_enabled(harness, list_key_files):
    # A product that neither renews nor deactivates has no use for the key.
    harness.activate_key(product=harness.make_product(renews=False, deactivate=None))
    assert list_key_files() == []

    # A product that supports deactivation needs the key.
    non_renewing_product = harness.make_product(renews=False)
    harness.activate_key(product=non_renewing_product)
    [path] = list_key_files()
    assert sys.platform == "win32" or stat.S_IMODE(path.stat().st_mode) == 0o600

    # With renews=False, the shop is not contacted before or after the license expires.
    harness.advance_days(2)
    harness.run_app("F", non_renewing_product)
    checkout("F", **harness.local_license.arguments).checkin()
    harness.advance_days(40)
    with pytest.raises(PalError, match="has ended"):
        harness.start_app("F", non_renewing_product)
    assert harness.shop_requests == []


def test_key_file_in_format_1_is_still_used_for_renewal(harness, list_key_files):
    harness.activate_key()
    list_key_files()[0].write_text(
        '{"palclient_keys": 1, "keys": [{"key": "OLD-KEY", "product": "Sketch", "features": ["F"],'
        ' "signatures": [], "replaced": [], "version": "1.0", "asked_at": 1790000000.5,'
        ' "is_answered": true,'
        ' "answered_at": 1790000001.0, "outcome": "refused", "words": "No.", "detail": "No."}]}'
    )
    harness.run_app()
    assert [key for key, _ in harness.shop_requests] == ["OLD-KEY"]


@pytest.mark.parametrize("content", ["", "[", '{"palclient_keys": 1, "keys": [{"key": 5}]}'])
def test_corrupt_key_file_is_ignored_until_next_activation(harness, list_key_files, content):
    harness.activate_key()
    list_key_files()[0].write_text(content)
    harness.advance_days(2)
    # The 30-day license is not renewed.
    assert harness.run_app().license_expires == days_from_today(28)
    assert harness.shop_requests == []

    harness.activate_key()
    harness.advance_days(2)
    assert harness.run_app().license_expires == days_from_today(30)


def test_key_file_in_newer_format_is_not_overwritten(harness, list_key_files):
    harness.activate_key()
    # "palclient_keys" holds the format version, which is currently 1.
    newer_content = json.dumps({"palclient_keys": 2})
    list_key_files()[0].write_text(newer_content)
    harness.advance_days(2)
    harness.activate_key()
    assert harness.run_app().license_expires == days_from_today(30)
    assert list_key_files()[0].read_text() == newer_content


def test_stored_key_is_not_renewed_on_another_computer(harness, monkeypatch):
    harness.activate_key()
    # Let the 30-day license expire, and imitate copying the files to another computer.
    harness.advance_days(40)
    monkeypatch.setattr("palclient.licenses.computer.computer_id", lambda: "0200DEADBEEF")
    with pytest.raises(PalError):
        harness.start_app()
    assert harness.shop_requests == []


def test_failed_activation_does_not_replace_stored_key(harness):
    harness.activate_key()
    working_handler = harness.shop_handler
    # The shop returns text that is no license, then a license for another computer.
    for failing_handler in (lambda: "<html>", lambda: harness.issue("G", hostid="0200DEADBEEF")):
        harness.shop_handler = failing_handler
        with pytest.raises(PalError):
            harness.activate_key("WRONG-KEY")

    # The next day's renewal must still send the original key.
    harness.shop_handler = working_handler
    harness.advance_days(1)
    harness.run_app()
    assert [key for key, _ in harness.shop_requests] == ["WRONG-KEY", "WRONG-KEY", LICENSE_KEY]


def test_application_renews_all_keys_of_its_product_and_no_others(harness):
    def issue_for_requested_key():
        key, _ = harness.shop_requests[-1]
        return harness.issue("F" if key == LICENSE_KEY else "G", expires=days_from_today(30))

    harness.shop_handler = issue_for_requested_key
    harness.activate_key()
    harness.activate_key("MODULE-KEY", "G")
    harness.advance_days(1)

    # Another product, which has no license, must not send these keys to the shop.
    with pytest.raises(PalError):
        harness.start_app("H", harness.make_product("Other"))
    assert harness.shop_requests == []

    # Starting the product itself renews both its main key and its add-on key.
    harness.run_app("F")
    assert [key for key, _ in harness.shop_requests] == [LICENSE_KEY, "MODULE-KEY"]
    assert sorted(harness.installed_lines()) == [
        ("F", days_from_today(30)),
        ("G", days_from_today(30)),
    ]


def test_renamed_product_still_renews_key_for_its_feature(harness):
    harness.activate_key()
    harness.advance_days(1)
    # The key was activated as "Sketch". Without a renewal, 29 days would be left.
    lease = harness.run_app("F", harness.make_product("Sketch Pro"))
    assert lease.license_expires == days_from_today(30)


def test_add_on_purchased_for_stored_key_is_fetched_at_first_checkout(harness):
    harness.activate_key()
    harness.shop_handler = lambda: (
        harness.issue(expires=days_from_today(30)) + harness.issue("G", expires=days_from_today(30))
    )
    assert harness.run_app("G").license_expires == days_from_today(30)


@pytest.mark.parametrize("error_class", [OSError, ActivationRefused])
def test_key_is_redacted_from_license_file_log_and_support_details(harness, caplog, error_class):
    caplog.set_level(logging.DEBUG, "palclient")
    harness.shop_handler = lambda: (
        f"# Thank you.\n# Key: {LICENSE_KEY}\n{harness.issue(expires=days_from_today(30))}"
    )
    harness.activate_key()
    harness.advance_days(1)
    harness.run_app()
    assert harness.local_license.path.read_text().count("Thank you") == 1

    # The shop's error quotes the key verbatim, URL-encoded and reformatted.
    harness.fail_shop_requests(
        error_class(f"no luck with {LICENSE_KEY}, ?key={quote(LICENSE_KEY)} or k7qx2-9zplm-44rtw")
    )
    harness.advance_days(1)
    harness.run_app()

    service, lease = harness.start_app()
    machine_info = read_machine_info(service.request, service.keys, lease)
    details = format_support_details(
        service.keys, [PalError(LICENSE_KEY.lower())], None, machine_info, lease
    )

    assert "no luck" in details
    assert "no luck" in caplog.text
    for text in (
        details,
        caplog.text,
        harness.local_license.path.read_text(),
        repr(service.keys.stored_key),
    ):
        # This part of the key is common to all three spellings.
        assert "9ZPLM" not in text.upper()


# Renewal


def test_key_is_renewed_in_background_once_per_day_after_activation(harness):
    harness.activate_key()
    harness.advance_days(0.9)
    harness.run_app()
    assert harness.shop_requests == []

    harness.advance_days(0.2)
    for _ in range(2):
        harness.run_app()
    [(key, thread)] = harness.shop_requests
    assert key == LICENSE_KEY
    assert thread.daemon is True


def test_running_lease_is_renewed_daily_without_accumulating_license_lines(harness):
    """Each renewal replaces the key's previous line, and leaves manually installed lines alone."""
    install_license(harness.issue(expires=days_from_today(3)), **harness.local_license.arguments)
    install_license(harness.issue("G"), **harness.local_license.arguments)
    manually_installed_lines = harness.installed_lines()
    events = []
    harness.activate_key()
    _, lease = harness.start_app(on_event=events.append)
    harness.wait_for_renewals()

    # Four timer ticks in two days cause two renewals, each for 30 days and with one event.
    for _ in range(4):
        harness.advance_days(0.5)
    assert len(harness.shop_requests) == 2
    assert lease.license_expires == days_from_today(30)
    assert harness.installed_lines() == [*manually_installed_lines, ("F", days_from_today(30))]
    wait_until(lambda: sum(isinstance(event, Reacquired) for event in events) == 2, "two events")

    # Renewals stop at check-in.
    lease.checkin()
    harness.advance_days(1)
    assert len(harness.shop_requests) == 2
    assert harness.renewal_timers == []


def test_renewals_do_not_accumulate_usage_records(harness, tmp_path):
    harness.activate_key()
    for _ in range(5):
        harness.advance_days(1)
        harness.run_app()
    # One record is for the current license, and one for the license that it replaced.
    assert len(list(tmp_path.rglob("palclient/local/*.json"))) == 2


def test_renewal_updates_grant_only_if_license_terms_change(harness):
    last_day = days_from_today(300)
    harness.shop_handler = lambda: harness.issue(expires=last_day)
    harness.activate_key()
    _, lease = harness.start_app()
    grant = lease.grant
    harness.wait_for_renewals()

    # The first daily renewal returns the same terms, and the second a higher version.
    harness.advance_days(1)
    assert len(harness.shop_requests) == 1
    assert lease.grant == grant
    assert len(harness.installed_lines()) == 1

    harness.shop_handler = lambda: harness.issue(expires=last_day, version="2.0")
    harness.advance_days(1)
    assert lease.version == "2.0"


@pytest.mark.parametrize(
    "renewal_terms",
    [
        lambda: {"expires": days_from_today(10), "version": "2.0"},
        lambda: {"expires": days_from_today(60), "version": "0.9"},
        lambda: {"expires": days_from_today(60), "starts": days_from_today(5)},
    ],
    ids=["shorter", "lower", "later"],
)
def test_old_license_line_is_kept_if_renewal_does_not_cover_it(harness, renewal_terms):
    """The renewal expires earlier, starts later or has a lower version than the 30-day license."""
    harness.activate_key()
    harness.shop_handler = lambda: harness.issue(**renewal_terms())
    harness.advance_days(1)
    harness.run_app()
    assert harness.installed_lines() == [
        ("F", days_from_today(29)),
        ("F", renewal_terms()["expires"]),
    ]


def test_renewal_for_another_computer_does_not_replace_license_line(harness):
    harness.activate_key()
    # The response has a usable line for G, but its line for F has a foreign host ID.
    harness.shop_handler = lambda: (
        harness.issue("G") + harness.issue(hostid="0200DEADBEEF", expires=days_from_today(60))
    )
    harness.advance_days(1)
    # The original 30-day license still applies.
    assert harness.run_app().license_expires == days_from_today(29)
    assert ("F", days_from_today(29)) in harness.installed_lines()


def test_renewals_do_not_accumulate_package_lines(harness):
    """Each renewal repeats the PACKAGE line (a feature bundle), which must replace the old one."""

    def issue_with_package():
        line = f"FEATURE F test 1.0 {days_from_today(30):%d-%b-%Y} uncounted HOSTID={computer_id()}"
        # The empty header means no SERVER or VENDOR lines.
        return make_signed_license(
            harness.local_license.key._pair, "", 'PACKAGE P test 1.0 COMPONENTS="A B"', line
        )

    harness.shop_handler = issue_with_package
    harness.activate_key()
    for _ in range(2):
        harness.advance_days(1)
        assert harness.run_app().license_expires == days_from_today(30)
    assert harness.local_license.path.read_text().count("PACKAGE") == 1


def test_permanent_license_is_renewed_only_for_newer_application_version(harness):
    # The shop issues a license without an expiry date.
    harness.shop_handler = harness.issue
    harness.activate_key()
    harness.advance_days(2)

    # The license covers version 1.0, so neither a start nor a manual retry contacts the shop.
    harness.run_app(version="1.0")
    service, lease = harness.start_app(version="1.0")
    service.enable_key_renewal()
    service.refresh(lease, override=None, wait_s=0.0)
    assert harness.shop_requests == []

    # Version 2.0 needs a new license, which replaces the old one.
    harness.shop_handler = lambda: harness.issue(version="2.0")
    harness.run_app(version="2.0")
    assert len(harness.shop_requests) == 1
    assert harness.installed_lines() == [("F", None)]


@pytest.mark.parametrize("case", ["ended", "deleted", "silent site", "seat", "module"])
def test_startup_waits_for_renewal_only_to_keep_subscriber_off_trial(
    harness, server, tmp_path, case
):
    """A subscriber whose license is expired or deleted gets a renewal, not the trial.

    Startup does not wait for the shop if a server grants a seat ("seat"), or if the trial is for an
    add-on that the key never covered ("module").
    """
    feature = "G" if case == "module" else "F"
    harness.activate_key()
    harness.local_license.write_trial(feature, shipped=True)
    if case == "deleted":
        harness.local_license.path.unlink()
    else:
        harness.advance_days(40)  # The 30-day license expires.
    if case == "silent site":  # A server is configured, but unreachable.
        write_site_servername(tmp_path, "1@127.0.0.1")
    elif case == "seat":
        start_signed_server(server, harness.local_license, Feature("F", seats=1))
        write_site_servername(tmp_path, server.servername)
    if case in ("seat", "module"):
        # Block the shop, so that waiting for it would fail the test.
        harness.shop_may_respond.clear()

    service, lease = harness.start_app(
        feature, timeout=0.3 if case == "silent site" else WAIT_TIMEOUT_S
    )
    assert lease.is_trial == (case == "module")
    assert lease.is_local == (case != "seat")
    assert service.keys.stored_key.outcome is ActivationOutcome.ACCEPTED
    lease.checkin()


def test_each_new_version_on_trial_triggers_one_extra_renewal(harness):
    """An upgraded application that falls back to its trial checks the shop for a newer license.

    It does so once per version, even if the activation has used up the regular daily request.
    """
    harness.activate_key()
    harness.local_license.write_trial("F", shipped=True, version="3.0")

    # The shop still issues only version 1.0. The second start sends no further request.
    for _ in range(2):
        harness.run_app(version="2.0")
    assert len(harness.shop_requests) == 1

    # Version 3.0 gets its own request on the same day, and this time the shop covers it.
    harness.shop_handler = lambda: harness.issue(expires=days_from_today(30), version="3.0")
    _, lease = harness.start_app(version="3.0")
    harness.wait_for_renewals()
    assert not lease.is_trial


@pytest.mark.parametrize(
    "response, outcome",
    [
        (ActivationRefused("Refunded."), ActivationOutcome.REFUSED),
        (OSError("no route"), ActivationOutcome.UNREACHABLE),
        (None, ActivationOutcome.UNREACHABLE),
        ("<html>Log in to the Wi-Fi</html>", ActivationOutcome.UNREACHABLE),
        ("0200DEADBEEF", ActivationOutcome.UNUSABLE),
    ],
)
def test_failed_renewal_keeps_license_stores_outcome_and_retries_next_day(
    harness, response, outcome
):
    harness.activate_key()
    original_content = harness.local_license.path.read_bytes()
    working_handler = harness.shop_handler
    # The shop raises, issues a license for another computer, or returns something else.
    if isinstance(response, Exception):
        harness.fail_shop_requests(response)
    elif response == "0200DEADBEEF":  # another computer's ID
        harness.shop_handler = lambda: harness.issue(hostid=response)
    else:
        harness.shop_handler = lambda: response

    harness.advance_days(1)
    # The first start attempts the renewal. The second, on the same day, must not retry.
    harness.run_app()
    service, lease = harness.start_app()
    harness.wait_for_renewals()
    assert lease.valid is True
    assert harness.local_license.path.read_bytes() == original_content
    assert len(harness.shop_requests) == 1
    assert service.keys.stored_key.outcome == outcome

    harness.shop_handler = working_handler
    harness.advance_days(1)
    assert lease.license_expires == days_from_today(30)
    assert service.keys.stored_key.outcome == ActivationOutcome.ACCEPTED


def test_expired_license_contacts_shop_only_on_first_attempt_or_user_retry(harness):
    harness.activate_key()
    working_handler = harness.shop_handler
    # The shop is unreachable, and the 30-day license expires.
    harness.fail_shop_requests(OSError())
    harness.advance_days(40)

    service = harness.make_checkout_service()
    for _ in range(2):
        with pytest.raises(PalError, match="has ended"):
            service.check_out(override=None, wait_s=0.0)
    assert len(harness.shop_requests) == 1

    harness.shop_handler = working_handler
    # The dialog calls this when the user presses "Try again".
    service.enable_key_renewal()
    with service.check_out(override=None, wait_s=0.0) as lease:
        harness.wait_for_renewals()
        assert len(harness.shop_requests) == 2
        assert lease.license_expires == days_from_today(30)


def test_renewal_response_after_timeout_is_still_installed(harness, monkeypatch):
    monkeypatch.setattr(keyring, "RENEWAL_TIMEOUT_S", 0.0)
    harness.activate_key()
    # Let the 30-day license expire, and delay the shop's response.
    harness.advance_days(40)
    harness.shop_may_respond.clear()

    service = harness.make_checkout_service()
    with pytest.raises(PalError, match="has ended"):
        service.check_out(override=None, wait_s=0.0)
    assert service.keys.stored_key.outcome is ActivationOutcome.UNREACHABLE

    # The shop now responds, after the checkout has given up.
    harness.wait_for_renewals()
    assert harness.run_app().license_expires == days_from_today(30)


@pytest.mark.parametrize("reacquire, is_restored", [("auto", True), ("never", False)])
def test_renewal_restores_expired_lease_only_if_reacquire_is_enabled(
    harness, reacquire, is_restored
):
    harness.activate_key()
    _, lease = harness.start_app(reacquire=reacquire)
    harness.wait_for_renewals()
    # The 30-day license expires, and the renewal timer then fetches a new one.
    harness.advance_days(40)
    assert lease.valid == is_restored
    assert harness.installed_lines()[-1] == ("F", days_from_today(30))


def test_renewal_is_delayed_after_wake_from_sleep(harness, monkeypatch):
    """A laptop needs time to reconnect to its network."""
    harness.activate_key()
    harness.start_app()
    harness.wait_for_renewals()

    # A one-day jump of the monotonic clock looks like a sleep.
    real_monotonic = renewer.monotonic
    offset_s = [86_400]
    monkeypatch.setattr(renewer, "monotonic", lambda: real_monotonic() + offset_s[0])
    harness.advance_days(1)
    # Advance by 60% of the delay twice. Only the second step may trigger the renewal.
    for _ in range(2):
        assert harness.shop_requests == []
        offset_s[0] += renewer.DELAY_AFTER_WAKE_S * 0.6
        harness.advance_days(0)  # Fire the renewal timer without changing the date.
    assert len(harness.shop_requests) == 1


def test_license_and_renewal_recover_after_future_clock_is_corrected(harness):
    """One start with the clock 400 days ahead must not lock the user out once it is corrected."""
    harness.activate_key()
    # The shop has the correct date, so it always returns this license.
    renewed_license = harness.issue(expires=days_from_today(31))
    harness.shop_handler = lambda: renewed_license

    harness.advance_days(400)
    with pytest.raises(PalError, match="has ended"):
        harness.start_app()

    harness.advance_days(-400)
    assert harness.run_app().license_expires == days_from_today(31)

    # A further small correction causes no third request.
    harness.advance_days(-0.5)
    harness.run_app()
    assert len(harness.shop_requests) == 2


def test_last_request_time_in_future_does_not_suppress_renewal(harness):
    # Activate with the clock ten days ahead, then correct it.
    harness.advance_days(10)
    harness.activate_key()
    harness.advance_days(-10)
    harness.run_app()
    assert len(harness.shop_requests) == 1


def test_concurrent_starts_share_one_renewal_request_and_its_result(harness, monkeypatch):
    harness.activate_key()
    [(_, old_expiry)] = harness.installed_lines()
    harness.advance_days(1)
    barrier = threading.Barrier(3)
    read_expiry_date = keyring.Keyring.read_expiry_date

    def read_expiry_at_barrier(self):
        barrier.wait(WAIT_TIMEOUT_S)  # all three have decided that a renewal is due
        return read_expiry_date(self)

    monkeypatch.setattr(keyring.Keyring, "read_expiry_date", read_expiry_at_barrier)

    leases = [harness.start_app()[1] for _ in range(3)]
    harness.wait_for_renewals()
    # Run the renewal timers again, long before the next daily request is due.
    harness.advance_days(0.01)
    assert len(harness.shop_requests) == 1
    _, new_expiry = harness.installed_lines()[0]
    assert new_expiry != old_expiry
    assert {lease.license_expires for lease in leases} == {new_expiry}


@pytest.mark.long(each_python=True)
def test_lease_keeps_floating_seat_when_expired_local_license_is_renewed(harness, server, tmp_path):
    harness.activate_key()
    harness.advance_days(40)
    start_signed_server(server, harness.local_license, Feature("F", seats=1))
    write_site_servername(tmp_path, server.servername)

    # Delay the shop's renewal of the expired license, so that startup takes a floating seat.
    harness.shop_may_respond.clear()
    _, lease = harness.start_app()
    grant_id = lease.grant.id

    # The shop now responds with a new 30-day license.
    harness.wait_for_renewals()
    assert harness.installed_lines()[-1] == ("F", days_from_today(30))
    assert lease.is_local is False
    assert lease.grant.id == grant_id


def test_renewal_timer_does_not_prevent_garbage_collection_of_lease(harness):
    harness.activate_key()
    lease = harness.make_checkout_service().check_out(override=None, wait_s=0.0)
    lease_ref = weakref.ref(lease)
    harness.wait_for_renewals()

    # A lease that is collected without a check-in emits a warning.
    with pytest.warns(ResourceWarning):  # noqa: PT031
        del lease
        gc.collect()
    # When the next renewal is due, the timer must stop instead of contacting the shop.
    harness.advance_days(1)
    assert lease_ref() is None
    assert harness.shop_requests == []
    assert harness.renewal_timers == []


def test_timer_thread_renews_running_lease_when_date_changes(harness, monkeypatch):
    # Restore the real timer thread, which the harness replaces.
    monkeypatch.setattr(renewer, "repeat", repeat)
    monkeypatch.setattr(renewer, "TICK_INTERVAL_S", 0.01)
    harness.activate_key()
    _, lease = harness.start_app()
    harness.local_license.move_clock(days=2)
    wait_until(lambda: lease.license_expires == days_from_today(30), "the renewal")


APP_WITH_HANGING_SHOP = """
import json, sys, threading
from palclient import Product
from palclient.client import wall_clock
from palclient.dialog.services.key_service import LicenseKeyService
from palclient.dialog.services.arguments import CheckoutArguments
from palclient.dialog.services.seat_service import SeatCheckoutService

real_clock = wall_clock.read_clock
is_called = threading.Event()
wall_clock.read_clock = lambda: real_clock() + 2 * 86_400  # a renewal is due
hang = lambda *_: (is_called.set(), threading.Event().wait())
product = Product("Sketch", renews=True, activate=hang)
keys = LicenseKeyService(CheckoutArguments("F", json.loads(sys.argv[1])), product)
with SeatCheckoutService(keys).check_out(override=None, wait_s=0.0):
    is_called.wait()
print("ended")
"""


@pytest.mark.long(each_python=True)
def test_hanging_renewal_does_not_block_exit_and_is_stored_as_unreachable(harness):
    harness.activate_key()
    arguments = json.dumps(harness.local_license.arguments, default=str)

    # The child starts a renewal that never returns, prints "ended", and must then exit.
    with PythonProcess(APP_WITH_HANGING_SHOP, arguments, environment=dict(os.environ)) as child:
        child.wait_for_line("ended")
        assert child.process.wait(WAIT_TIMEOUT_S) == 0

    # Start again near the end of the 30-day license, when another renewal is due. Block the shop,
    # so that the stored outcome is still that of the child's request.
    harness.advance_days(26)
    harness.shop_may_respond.clear()
    service, _ = harness.start_app()
    wait_until(lambda: harness.shop_requests, "the call")
    assert service.keys.stored_key.outcome is ActivationOutcome.UNREACHABLE


# Expiry reminders


def test_pending_renewal_neither_delays_startup_nor_triggers_reminder(harness):
    harness.activate_key()
    # The 30-day license is now in its reminder period.
    harness.advance_days(26)
    harness.shop_may_respond.clear()
    service, lease = harness.start_app()
    wait_until(lambda: harness.shop_requests, "the call")
    assert not is_reminder_due(service.keys, lease, harness.make_product())


def test_reminder_becomes_due_when_renewal_does_not_extend_license(harness):
    """An expiry reminder is postponed only while a pending renewal may make it unnecessary."""
    unchanged_license = harness.issue(expires=days_from_today(30))
    harness.shop_handler = lambda: unchanged_license
    harness.activate_key()
    # The 30-day license is now in its reminder period.
    harness.advance_days(26)
    harness.shop_may_respond.clear()
    service, lease = harness.start_app()
    wait_until(lambda: harness.shop_requests, "the call")
    assert not is_reminder_due(service.keys, lease, harness.make_product())

    harness.wait_for_renewals()
    assert is_reminder_due(service.keys, lease, harness.make_product())


# Deactivation


def test_deactivation_removes_key_and_only_its_license_lines(harness, list_key_files):
    install_license(harness.issue(expires=days_from_today(5)), **harness.local_license.arguments)
    original_text = harness.local_license.path.read_text()
    # Both spellings are the same key, so the lines of both activations belong to it.
    harness.shop_handler = lambda: harness.issue(expires=days_from_today(30)) + harness.issue("G")
    harness.activate_key(LICENSE_KEY.lower())
    harness.shop_handler = lambda: harness.issue(expires=days_from_today(20))
    harness.activate_key()
    service, lease = harness.start_app()
    harness.wait_for_renewals()

    service.keys.deactivate(lease)
    assert harness.deactivations == [(LICENSE_KEY, computer_id())]
    assert harness.local_license.path.read_text() == original_text
    assert list_key_files() == []
    assert service.keys.stored_key is None
    assert lease.license_expires == days_from_today(5)


@pytest.mark.parametrize("source", ["none", "trial", "server", "link"])
def test_deactivation_deletes_license_and_lease_falls_back_to_next_source(
    harness, server, tmp_path, source
):
    """After deactivation, the lease uses the trial or a server, or becomes invalid without one.

    In the "link" case, there is no other source, and the license file is a symlink. Both the link
    and its target must be deleted.
    """
    if source == "trial":
        harness.local_license.write_trial("F", days=10, shipped=True)
    if source == "server":
        start_signed_server(server, harness.local_license, Feature("F", seats=1))
        write_site_servername(tmp_path, server.servername)
    if source == "link":
        if sys.platform == "win32":
            pytest.skip("a link needs a privilege")
        (tmp_path / "linked.lic").touch()
        harness.local_license.path.symlink_to(tmp_path / "linked.lic")

    # The shop's comment line must not keep the otherwise empty file from being deleted.
    harness.shop_handler = lambda: f"# Thank you.\n{harness.issue(expires=days_from_today(30))}"
    harness.activate_key()
    service, lease = harness.start_app()
    harness.wait_for_renewals()

    service.keys.deactivate(lease)
    # The lease can outlast its license by one tick of the clock, which is 16 ms on Windows.
    deactivated_at = monotonic()
    wait_until(lambda: monotonic() > deactivated_at, "the clock advances")
    if not lease.valid:
        actual_source = "none"
    elif lease.is_trial:
        actual_source = "trial"
    else:
        actual_source = "server"
    # The "link" case expects the same result as "none".
    assert actual_source == source.replace("link", "none")
    assert lease.is_local == (source != "server")

    # The license file is gone, as is any symlink target.
    assert not os.path.lexists(harness.local_license.path)
    assert not (tmp_path / "linked.lic").exists()

    # Renewals stop until the key is activated again.
    harness.advance_days(2)
    assert harness.shop_requests == []

    harness.activate_key()
    service.refresh(lease, override=None, wait_s=0.0)
    assert lease.license_expires == days_from_today(30)


@pytest.mark.parametrize(
    "error, expected_error_class",
    [(ActivationRefused("No."), ActivationRefused), (OSError(), ShopUnreachable)],
)
def test_failed_deactivation_keeps_key_and_license(harness, error, expected_error_class):
    def refuse():
        raise error

    harness.activate_key()
    harness.on_deactivation = refuse
    service, lease = harness.start_app()
    harness.wait_for_renewals()

    with pytest.raises(expected_error_class):
        service.keys.deactivate(lease)
    # The key still renews the license to a full 30 days.
    harness.advance_days(1)
    assert lease.license_expires == days_from_today(30)


def test_renewal_response_after_deactivation_is_discarded(harness, list_key_files, monkeypatch):
    """A late renewal must not reinstall the license or key that the user has just deactivated."""
    # Do not let the deactivation wait for the pending renewal.
    monkeypatch.setattr(keyring, "LOCK_TIMEOUT_S", 0.0)
    harness.activate_key()
    harness.advance_days(1)
    # Delay the shop's response until wait_for_renewals().
    harness.shop_may_respond.clear()
    service, lease = harness.start_app()
    wait_until(lambda: harness.shop_requests, "the call")

    service.keys.deactivate(lease)
    harness.wait_for_renewals()
    assert lease.valid is False
    assert harness.local_license.path.exists() is False
    assert list_key_files() == []


def test_deactivation_waits_for_pending_renewal_and_blocks_new_ones(harness, monkeypatch):
    """A renewal that reached the shop after the deactivation would activate the key again."""
    harness.activate_key()
    harness.advance_days(1)
    harness.shop_may_respond.clear()
    service, lease = harness.start_app()
    wait_until(lambda: harness.shop_requests, "the call")

    def finish_renewal_and_advance_day(is_renewal_done, timeout_s):
        """Stand in for the deactivation's wait: finish the renewal, and make the next one due.

        Returns True, as the real wait does when it has not timed out.
        """
        # Intercept only the deactivation's wait. The renewal thread calls this function too.
        if threading.current_thread() is not test_thread:
            return real_wait_until(is_renewal_done, timeout_s)
        monkeypatch.setattr(keyring, "wait_until", real_wait_until)
        assert not is_renewal_done()
        harness.wait_for_renewals()
        assert is_renewal_done()
        harness.local_license.move_clock(days=1)
        return True

    real_wait_until = keyring.wait_until
    test_thread = threading.current_thread()
    monkeypatch.setattr(keyring, "wait_until", finish_renewal_and_advance_day)
    # Fire the renewal timer during the deactivation request, when a renewal is due again.
    harness.on_deactivation = lambda: harness.advance_days(0)

    service.keys.deactivate(lease)
    assert len(harness.shop_requests) == 1
    assert lease.valid is False

"""The kept key and its renewal, below the dialog's pages, with a shop that the test scripts."""
# ruff: noqa: D102, F811 - helpers of the tests, and fixtures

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
    ConfigError,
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
from palclient.runtime.polling import repeat
from tests.support.fixtures.dialogs import (  # noqa: F401
    environ,
    server,
    start_signed_server,
    write_site_servername,
)
from tests.support.licenses import make_signed_license
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess, wait_until

pytestmark = pytest.mark.real

KEY = "K7QX2 9ZPLM-44RTW"


def day(days):
    return read_today() + timedelta(days)


class World:
    """A publisher with a shop, and a user's programs. The test ticks in place of their threads."""

    def __init__(self, local_license, monkeypatch, stack):
        self.local, self._stack = local_license, stack
        self.calls, self.deactivations = [], []
        self.answer = lambda: self.issue(expires=day(30))
        self.on_deactivation = lambda: None
        self.is_open = threading.Event()
        self.is_open.set()
        self.ticks, self._started = [], []
        monkeypatch.setattr(renewer, "repeat", lambda tick, *_: self.ticks.append(tick))
        # A stall of the machine is no sleep.
        monkeypatch.setattr(renewer, "DELAY_AFTER_WAKE_S", 3600.0)
        monkeypatch.setattr(renewer, "STARTUP_RENEWAL_WAIT_S", 0.0)
        start = renewer.BackgroundCall

        def start_noted(call):
            self._started.append(started := start(call))
            return started

        for module in (renewer, keyring):
            monkeypatch.setattr(module, "BackgroundCall", start_noted)

    def issue(self, name="F", hostid=None, **terms):
        features, hostid = [Feature(name, **terms)], hostid or computer_id()
        return issue_license(self.local.key, vendor="test", features=features, hostid=hostid)

    def fail(self, error):
        def answer():
            raise error

        self.answer = answer

    def _activate(self, key, computer):
        self.calls.append((key, threading.current_thread()))
        assert computer == computer_id()
        assert self.is_open.wait(WAIT_TIMEOUT_S)
        return self.answer()

    def _deactivate(self, key, computer):
        self.deactivations.append((key, computer))
        self.on_deactivation()

    def product(self, name="Sketch", **members):
        usual = {"activate": self._activate, "deactivate": self._deactivate, "renews": True}
        return Product(name, **(usual | members))

    def work(self, feature="F", product=None, **more):
        return SeatCheckoutService(
            LicenseKeyService(
                CheckoutArguments(feature, self.local.arguments | more), product or self.product()
            )
        )

    def activate(self, key=KEY, feature="F", product=None):
        self.work(feature, product).keys.activate(product or self.product(), key)
        self.calls.clear()

    def start(self, feature="F", product=None, **more):
        work = self.work(feature, product, **more)
        lease = self._stack.enter_context(work.check_out(None, 0.0))
        work.keys.select_renewer(lease)
        return work, lease

    def run_once(self, *what, **more):
        """Start a program, let it finish its renewal, and end it; return its last day."""
        _, lease = self.start(*what, **more)
        self.settle()
        lease.checkin()
        return lease.license_expires

    def settle(self):
        self.is_open.set()
        wait_until(lambda: all(call.is_done for call in self._started), "the renewals")
        while self._started:
            assert self._started.pop()._error is None

    def pass_days(self, days):
        self.local.move_clock(days=days)
        self.ticks = [tick for tick in self.ticks if tick()]
        self.settle()

    def lines(self):
        return [(each.name, each.expiry) for each in read_license_file(self.local.path).features]


@pytest.fixture
def world(local_license, monkeypatch):
    with ExitStack() as stack:
        yield (world := World(local_license, monkeypatch, stack))
        world.settle()


@pytest.fixture
def key_files(tmp_path):
    return lambda: list(tmp_path.rglob("palclient/keys/*.json"))


@pytest.mark.parametrize(
    "wrong", [{"renews": True}, {"renews": "yes"}, {"deactivate": "yes"}, {"icon": b"PNG"}]
)
def test_a_wrong_product_is_refused(wrong):
    with pytest.raises(ConfigError, match=next(iter(wrong))):
        Product("Sketch", **wrong)


# ------------------------------------------------------------------------------------- the kept key


def test_a_key_is_kept_only_on_request_and_in_a_private_file(world, key_files):
    world.activate(product=world.product(renews=False, deactivate=None))
    assert key_files() == []
    world.activate(product=(only_deactivates := world.product(renews=False)))
    [path] = key_files()
    assert sys.platform == "win32" or stat.S_IMODE(path.stat().st_mode) == 0o600
    world.pass_days(2)
    world.run_once("F", only_deactivates)
    checkout("F", **world.local.arguments).checkin()
    world.pass_days(40)
    with pytest.raises(PalError, match="has ended"):
        world.start("F", only_deactivates)
    assert world.calls == []


def test_the_first_format_of_the_key_file_opens(world, key_files):
    world.activate()
    key_files()[0].write_text(
        '{"palclient_keys": 1, "keys": [{"key": "OLD-KEY", "product": "Sketch", "features": ["F"],'
        ' "signatures": [], "replaced": [], "version": "1.0", "asked_at": 1790000000.5,'
        ' "is_answered": true,'
        ' "answered_at": 1790000001.0, "outcome": "refused", "words": "No.", "detail": "No."}]}'
    )
    world.run_once()
    assert [key for key, _ in world.calls] == ["OLD-KEY"]


@pytest.mark.parametrize("content", ["", "[", '{"palclient_keys": 1, "keys": [{"key": 5}]}'])
def test_a_damaged_key_file_counts_as_none(world, key_files, content):
    world.activate()
    key_files()[0].write_text(content)
    world.pass_days(2)
    assert world.run_once() == day(28)
    assert world.calls == []
    world.activate()
    world.pass_days(2)
    assert world.run_once() == day(30)


def test_the_key_file_of_a_newer_version_is_left_alone(world, key_files):
    world.activate()
    key_files()[0].write_text(newer := json.dumps({"palclient_keys": 2}))
    world.pass_days(2)
    world.activate()
    assert world.run_once() == day(30)
    assert key_files()[0].read_text() == newer


def test_a_key_does_not_roam_to_another_computer(world, monkeypatch):
    world.activate()
    world.pass_days(40)
    monkeypatch.setattr("palclient.licenses.computer.computer_id", lambda: "0200DEADBEEF")
    with pytest.raises(PalError):
        world.start()
    assert world.calls == []


def test_a_mistyped_key_does_not_replace_the_kept_one(world):
    world.activate()
    good = world.answer
    for answer in (lambda: "<html>", lambda: world.issue("G", hostid="0200DEADBEEF")):
        world.answer = answer
        with pytest.raises(PalError):
            world.activate("WRONG-KEY")
    world.answer = good
    world.pass_days(1)
    world.run_once()
    assert [key for key, _ in world.calls] == ["WRONG-KEY", "WRONG-KEY", KEY]


def test_a_program_renews_all_keys_of_its_product_and_none_of_another(world):
    world.answer = lambda: world.issue("F" if world.calls[-1][0] == KEY else "G", expires=day(30))
    world.activate()
    world.activate("MODULE-KEY", "G")
    world.pass_days(1)
    with pytest.raises(PalError):
        world.start("H", world.product("Other"))
    assert world.calls == []
    world.run_once("F")
    assert [key for key, _ in world.calls] == [KEY, "MODULE-KEY"]
    assert sorted(world.lines()) == [("F", day(30)), ("G", day(30))]


def test_a_renamed_product_renews_the_key_that_has_brought_its_feature(world):
    world.activate()
    world.pass_days(1)
    assert world.run_once("F", world.product("Sketch Pro")) == day(30)


def test_a_module_that_is_bought_on_the_key_starts_at_once(world):
    world.activate()
    world.answer = lambda: world.issue(expires=day(30)) + world.issue("G", expires=day(30))
    assert world.run_once("G") == day(30)


@pytest.mark.parametrize("kind", [OSError, ActivationRefused])
def test_the_key_is_in_no_license_file_log_or_details(world, caplog, kind):
    caplog.set_level(logging.DEBUG, "palclient")
    world.answer = lambda: f"# Thank you.\n# Key: {KEY}\n{world.issue(expires=day(30))}"
    world.activate()
    world.pass_days(1)
    world.run_once()
    assert world.local.path.read_text().count("Thank you") == 1
    world.fail(kind(f"no luck with {KEY}, ?key={quote(KEY)} or k7qx2-9zplm-44rtw"))
    world.pass_days(1)
    world.run_once()
    work, lease = world.start()
    seen = read_machine_info(work.request, work.keys, lease)
    details = format_support_details(work.keys, [PalError(KEY.lower())], None, seen, lease)
    assert "no luck" in details
    assert "no luck" in caplog.text
    for text in (details, caplog.text, world.local.path.read_text(), repr(work.keys.stored_key)):
        assert "9ZPLM" not in text.upper()


# -------------------------------------------------------------------------------------- the renewal


def test_the_shop_is_called_once_a_day_and_the_activation_counts(world):
    world.activate()
    world.pass_days(0.9)
    world.run_once()
    assert world.calls == []
    world.pass_days(0.2)
    for _ in range(2):
        world.run_once()
    [(key, thread)] = world.calls
    assert key == KEY
    assert thread.daemon is True


def test_a_running_lease_follows_each_renewal_and_no_lines_pile_up(world):
    install_license(world.issue(expires=day(3)), **world.local.arguments)
    install_license(world.issue("G"), **world.local.arguments)
    mailed, events = world.lines(), []
    world.activate()
    _, lease = world.start(on_event=events.append)
    world.settle()
    for _ in range(4):
        world.pass_days(0.5)
    assert len(world.calls) == 2
    assert lease.license_expires == day(30)
    assert world.lines() == [*mailed, ("F", day(30))]
    wait_until(lambda: sum(isinstance(each, Reacquired) for each in events) == 2, "two events")
    lease.checkin()
    world.pass_days(1)
    assert len(world.calls) == 2
    assert world.ticks == []


def test_the_records_of_use_do_not_pile_up(world, tmp_path):
    world.activate()
    for _ in range(5):
        world.pass_days(1)
        world.run_once()
    assert len(list(tmp_path.rglob("palclient/local/*.json"))) == 2


def test_a_renewal_with_the_same_terms_is_no_event(world):
    last_day = day(300)
    world.answer = lambda: world.issue(expires=last_day)
    world.activate()
    _, lease = world.start()
    grant = lease.grant
    world.settle()
    world.pass_days(1)
    assert len(world.calls) == 1
    assert lease.grant == grant
    assert len(world.lines()) == 1
    world.answer = lambda: world.issue(expires=last_day, version="2.0")
    world.pass_days(1)
    assert lease.version == "2.0"


@pytest.mark.parametrize(
    "terms",
    [
        lambda: {"expires": day(10), "version": "2.0"},
        lambda: {"expires": day(60), "version": "0.9"},
        lambda: {"expires": day(60), "starts": day(5)},
    ],
    ids=["shorter", "lower", "later"],
)
def test_a_line_that_the_renewal_does_not_cover_stays(world, terms):
    world.activate()
    world.answer = lambda: world.issue(**terms())
    world.pass_days(1)
    world.run_once()
    assert world.lines() == [("F", day(29)), ("F", terms()["expires"])]


def test_a_line_for_another_computer_replaces_none(world):
    world.activate()
    world.answer = lambda: world.issue("G") + world.issue(hostid="0200DEADBEEF", expires=day(60))
    world.pass_days(1)
    assert world.run_once() == day(29)
    assert ("F", day(29)) in world.lines()


def test_the_lines_of_a_package_do_not_pile_up(world):
    def answer():
        line = f"FEATURE F test 1.0 {day(30):%d-%b-%Y} uncounted HOSTID={computer_id()}"
        return make_signed_license(
            world.local.key._pair, "", 'PACKAGE P test 1.0 COMPONENTS="A B"', line
        )

    world.answer = answer
    world.activate()
    for _ in range(2):
        world.pass_days(1)
        assert world.run_once() == day(30)
    assert world.local.path.read_text().count("PACKAGE") == 1


def test_a_permanent_license_is_renewed_only_for_a_later_version(world):
    world.answer = world.issue
    world.activate()
    world.pass_days(2)
    world.run_once(version="1.0")
    work, lease = world.start(version="1.0")
    work.enable_key_renewal()
    work.refresh(lease, None, 0.0)
    assert world.calls == []
    world.answer = lambda: world.issue(version="2.0")
    world.run_once(version="2.0")
    assert len(world.calls) == 1
    assert world.lines() == [("F", None)]


@pytest.mark.parametrize("case", ["ended", "deleted", "silent site", "seat", "module"])
def test_a_start_waits_for_the_shop_only_in_place_of_a_buyers_trial(world, server, tmp_path, case):
    feature = "G" if case == "module" else "F"
    world.activate()
    world.local.write_trial(feature, shipped=True)
    if case == "deleted":
        world.local.path.unlink()
    else:
        world.pass_days(40)
    if case == "silent site":
        write_site_servername(tmp_path, "1@127.0.0.1")
    elif case == "seat":
        write_site_servername(
            tmp_path, start_signed_server(server, world.local, Feature("F", seats=1)).servername
        )
    if case in ("seat", "module"):
        world.is_open.clear()
    work, lease = world.start(feature, timeout=0.3 if case == "silent site" else WAIT_TIMEOUT_S)
    assert lease.is_trial == (case == "module")
    assert lease.is_local == (case != "seat")
    assert work.keys.stored_key.outcome is ActivationOutcome.ACCEPTED
    lease.checkin()


def test_a_new_version_on_its_trial_asks_once_although_the_day_had_its_call(world):
    world.activate()
    world.local.write_trial("F", shipped=True, version="3.0")
    for _ in range(2):
        world.run_once(version="2.0")
    assert len(world.calls) == 1
    world.answer = lambda: world.issue(expires=day(30), version="3.0")
    _, lease = world.start(version="3.0")
    world.settle()
    assert not lease.is_trial


@pytest.mark.parametrize(
    "answer, outcome",
    [
        (ActivationRefused("Refunded."), ActivationOutcome.REFUSED),
        (OSError("no route"), ActivationOutcome.UNREACHABLE),
        (None, ActivationOutcome.UNREACHABLE),
        ("<html>Log in to the Wi-Fi</html>", ActivationOutcome.UNREACHABLE),
        ("0200DEADBEEF", ActivationOutcome.UNUSABLE),
    ],
)
def test_a_failure_leaves_the_license_and_is_known_at_the_next_start(world, answer, outcome):
    world.activate()
    before, good = world.local.path.read_bytes(), world.answer
    world.answer = lambda: world.issue(hostid=answer) if answer == "0200DEADBEEF" else answer
    if isinstance(answer, Exception):
        world.fail(answer)
    world.pass_days(1)
    world.run_once()
    work, lease = world.start()
    world.settle()
    assert lease.valid is True
    assert world.local.path.read_bytes() == before
    assert len(world.calls) == 1
    assert work.keys.stored_key.outcome == outcome
    world.answer = good
    world.pass_days(1)
    assert lease.license_expires == day(30)
    assert work.keys.stored_key.outcome == ActivationOutcome.ACCEPTED


def test_only_the_first_attempt_and_try_again_call_the_shop_without_a_license(world):
    world.activate()
    good = world.answer
    world.fail(OSError())
    world.pass_days(40)
    work = world.work()
    for _ in range(2):
        with pytest.raises(PalError, match="has ended"):
            work.check_out(None, 0.0)
    assert len(world.calls) == 1
    world.answer = good
    work.enable_key_renewal()
    with work.check_out(None, 0.0) as lease:
        world.settle()
        assert len(world.calls) == 2
        assert lease.license_expires == day(30)


def test_the_wait_for_the_shop_ends_and_a_late_answer_is_installed(world, monkeypatch):
    monkeypatch.setattr(keyring, "RENEWAL_TIMEOUT_S", 0.0)
    world.activate()
    world.pass_days(40)
    world.is_open.clear()
    with pytest.raises(PalError, match="has ended"):
        (work := world.work()).check_out(None, 0.0)
    assert work.keys.stored_key.outcome is ActivationOutcome.UNREACHABLE
    world.settle()
    assert world.run_once() == day(30)


@pytest.mark.parametrize("reacquire, is_revived", [("auto", True), ("never", False)])
def test_a_lease_that_has_run_out_is_revived_if_it_may_be(world, reacquire, is_revived):
    world.activate()
    _, lease = world.start(reacquire=reacquire)
    world.settle()
    world.pass_days(40)
    assert lease.valid == is_revived
    assert world.lines()[-1] == ("F", day(30))


def test_a_laptop_that_wakes_gets_time_to_find_its_network(world, monkeypatch):
    world.activate()
    world.start()
    world.settle()
    clock, ahead = renewer.monotonic, [86_400]
    monkeypatch.setattr(renewer, "monotonic", lambda: clock() + ahead[0])
    world.pass_days(1)
    for _ in range(2):
        assert world.calls == []
        ahead[0] += renewer.DELAY_AFTER_WAKE_S * 0.6
        world.pass_days(0)
    assert len(world.calls) == 1


def test_a_wrong_clock_costs_no_license_and_stops_no_renewal(world):
    world.activate()
    right = world.issue(expires=day(31))
    world.answer = lambda: right
    world.pass_days(400)
    with pytest.raises(PalError, match="has ended"):
        world.start()
    world.pass_days(-400)
    assert world.run_once() == day(31)
    world.pass_days(-0.5)
    world.run_once()
    assert len(world.calls) == 2


def test_a_call_that_the_clock_has_put_into_the_future_does_not_count(world):
    world.pass_days(10)
    world.activate()
    world.pass_days(-10)
    world.run_once()
    assert len(world.calls) == 1


def test_programs_that_start_together_make_one_call_and_all_follow(world, monkeypatch):
    world.activate()
    [(_, first_end)] = world.lines()
    world.pass_days(1)
    together, check = threading.Barrier(3), keyring.Keyring.read_expiry_date

    def check_together(shop):
        together.wait(WAIT_TIMEOUT_S)  # each has found the call due
        return check(shop)

    monkeypatch.setattr(keyring.Keyring, "read_expiry_date", check_together)
    leases = [world.start()[1] for _ in range(3)]
    world.settle()
    world.pass_days(0.01)
    assert len(world.calls) == 1
    assert {lease.license_expires for lease in leases} == {world.lines()[0][1]} != {first_end}


def test_a_lease_keeps_the_seat_of_a_server(world, server, tmp_path):
    world.activate()
    world.pass_days(40)
    start_signed_server(server, world.local, Feature("F", seats=1))
    write_site_servername(tmp_path, server.servername)
    world.is_open.clear()
    _, lease = world.start()
    seat = lease.grant.id
    world.settle()
    assert world.lines()[-1] == ("F", day(30))
    assert lease.is_local is False
    assert lease.grant.id == seat


def test_a_dropped_lease_is_not_kept_alive(world):
    world.activate()
    lease = weakref.ref(kept := world.work().check_out(None, 0.0))
    world.settle()
    with pytest.warns(ResourceWarning):  # noqa: PT031
        del kept
        gc.collect()
    world.pass_days(1)
    assert lease() is None
    assert world.calls == []
    assert world.ticks == []


def test_the_thread_of_a_running_lease_notices_the_next_day(world, monkeypatch):
    monkeypatch.setattr(renewer, "repeat", repeat)
    monkeypatch.setattr(renewer, "TICK_INTERVAL_S", 0.01)
    world.activate()
    _, lease = world.start()
    world.local.move_clock(days=2)
    wait_until(lambda: lease.license_expires == day(30), "the renewal")


SLOW_SHOP = """
import json, sys, threading
from palclient import Product
from palclient.client import wall_clock
from palclient.dialog.services.key_service import LicenseKeyService
from palclient.dialog.services.arguments import CheckoutArguments
from palclient.dialog.services.seat_service import SeatCheckoutService

clock, is_called = wall_clock.read_clock, threading.Event()
wall_clock.read_clock = lambda: clock() + 2 * 86_400
hang = lambda *_: (is_called.set(), threading.Event().wait())
product = Product("Sketch", renews=True, activate=hang)
keys = LicenseKeyService(CheckoutArguments("F", json.loads(sys.argv[1])), product)
with SeatCheckoutService(keys).check_out(None, 0.0):
    is_called.wait()
print("ended")
"""


def test_a_program_exits_while_the_shop_is_slow_and_the_next_day_knows(world):
    world.activate()
    arguments = json.dumps(world.local.arguments, default=str)
    with PythonProcess(SLOW_SHOP, arguments, environment=dict(os.environ)) as child:
        child.wait_for_line("ended")
        assert child.process.wait(WAIT_TIMEOUT_S) == 0
    world.pass_days(26)
    world.is_open.clear()
    work, _ = world.start()
    wait_until(lambda: world.calls, "the call")
    assert work.keys.stored_key.outcome is ActivationOutcome.UNREACHABLE


# ------------------------------------------------------------------------------------- the reminder


def test_a_slow_shop_neither_delays_a_start_nor_causes_a_reminder(world):
    world.activate()
    world.pass_days(26)
    world.is_open.clear()
    work, lease = world.start()
    wait_until(lambda: world.calls, "the call")
    assert not is_reminder_due(work.keys, lease, world.product())


def test_a_key_that_gives_no_more_days_is_reminded_of_when_the_answer_arrives(world):
    same = world.issue(expires=day(30))
    world.answer = lambda: same
    world.activate()
    world.pass_days(26)
    world.is_open.clear()
    work, lease = world.start()
    wait_until(lambda: world.calls, "the call")
    assert not is_reminder_due(work.keys, lease, world.product())
    world.settle()
    assert is_reminder_due(work.keys, lease, world.product())


# --------------------------------------------------------------------------------- the deactivation


def test_a_deactivation_removes_the_key_and_only_its_lines(world, key_files):
    install_license(world.issue(expires=day(5)), **world.local.arguments)
    before = world.local.path.read_text()
    world.answer = lambda: world.issue(expires=day(30)) + world.issue("G")
    world.activate(KEY.lower())
    world.answer = lambda: world.issue(expires=day(20))
    world.activate()
    work, lease = world.start()
    world.settle()
    work.keys.deactivate(lease)
    assert world.deactivations == [(KEY, computer_id())]
    assert world.local.path.read_text() == before
    assert key_files() == []
    assert work.keys.stored_key is None
    assert lease.license_expires == day(5)


@pytest.mark.parametrize("source", ["none", "trial", "server", "link"])
def test_a_deactivated_lease_goes_to_its_next_source(world, server, tmp_path, source):
    if source == "trial":
        world.local.write_trial("F", days=10, shipped=True)
    if source == "server":
        start_signed_server(server, world.local, Feature("F", seats=1))
        write_site_servername(tmp_path, server.servername)
    if source == "link":
        if sys.platform == "win32":
            pytest.skip("a link needs a privilege")
        (tmp_path / "linked.lic").touch()
        world.local.path.symlink_to(tmp_path / "linked.lic")
    world.answer = lambda: f"# Thank you.\n{world.issue(expires=day(30))}"
    world.activate()
    work, lease = world.start()
    world.settle()
    work.keys.deactivate(lease)
    found = "none" if not lease.valid else "trial" if lease.is_trial else "server"
    assert found == source.replace("link", "none")
    assert lease.is_local == (source != "server")
    assert not os.path.lexists(world.local.path)
    assert not (tmp_path / "linked.lic").exists()
    world.pass_days(2)
    assert world.calls == []
    world.activate()
    work.refresh(lease, None, 0.0)
    assert lease.license_expires == day(30)


@pytest.mark.parametrize(
    "error, told", [(ActivationRefused("No."), ActivationRefused), (OSError(), ShopUnreachable)]
)
def test_a_deactivation_that_fails_removes_nothing(world, error, told):
    def refuse():
        raise error

    world.activate()
    world.on_deactivation = refuse
    work, lease = world.start()
    world.settle()
    with pytest.raises(told):
        work.keys.deactivate(lease)
    world.pass_days(1)
    assert lease.license_expires == day(30)


def test_a_renewal_that_is_answered_after_the_deactivation_is_dropped(
    world, key_files, monkeypatch
):
    monkeypatch.setattr(keyring, "LOCK_TIMEOUT_S", 0.0)
    world.activate()
    world.pass_days(1)
    world.is_open.clear()
    work, lease = world.start()
    wait_until(lambda: world.calls, "the call")
    work.keys.deactivate(lease)
    world.settle()
    assert lease.valid is False
    assert world.local.path.exists() is False
    assert key_files() == []


def test_no_renewal_reaches_the_shop_after_the_deactivation(world, monkeypatch):
    """The renewal under way ends first, and no other begins, although the next day has come."""
    world.activate()
    world.pass_days(1)
    world.is_open.clear()
    work, lease = world.start()
    wait_until(lambda: world.calls, "the call")

    def wait(has_ended, limit_s):
        # The thread of the renewal may come to its own wait only now.
        if threading.current_thread() is not own_thread:
            return usual_wait(has_ended, limit_s)
        monkeypatch.setattr(keyring, "wait_until", usual_wait)
        assert not has_ended()
        world.settle()
        assert has_ended()
        world.local.move_clock(days=1)
        return True

    usual_wait, own_thread = keyring.wait_until, threading.current_thread()
    monkeypatch.setattr(keyring, "wait_until", wait)
    world.on_deactivation = lambda: world.pass_days(0)
    work.keys.deactivate(lease)
    assert len(world.calls) == 1
    assert lease.valid is False

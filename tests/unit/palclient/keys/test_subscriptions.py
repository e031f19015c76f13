"""What a subscriber lives through, and reads, on the virtual clock."""
# ruff: noqa: F811 - fixtures

import json
import stat
import sys
from itertools import pairwise

import pytest

from palclient import (
    ActivationRefused,
    ConfigError,
    LocalLicenseRefused,
    PalError,
    Product,
    activate_license,
    computer_id,
    install_license,
    read_license_file,
    renew_license,
)
from palclient.client.sources.local.key_store import read_keys
from palclient.dialog import loop
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.dialog.local_terms import claim_reminder
from palclient.dialog.services.seat_service import SeatCheckoutService
from palclient.keys import api, renewer
from palclient.keys.keyring import Keyring
from tests.support.fixtures.dialogs import environ, write_site_servername  # noqa: F401
from tests.support.simulated.subscriber_window import (
    UNPAID,
    advance,
    day,
    deactivate,
    facts,
    read_window,
    show_license,
)
from tests.support.simulated.subscribers import DAY, HOUR, MINUTE, computer  # noqa: F401


def list_lines(computer):
    lines = read_license_file(computer.local.path).features if computer.local.path.exists() else ()
    return sorted((each.name, each.version, str(each.expiry)) for each in lines)


def list_keys(computer):
    return list(read_keys(str(computer.local.path)))


def list_pauses(computer):
    return [later - earlier for (earlier, _), (later, _) in pairwise(computer.calls)]


@pytest.fixture
def user(computer):
    """A computer whose key has just brought a license for 30 days."""
    computer.activate()
    computer.calls.clear()
    return computer


# -------------------------------------------------------------------------------------- the renewal


def test_a_program_that_starts_before_the_network_renews_that_morning(user):
    paid = user.shop
    user.move_clock(DAY)
    user.fail(OSError("Network is unreachable"))
    program = user.start()
    user.wait(5 * MINUTE, step=30)
    user.shop = paid
    user.wait(10 * MINUTE, step=30)
    assert program.lease.license_expires == day(30)
    assert list_pauses(user)[:2] == [60, 120]
    assert len(user.calls) == 4
    # The license has ended the run of failures.
    user.fail(OSError())
    user.move_clock(DAY)
    user.wait(2 * MINUTE)
    assert list_pauses(user)[-1] == MINUTE


def test_a_call_that_is_due_between_two_checks_is_not_delayed(user):
    user.fail(OSError())
    user.move_clock(DAY)
    user.renew()
    user.move_clock(40)
    user.start()
    user.wait(20, step=10)
    assert list_pauses(user) == [MINUTE]


def test_a_hung_call_that_fails_does_not_undo_a_later_license(user):
    paid = user.shop

    def hang(_key):
        user.shop = paid
        user.move_clock(2 * MINUTE)
        user.renew()
        raise OSError

    user.shop = hang
    user.move_clock(DAY)
    user.renew()
    user.move_clock(HOUR)
    user.renew()
    assert len(user.calls) == 2


def test_try_again_goes_on_to_the_next_key_only_until_one_brings_a_license(user):
    paid = user.shop
    for key in ("KEY-22222", "KEY-33333"):
        user.activate(key)
    user.shop = lambda key: paid(key) if key == "KEY-22222" else "<html>"
    user.move_clock(40 * DAY)
    assert user.start(settles=False).is_licensed
    assert [key for _, key in user.calls[2:]] == ["KEY-33333", "KEY-22222"]


@pytest.mark.parametrize("is_running", [False, True])
def test_a_locked_user_who_pays_and_waits_is_unlocked_within_the_hour(user, is_running):
    paid, program = user.shop, user.start() if is_running else None
    user.fail(UNPAID)
    user.wait(32 * DAY, step=32 * DAY)
    program = program or user.start()
    user.shop = paid
    user.wait(50 * MINUTE, step=10 * MINUTE)
    assert not program.is_licensed
    user.wait(10 * MINUTE, step=10 * MINUTE)
    assert program.is_licensed is True
    assert len(user.calls) == 2


def test_a_locked_user_is_unlocked_a_minute_after_renew(user):
    user.product = user.make_product(renew_url="https://shop.test/card?pc={computer_id}")
    paid = user.shop
    user.fail(UNPAID)
    user.move_clock(32 * DAY)
    (program := user.start()).press(program.page.default)
    assert user.opened == [f"https://shop.test/card?pc={computer_id()}"]
    user.wait(3 * MINUTE)
    user.shop = paid
    user.wait(MINUTE)
    assert program.is_licensed is True
    assert list_pauses(user) == [MINUTE] * 4


def test_after_renew_all_programs_together_call_for_a_quarter_of_an_hour(user):
    user.fail(UNPAID)
    user.move_clock(10 * DAY)
    program, _ = user.start(), user.start()
    with show_license(user, program) as window:
        window.press(advance(window).default)
    user.wait(17 * MINUTE)
    assert user.opened == ["https://shop.test/buy"]
    assert list_pauses(user) == [MINUTE] * 15


def test_the_page_of_the_purchase_gives_way_to_the_new_license(user):
    paid = user.shop
    user.fail(UNPAID)
    user.move_clock(10 * DAY)
    program = user.start()
    with show_license(user, program) as window:
        window.press(advance(window).default)
        user.shop = paid
        user.move_clock(MINUTE)
        advance(window)
        window._observer._poll_lease_at = 0.0
        assert "renews automatically" in advance(window).text


def test_a_renewal_does_not_take_the_page_from_a_user_who_types(user):
    paid = user.shop
    user.fail(UNPAID)
    user.move_clock(32 * DAY)
    (program := user.start()).press(ButtonAction.ENTER_LICENSE)
    user.shop = paid
    user.wait(HOUR, step=HOUR)
    assert program.shows(PageKind.LICENSE_ENTRY) is True
    assert len(user.calls) == 2


def test_a_subscribed_module_beside_a_permanent_program_is_renewed(computer):
    computer.shop = lambda _: computer.local.issue("F") + computer.local.issue("G", days=30)
    computer.activate()
    computer.move_clock(2 * DAY)
    computer.start("F")
    assert list_lines(computer) == [("F", "1.0", "None"), ("G", "1.0", str(day(30)))]


def test_a_module_whose_line_has_left_the_file_is_still_asked_for(computer):
    both = computer.shop = lambda _: computer.local.issue("F") + computer.local.issue("G", days=30)
    computer.activate()
    computer.move_clock(40 * DAY)
    computer.local.path.unlink()
    computer.shop = lambda _: computer.local.issue("F")
    assert computer.renew()
    computer.move_clock(DAY)
    computer.shop = both
    assert computer.renew()


def test_a_renewal_with_a_dated_upgrade_deletes_no_permanent_line(computer):
    computer.shop = lambda _: computer.local.issue("F")
    computer.activate()
    computer.shop = lambda _: computer.local.issue("F", version="2.0", days=30)
    assert computer.start(version="2.0").is_licensed
    assert list_lines(computer) == [("F", "1.0", "None"), ("F", "2.0", str(day(30)))]


def test_an_evaluation_key_leaves_the_paid_key_and_goes_after_90_days_of_refusals(user):
    paid, evaluation = user.shop, user.local.issue("F", days=14) + user.local.issue("G", days=14)

    def shop(key):
        if key == "EVALUATION" and len(user.calls) > 1:
            raise ActivationRefused("The evaluation is over.")
        return evaluation if key == "EVALUATION" else paid(key)

    user.shop = shop
    user.activate("EVALUATION")
    for days in (10, 94, 1):
        assert list_keys(user) == ["KEY-12345", "EVALUATION"]
        user.move_clock(days * DAY)
        assert user.renew()
        assert "renews automatically" in read_window(user).text
        user.end_programs()
    assert list_keys(user) == ["KEY-12345"]


def test_a_license_ends_the_90_days_of_refusals(user):
    paid = user.shop
    for days, error in ((40, UNPAID), (50, None), (200, UNPAID), (89, OSError()), (0.5, UNPAID)):
        user.move_clock(days * DAY)
        user.shop = paid
        if error:
            user.fail(error)
        user.renew()
        assert list_keys(user)
    user.move_clock(DAY)
    user.renew()
    assert list_keys(user) == []


def test_a_key_that_brings_a_trial_has_an_end(computer):
    trial = computer.local.write_trial("F", days=14).read_text()
    computer.local.path.unlink()
    computer.shop = lambda _: trial
    computer.activate()
    computer.start().end()
    for days in (1 / 24, 1, 14, 1 / 24):
        computer.move_clock(round(days * DAY))
        computer.renew()
    assert list_pauses(computer) == [25 * HOUR, 14 * DAY, HOUR]


def test_keys_in_another_alphabet_are_not_taken_for_one(computer):
    for key in ("ключ-1", "другой-1", "ДРУГОЙ 1"):
        computer.activate(key)
    assert list_keys(computer) == ["ключ-1", "ДРУГОЙ 1"]


# ------------------------------------------------------------------------------------- the reminder


def test_a_reminder_is_shown_when_a_slow_refusal_arrives(user):
    user.fail(UNPAID)
    user.move_clock(27 * DAY)
    program = user.start(settles=False)
    assert program.is_licensed is True
    assert user.reminders == []
    user.settle()
    assert program.window.page.text == UNPAID.message
    assert len(user.reminders) == 1
    assert program.window.page.offers == (ButtonAction.RETRY, ButtonAction.ENTER_LICENSE)


def test_no_reminder_is_shown_when_a_slow_renewal_arrives(user):
    paid = user.shop
    user.fail(OSError())
    user.move_clock(26 * DAY)
    user.start().end()
    user.shop = paid
    user.move_clock(DAY)
    assert user.start().lease.license_expires == day(30)
    assert len(user.reminders) == 1


def test_a_computer_that_wakes_asks_the_shop_before_it_reminds(user):
    program = user.start(settles=False)
    user.run_checks()
    user.move_clock(27 * DAY)
    program.step()
    user.settle()
    assert program.lease.license_expires == day(30)
    assert user.reminders == []


def test_it_does_not_remind_while_the_thread_of_that_call_starts(user, monkeypatch):
    program, start_check = user.start(settles=False), renewer.BackgroundCall
    user.run_checks()

    def start_slowly(call):
        program.step()
        return start_check(call)

    monkeypatch.setattr(renewer, "BackgroundCall", start_slowly)
    user.move_clock(27 * DAY)
    user.settle()
    assert program.lease.license_expires == day(30)
    assert user.reminders == []


def test_a_shop_that_hangs_delays_the_reminder_by_a_minute(user):
    user.move_clock(27 * DAY)
    program = user.start(settles=False)
    user.drop_checks()
    user.move_clock(MINUTE)
    user.tick()
    program.step()
    assert "expires in 4 days" in program.window.page.heading


def test_a_reminder_that_the_program_has_missed_comes_at_the_next_start(user):
    user.fail(UNPAID)
    user.move_clock(25 * DAY)
    user.renew()
    user.move_clock(DAY)
    assert user.start(settles=False).shows(PageKind.LEASE)


@pytest.mark.parametrize("remind_days", [pytest.param(7, marks=pytest.mark.long), 2, 0])
def test_a_program_that_stays_open_warns_on_each_of_the_last_days(user, remind_days):
    user.product = user.make_product(remind_days=remind_days)
    user.fail(UNPAID)
    user.move_clock((29 - remind_days) * DAY)
    program = user.start()
    for step in (DAY, 23 * HOUR, HOUR, *[DAY] * remind_days):
        user.wait(step, step=step)
        program.dismiss()
    assert len(user.reminders) == remind_days
    assert program.is_licensed is False
    assert all(later - earlier >= DAY for earlier, later in pairwise(user.reminders))


def test_a_reminder_closes_with_its_lease_and_for_the_license_window(user, monkeypatch):
    user.fail(UNPAID)
    user.move_clock(26 * DAY)
    program = user.start()
    monkeypatch.setattr(loop, "_open_dialogs", ["show_license"])
    user.wait(DAY, step=DAY)
    assert program.window is None
    assert len(user.reminders) == 1
    loop._open_dialogs.clear()
    user.settle()
    window = program.window
    program.end()
    assert window.is_closed is True
    assert program.reminder.step() is None


def test_a_user_who_has_just_activated_is_reminded_only_the_next_day(computer):
    computer.shop = lambda _: computer.local.issue("F", days=5)
    (program := computer.start()).press(ButtonAction.ACTIVATE, "KEY-12345")
    assert facts(program.page) == {"Valid until:": str(day(5))}
    program.press(ButtonAction.CONTINUE)
    computer.wait(HOUR, step=HOUR)
    assert computer.reminders == []
    computer.wait(DAY, step=DAY)
    assert len(computer.reminders) == 1


def test_a_reminder_under_a_wrong_clock_does_not_silence_the_next(computer):
    computer.move_clock(400 * DAY)
    assert claim_reminder("Sketch")
    computer.move_clock(-400 * DAY)
    assert claim_reminder("Sketch") is True
    assert claim_reminder("Sketch") is False


# --------------------------------------------------------------------------------- the deactivation


@pytest.mark.parametrize("is_refunded", [True, False])
def test_deactivation_tries_each_key_and_keeps_one_that_fails_unless_refunded(user, is_refunded):
    paid, tried = user.shop, []
    user.fail(ActivationRefused("Refunded.") if is_refunded else OSError())
    user.move_clock(DAY)
    user.renew()
    user.shop = paid
    user.activate("NEW-KEY")

    def free(key):
        tried.append(key)
        if key == "KEY-12345":
            raise ActivationRefused(f"The key {key} is blocked.")

    user.free = free
    page = deactivate(user, program := user.start())
    assert tried == ["NEW-KEY", "KEY-12345"]
    assert "KEY" not in str(page)
    if is_refunded:
        assert list_lines(user) == []
        assert list_keys(user) == []
        assert program.is_licensed is False
    else:
        assert list_keys(user) == ["KEY-12345"]
        assert page.problem == "The key *** is blocked."
        assert list_lines(user) == [("F", "1.0", str(program.lease.license_expires))]


def test_a_failed_deactivation_stops_no_other_and_keeps_a_line_of_both_keys(user):
    user.activate("NEW-KEY")

    def free(key):
        if key == "NEW-KEY":
            raise OSError

    user.free = free
    page = deactivate(user, program := user.start())
    assert list_keys(user) == ["NEW-KEY"]
    assert len(list_lines(user)) == 1
    assert program.is_licensed is True
    assert page.problem == "Your supplier could not be reached. Try again later."


# ---------------------------------------------------------------------------------------- the pages


def test_a_subscriber_is_thanked_without_a_date(computer):
    (program := computer.start()).press(ButtonAction.ACTIVATE, "KEY-12345")
    assert "renews automatically" in program.page.status
    assert program.page.facts == ()
    page = read_window(computer)
    assert page.icon == "success"
    assert facts(page) == {"Works offline until:": str(day(30))}


@pytest.mark.parametrize("days, is_refused", [(2, True), (26, True), (26, False)])
def test_the_page_of_an_unpaid_subscription_says_one_thing(user, days, is_refused):
    same = user.local.issue("F", days=30)
    user.shop = lambda _: same
    if is_refused:
        user.fail(UNPAID)
    user.move_clock(days * DAY)
    page = read_window(user)
    in_grace = "The license was not renewed. A payment may be due. Renew it to keep using Sketch."
    assert page.text == (UNPAID.message if is_refused else in_grace)
    assert page.icon == "warning"
    assert page.note == ""
    assert page.default == ButtonAction.RENEW
    assert facts(page) == {"The program works until:": str(day(30 - days))}
    assert page.offers == (ButtonAction.RETRY, ButtonAction.ENTER_LICENSE, ButtonAction.DEACTIVATE)


def test_a_subscriber_who_is_back_on_the_trial_is_not_told_to_buy(user):
    user.local.write_trial("F", days=30, shipped=True)
    user.fail(UNPAID)
    user.move_clock(40 * DAY)
    page = user.start().page
    assert page.text == "To continue after the trial, renew your license."
    assert page.default == ButtonAction.RENEW


def test_a_subscriber_whose_site_has_seats_is_not_sent_to_pay(user, tmp_path, monkeypatch):
    write_site_servername(tmp_path, "1@127.0.0.1")
    monkeypatch.setattr(SeatCheckoutService, "query_site_feature", lambda _: True)
    user.fail(UNPAID)
    user.move_clock(DAY)
    page = read_window(user)
    assert page.default == ButtonAction.CLOSE
    assert ButtonAction.CHANGE_SERVER in page.offers


@pytest.mark.parametrize("error", [UNPAID, OSError()])
def test_a_longer_license_by_mail_is_not_said_to_renew_or_to_be_unpaid(user, error):
    install_license(user.local.issue("F", days=365), **user.local.arguments)
    user.fail(error)
    user.move_clock(DAY)
    page = read_window(user)
    assert page.icon == "success"
    assert page.text == ""
    assert facts(page) == {"Valid until:": str(day(364))}


def test_the_trouble_of_the_paid_key_is_told_before_the_refusal_of_another(user):
    user.activate("EVALUATION")

    def shop(key):
        raise ActivationRefused("Over.") if key == "EVALUATION" else OSError()

    user.shop = shop
    user.move_clock(40 * DAY)
    assert "could not be reached" in user.start().page.text


@pytest.mark.parametrize("days", [None, 26, 40])
def test_a_shop_that_is_away_is_not_blamed_on_the_user_who_hears_of_mail(computer, days):
    if days:
        computer.activate()
        computer.move_clock(days * DAY)
    computer.fail(OSError())
    program = computer.start()
    if not days:
        program.press(ButtonAction.ACTIVATE, "KEY-12345")
    page = program.page or program.window.page
    assert "email its ID" in page.text + page.problem
    assert "internet" not in str(page)
    assert [row.value for row in page.contacts] == [computer_id()]
    assert ButtonAction.RENEW not in page.buttons


def test_renew_needs_no_buy_url_and_buy_does_not_open_renew_url(computer):
    computer.product = computer.make_product(buy_url=None, renew_url="https://shop.test/card")
    assert {ButtonAction.BUY, ButtonAction.RENEW}.isdisjoint(computer.start().page.buttons)
    computer.activate()
    computer.local.path.unlink()
    computer.fail(UNPAID)
    assert computer.start().page.default is ButtonAction.RENEW
    computer.product = computer.make_product(renew_url="https://shop.test/card")
    computer.start().press(ButtonAction.BUY)
    assert computer.opened == ["https://shop.test/buy"]


@pytest.mark.parametrize("case", ["first start", "no file", "wrong name", "licensed", "ended"])
@pytest.mark.parametrize("offers_servers", [True, False])
def test_a_publisher_without_pools_offers_no_server(computer, tmp_path, case, offers_servers):
    computer.product = computer.make_product(offers_servers=offers_servers, buy_url=None)
    if case in ("licensed", "ended"):
        computer.activate()
        computer.fail(UNPAID)
        computer.move_clock(40 * DAY if case == "ended" else 0)
    if case == "wrong name":
        write_site_servername(tmp_path, "a;b;c")
    if case == "licensed":
        page = read_window(computer)
    else:
        program = computer.start(**({"license_file": None} if case == "no file" else {}))
        if case == "first start":
            assert ("server" in program.page.text) is offers_servers
            program.press(ButtonAction.OTHER_WAYS)
        page = program.page
    ways = {ButtonAction.USE_SERVER, ButtonAction.CHANGE_SERVER, ButtonAction.CONNECT}
    assert (not ways.isdisjoint(page.buttons)) == offers_servers
    assert bool(page.default) is True


# --------------------------------------------------------------------------------- without windows


def test_renew_license_tells_whether_the_file_has_changed_and_raises_no_failure(user):
    assert user.renew() is False
    assert user.calls == []
    user.move_clock(DAY)
    assert user.renew()
    same = user.local.issue("F", days=30)
    for answer in (same, "<html>Log in</html>", None):
        user.shop = lambda _, answer=answer: answer
        user.move_clock(DAY)
        assert not user.renew()
    assert len(user.calls) == 4
    assert "activate returned NoneType" in read_keys(str(user.local.path))["KEY-12345"].detail


def test_renew_license_calls_only_for_a_product_that_renews(user):
    user.move_clock(2 * DAY)
    user.product = user.make_product(renews=False)
    assert user.renew() is False
    assert user.calls == []


def test_activate_license_tidies_the_key_and_raises_what_the_window_shows(computer, monkeypatch):
    computer.activate(" KEY-12345\N{ZERO WIDTH SPACE}\n")
    assert list_keys(computer) == ["KEY-12345"]
    with pytest.raises(ActivationRefused, match="Enter the key"):
        computer.activate(" ")
    computer.shop = lambda _: computer.local.issue("F", days=-2)
    with pytest.raises(LocalLicenseRefused) as ended:
        computer.activate("OTHER-KEY")
    assert "Sketch has expired" in ended.value.user_message
    computer.fail(OSError("GET /?key=OTHER-KEY"))
    with pytest.raises(PalError, match=r"key=\*\*\*") as away:
        computer.activate("OTHER-KEY")
    assert "email its ID" in away.value.user_message
    assert list_keys(computer) == ["KEY-12345"]
    computer.shop = lambda _: computer.local.issue("F") + computer.local.issue("G").rstrip()[:-1]
    with pytest.warns(RuntimeWarning, match="damaged at line"):
        computer.activate()
    monkeypatch.setattr(api, "wait_until", lambda *_: False)
    with pytest.raises(PalError, match="not respond within 60 s"):
        computer.activate()


@pytest.mark.parametrize(
    "wrong", [{"product": "Sketch"}, {"license_file": None}, {"publisher_keys": []}]
)
def test_a_wrong_argument_is_named(computer, wrong):
    arguments = {"product": computer.product, **computer.local.arguments, **wrong}
    for call in (lambda: renew_license(**arguments), lambda: activate_license("K", **arguments)):
        with pytest.raises(ConfigError, match=next(iter(wrong))):
            call()


def test_activate_license_needs_a_shop_and_a_text(computer):
    with pytest.raises(ConfigError, match="must be a str"):
        computer.activate(b"KEY")
    computer.product = Product("Sketch")
    with pytest.raises(ConfigError, match="an activate function"):
        computer.activate()


@pytest.mark.parametrize("wrong", [{"renew_url": "file:///bin/sh"}, {"offers_servers": "no"}])
def test_a_wrong_member_of_a_product_is_named(wrong):
    with pytest.raises(ConfigError, match=next(iter(wrong))):
        Product("Sketch", **wrong)


# ---------------------------------------------------------------------------------------- the files


def test_the_file_of_keys_keeps_its_format_and_the_notes_have_no_key(user, tmp_path):
    [path], [notes] = (list(tmp_path.rglob(f"keys/*.{end}")) for end in ("json", "notes"))
    stored = json.loads(path.read_text())
    members = "key product features signatures replaced version asked_at is_answered answered_at"
    assert stored["palclient_keys"] == 1
    assert list(stored["keys"][0]) == [*members.split(), "outcome", "words", "detail"]
    assert "KEY-12345" not in notes.read_text()
    assert sys.platform == "win32" or stat.S_IMODE(notes.stat().st_mode) == 0o600
    deactivate(user, user.start())
    assert not notes.exists()


@pytest.mark.parametrize("content", [None, "", "[]", '{"keys": 5}', "\0" * 9])
def test_a_key_without_notes_is_renewed_and_its_refusals_count(user, tmp_path, content):
    user.fail(UNPAID)
    user.move_clock(40 * DAY)
    user.renew()
    [notes] = tmp_path.rglob("keys/*.notes")
    notes.unlink() if content is None else notes.write_text(content)
    user.move_clock(90 * DAY)
    user.renew()
    assert len(user.calls) == 2
    assert list_keys(user) == []


def test_a_license_that_an_older_program_has_fetched_outdates_the_notes(user, tmp_path):
    for error in (UNPAID, *[OSError()] * 4):
        user.fail(error)
        user.move_clock(40 * DAY)
        user.renew()
    [path] = tmp_path.rglob("keys/*.json")
    path.write_text(path.read_text().replace('"unreachable"', '"accepted"'))
    user.move_clock(DAY)
    user.renew()
    user.fail(UNPAID)
    user.move_clock(MINUTE)
    user.renew()
    assert list_pauses(user)[-1] == MINUTE
    assert list_keys(user) == ["KEY-12345"]


def test_a_deactivation_ends_the_lease_although_the_renewal_thread_reads_the_keys(
    user, monkeypatch
):
    remove_keys = Keyring.deactivate

    def overtake_a_read(keyring):
        read_before = keyring.keys
        remove_keys(keyring)
        keyring.keys = read_before

    monkeypatch.setattr(Keyring, "deactivate", overtake_a_read)
    deactivate(user, program := user.start())
    assert not program.is_licensed

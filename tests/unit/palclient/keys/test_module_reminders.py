"""The module G, which a key brings beside the program F, and which has no window of its own."""
# ruff: noqa: F811 - fixtures

import pytest

from palclient import install_license
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.dialog.services.key_service import LicenseKeyService
from palclient.dialog.services.reminder_schedule import is_add_on_reminder_due
from palclient.dialog.services.seat_service import SeatCheckoutService
from palclient.keys.renewer import BackgroundKeyRenewer
from tests.support.fixtures.dialogs import environ, write_site_servername  # noqa: F401
from tests.support.simulated.subscriber_window import UNPAID, day, facts, read_window
from tests.support.simulated.subscribers import DAY, HOUR, MINUTE, computer  # noqa: F401


def sell(computer, key="KEY-12345", **days):
    """Activate a key that brings each named feature for its days; None stands for no end."""
    issue = computer.local.issue
    computer.shop = lambda _: "".join(issue(name, days=each) for name, each in days.items())
    computer.activate(key)
    computer.calls.clear()
    return computer.shop


@pytest.fixture
def paid(computer):
    """The shop of a permanent program and a module for 30 days. The card has failed since."""
    shop = sell(computer, F=None, G=30)
    computer.fail(UNPAID)
    return shop


@pytest.mark.usefixtures("paid")
def test_a_user_is_warned_once_a_day_without_a_delay_of_the_start(computer):
    computer.move_clock(23 * DAY)
    computer.start().end()
    computer.move_clock(DAY)
    program = computer.start(settles=False)
    assert program.is_licensed is True
    assert computer.reminders == []
    computer.settle()
    page = program.window.page
    assert page.icon == "warning"
    assert page.heading == "Your license for G expires in 7 days"
    assert page.text == UNPAID.message
    assert facts(page) == {"G works until:": str(day(6))}
    assert page.status == "The rest of Sketch will keep working."
    assert page.default == ButtonAction.RENEW
    for step, count in ((23 * HOUR, 1), (HOUR, 2), (5 * DAY, 3), (DAY, 3)):
        program.dismiss()
        computer.wait(step, step=step)
        assert len(computer.reminders) == count


def test_the_reminder_waits_for_the_shop(computer, paid):
    computer.shop = paid
    computer.move_clock(26 * DAY)
    program = computer.start(settles=False)
    assert not is_add_on_reminder_due(program.dialog.keys, program.lease, computer.product)
    computer.settle()
    assert computer.reminders == []


def test_a_renewal_during_that_wait_makes_the_reminder_needless(computer, paid, monkeypatch):
    computer.shop = paid
    computer.move_clock(26 * DAY)
    program = computer.start(settles=False)
    monkeypatch.setattr(
        BackgroundKeyRenewer, "should_delay_reminder", lambda _: computer.run_checks()
    )
    assert not is_add_on_reminder_due(program.dialog.keys, program.lease, computer.product)


@pytest.mark.usefixtures("paid")
@pytest.mark.parametrize("version, is_warned", [("1.0", False), ("0.9", True)])
def test_a_longer_license_by_mail_needs_no_warning(computer, version, is_warned):
    install_license(computer.local.issue("G", version=version), **computer.local.arguments)
    computer.move_clock(26 * DAY)
    computer.start()
    assert bool(computer.reminders) is is_warned


@pytest.mark.parametrize("way", ["wait", "try again"])
def test_the_page_of_the_purchase_gives_way_to_the_renewed_module(computer, paid, way):
    computer.move_clock(26 * DAY)
    (program := computer.start()).press(ButtonAction.RENEW)
    computer.wait(MINUTE)
    assert program.window.page.state is PageKind.PURCHASE
    computer.shop = paid
    if way == "wait":
        computer.wait(MINUTE)
    else:
        computer.move_clock(1)
        program.press(ButtonAction.RETRY)
    assert program.window.page.icon == "success"
    assert len(computer.calls) == 3


@pytest.mark.parametrize("days", [None, 60])
def test_try_again_makes_one_call_for_a_key_with_two_modules(computer, days):
    sell(computer, F=days, G=31, H=30)
    computer.fail(OSError())
    computer.move_clock(26 * DAY)
    program = computer.start()
    page = program.window.page
    assert facts(page) == {"H works until:": str(day(4)), "G works until:": str(day(5))}
    assert page.heading == "Your license for H expires in 5 days"
    assert page.default == ButtonAction.RETRY
    assert "email its ID" in page.text
    computer.move_clock(1)
    program.press(ButtonAction.RETRY)
    assert len(computer.calls) == 2


def test_the_page_tells_of_the_key_of_the_module(computer, tmp_path, monkeypatch):
    write_site_servername(tmp_path, "1@127.0.0.1")
    monkeypatch.setattr(SeatCheckoutService, "query_site_feature", lambda _: True)
    sell(computer, "PROGRAM", F=None)
    sell(computer, "MODULE", G=30)
    computer.fail(UNPAID)
    computer.move_clock(2 * DAY)
    page = read_window(computer)
    assert page.heading == "Your license for G could not be renewed"
    assert page.text == UNPAID.message
    assert page.default == ButtonAction.RENEW
    assert computer.reminders == []


def test_a_paid_subscription_does_not_look_unpaid_beside_an_evaluation(computer):
    paid = sell(computer, F=30)
    sell(computer, "EVALUATION", F=14, G=14)
    computer.shop = lambda key: "<html>" if key == "EVALUATION" else paid(key)
    computer.move_clock(10 * DAY)
    assert computer.start().window.page.heading == "Your license for G expires in 5 days"
    page = read_window(computer)
    assert page.icon == "success"
    assert page.default == ButtonAction.CLOSE
    assert page.offers[0] == ButtonAction.RENEW
    assert facts(page) == {"Works offline until:": str(day(30)), "G works until:": str(day(4))}


@pytest.mark.parametrize("days, rows", [(30, 1), (28, 2)])
def test_the_end_of_the_program_comes_first_and_names_an_earlier_module(computer, days, rows):
    sell(computer, F=30, G=days)
    computer.fail(OSError())
    computer.move_clock(26 * DAY)
    page = computer.start().window.page
    assert page.heading == "Your license for Sketch expires in 5 days"
    assert len(page.facts) == rows
    assert ButtonAction.RENEW not in page.buttons


@pytest.mark.usefixtures("paid")
@pytest.mark.parametrize("days, is_told", [(31, True), (120, True), (121, False)])
def test_a_module_that_has_ended_can_be_renewed_for_a_while(computer, days, is_told):
    computer.shop = lambda _: computer.local.issue("F")
    computer.move_clock(days * DAY)
    page = read_window(computer)
    assert page.icon == "success"
    assert page.default == ButtonAction.CLOSE
    assert computer.reminders == []
    assert ("for G has expired" in page.note) == is_told
    assert (ButtonAction.RENEW in page.offers) == is_told


@pytest.mark.parametrize("days, rows", [(5, 2), (30, 1)])
def test_the_thanks_name_a_module_that_ends_soon(computer, days, rows):
    computer.shop = lambda _: computer.local.issue("F") + computer.local.issue("G", days=days)
    (program := computer.start()).press(ButtonAction.ACTIVATE, "KEY-12345")
    assert len(program.page.facts) == rows


def test_no_module_is_told_of_without_renewal(computer):
    computer.product = computer.make_product(renews=False)
    sell(computer, F=None, G=3)
    assert "G" not in read_window(computer).heading
    assert computer.reminders == []


def test_a_user_on_a_trial_is_warned_of_a_module(computer):
    computer.local.write_trial("F", days=30, shipped=True)
    sell(computer, G=3)
    program = computer.start()
    assert len(computer.reminders) == 1
    page = program.window.page
    assert page.heading == "Your license for G expires in 4 days"
    assert page.default == ButtonAction.RENEW


def test_the_end_of_a_trial_comes_first_and_names_the_module(computer):
    computer.local.write_trial("F", days=2, shipped=True)
    sell(computer, G=3)
    page = computer.start().page
    assert page.heading == "Trial of Sketch: 2 days left"
    assert facts(page).get("G works until:") == str(day(3))


@pytest.mark.parametrize("case", ["higher version", "trial line", "far from its end"])
def test_other_dated_lines_are_not_told_of(computer, case):
    issue = computer.local.issue
    answer = issue("F") + issue("F", version="2.0", days=3)
    if case == "trial line":
        answer = issue("F") + computer.local.write_trial("G", days=3).read_text()
    elif case == "far from its end":
        answer = issue("F", days=60) + issue("G", days=30)
    computer.shop = lambda _: answer
    computer.activate()
    page = read_window(computer)
    assert page.icon == "success"
    assert len(page.facts) == 1
    assert computer.reminders == []


def test_a_renewed_module_does_not_take_the_page_from_a_user_who_types(computer, paid):
    computer.move_clock(26 * DAY)
    (program := computer.start()).press(ButtonAction.ENTER_LICENSE)
    computer.shop = paid
    computer.wait(HOUR, step=HOUR)
    assert program.window.page.state == PageKind.LICENSE_ENTRY
    assert len(computer.calls) == 2


@pytest.mark.usefixtures("paid")
def test_an_open_window_does_not_read_the_keys_at_each_step(computer, monkeypatch):
    computer.move_clock(26 * DAY)
    program, reads = computer.start(), []
    monkeypatch.setattr(LicenseKeyService, "find_add_ons", lambda *_: reads.append(1) or ())
    computer.move_clock(5)
    program.step()
    assert reads == [1]


def test_an_open_reminder_tells_of_the_latest_answer_of_the_shop(computer):
    sell(computer, F=30)
    computer.fail(OSError())
    computer.move_clock(26 * DAY)
    program = computer.start()
    computer.fail(UNPAID)
    computer.wait(MINUTE)
    computer.wait(5, step=5)
    assert program.window.page.text == UNPAID.message
    assert program.window.page.default == ButtonAction.RENEW

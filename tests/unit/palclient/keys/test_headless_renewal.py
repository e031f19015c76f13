"""``renew_license`` and ``checkout`` in an application without windows."""
# ruff: noqa: F811 - fixtures

from dataclasses import replace
from unittest.mock import Mock

import pytest

from palclient import ActivationRefused, PalError, checkout, logs
from palclient.client.sources.local import key_store
from palclient.keys import api, keyring
from tests.support.fixtures.dialogs import environ, server  # noqa: F401
from tests.support.simulated.subscriber_window import UNPAID
from tests.support.simulated.subscribers import DAY, HOUR, MINUTE, computer  # noqa: F401


@pytest.fixture
def user(computer):
    computer.activate()
    computer.calls.clear()
    return computer


def fail_checkout(user, feature="F", **arguments):
    with pytest.raises(PalError) as caught:
        checkout(feature, **user.local.arguments, **arguments)
    return caught.value


def renew_in_new_process(user):
    api._callers.clear()
    return user.renew()


@pytest.mark.parametrize("is_disk_full", [False, True])
def test_a_checkout_reports_the_latest_renewal_failure(user, monkeypatch, is_disk_full):
    if is_disk_full:
        monkeypatch.setattr(key_store, "replace_file", Mock(side_effect=OSError("Disk full")))
    working_shop = user.shop
    user.move_clock(40 * DAY)
    for failure, words in [
        (OSError(), "could not be reached"),
        (ActivationRefused("KEY-12345 is unpaid."), "*** is unpaid."),
    ]:
        user.fail(failure)
        assert user.renew() is False
        error = fail_checkout(user)
        assert words in str(error)
        assert words in error.user_message
        assert error.reason == "no-server"
        assert error.local_license.cause == "ended"
        assert "SERVERNAME" not in str(error)
        assert words not in str(fail_checkout(user, "G")) + str(fail_checkout(user, version="999"))
        user.move_clock(HOUR)
    user.shop = working_shop
    assert user.renew()
    user.move_clock(40 * DAY)
    assert "not renewed" not in fail_checkout(user).user_message


def test_the_failure_is_also_reported_when_a_server_denies_the_checkout(computer, server):
    computer.shop = lambda _: computer.local.issue("G", days=30)
    computer.activate()
    computer.move_clock(40 * DAY)
    before = fail_checkout(computer, "G", servers=server.servername)
    computer.fail(UNPAID)
    computer.renew()
    error = fail_checkout(computer, "G", servers=server.servername)
    assert error.user_message.endswith(f"{UNPAID.message} {before.user_message}")
    page = computer.start("G", servers=server.servername).page
    assert (page.text + page.note).count(UNPAID.message) == 1


def test_an_old_evaluation_key_does_not_explain_the_failure(user):
    user.shop = lambda _: user.local.issue("F", days=3)
    user.activate("EVALUATION")
    user.shop = lambda key: Mock(side_effect=UNPAID if key == "KEY-12345" else OSError)()
    user.move_clock(40 * DAY)
    user.renew()
    assert UNPAID.message in fail_checkout(user).user_message


@pytest.mark.parametrize(
    "days, failure, retries", [(40, OSError(), True), (2, OSError(), False), (40, UNPAID, False)]
)
def test_only_an_unlicensed_start_skips_the_backoff(user, days, failure, retries):
    working_shop = user.shop
    user.fail(failure)
    user.move_clock(days * DAY)
    for _ in range(7):
        user.move_clock(4 * HOUR)
        user.renew()
    user.shop = working_shop
    user.move_clock(MINUTE - 1)
    assert not renew_in_new_process(user)
    user.move_clock(1)
    assert not user.renew()
    assert renew_in_new_process(user) is retries


@pytest.mark.parametrize(
    "days, is_killed, expected",
    [(40, False, (True, 1, 1)), (40, True, (True, 4, 1)), (2, False, (False, 0, 0))],
)
def test_an_unlicensed_job_waits_for_another_jobs_renewal(
    user, monkeypatch, days, is_killed, expected
):
    user.move_clock(days * DAY)
    other = api._open_keyring(user.product, **user._files)
    claimed = other._begin_renewal("KEY-12345", None, is_starting=True)
    user.move_clock(20)
    polls = []

    def wait_until(has_happened, limit_s):
        while not has_happened() and len(polls) * 10 < limit_s:
            polls.append(user.move_clock(10) if is_killed else other._renew(claimed))

    monkeypatch.setattr(api, "wait_until", wait_until)
    monkeypatch.setattr(api, "monotonic", lambda: user.now)
    assert (user.renew(), len(polls), len(user.calls)) == expected


def test_the_wait_for_another_job_has_a_limit(user, monkeypatch):
    waits = []
    monkeypatch.setattr(keyring.Keyring, "is_awaiting_license", lambda _: len(waits) < 3)
    monkeypatch.setattr(api, "wait_until", lambda _, limit_s: waits.append(limit_s))
    monkeypatch.setattr(api, "monotonic", lambda: sum(waits))
    assert user.renew() is False
    assert waits == [60]


def test_a_renamed_product_warns_once_and_sends_no_key(user, caplog):
    user.move_clock(40 * DAY)
    user.product = replace(user.product, name="Sketch Pro")
    assert user.renew() is False
    assert user.renew() is False
    assert user.calls == []
    assert caplog.text.count("were activated for 'Sketch'") == 1


def test_a_key_that_cannot_be_stored_gets_a_visible_warning(computer, monkeypatch, caplog):
    monkeypatch.setattr(key_store, "make_private_directory", Mock(side_effect=OSError("Read-only")))
    monkeypatch.setattr(logs, "warn_visibly", Mock(wraps=logs.warn_visibly))
    computer.activate()
    logs.warn_visibly.assert_called_once()
    assert "Read-only" in caplog.text
    assert "KEY-12345" not in caplog.text
    checkout("F", **computer.local.arguments).checkin()

"""``renew_license`` and ``checkout`` in an application without windows."""
# ruff: noqa: F811 - fixtures

from dataclasses import replace
from unittest.mock import Mock

import pytest

from palclient import ActivationRefused, PalError, checkout, logs
from palclient.client.sources.local import key_store
from palclient.keys import api, keyring
from tests.support.fixtures.dialogs import environ, server  # noqa: F401
from tests.support.simulated.subscriber_window import PAYMENT_DECLINED
from tests.support.simulated.subscribers import DAY_S, HOUR_S, MINUTE_S, subscriber  # noqa: F401


@pytest.fixture
def user(subscriber):
    subscriber.activate_key()
    subscriber.shop_requests.clear()
    return subscriber


def fail_checkout(user, feature="F", **arguments):
    with pytest.raises(PalError) as caught:
        checkout(feature, **user.local_license.arguments, **arguments)
    return caught.value


def renew_in_new_process(user):
    api._callers.clear()
    return user.renew_license()


@pytest.mark.parametrize("is_disk_full", [False, True])
def test_a_checkout_reports_the_latest_renewal_failure(user, monkeypatch, is_disk_full):
    if is_disk_full:
        monkeypatch.setattr(key_store, "replace_file", Mock(side_effect=OSError("Disk full")))
    working_shop = user.shop_handler
    user.jump_clock(40 * DAY_S)
    for failure, words in [
        (OSError(), "could not be reached"),
        (ActivationRefused("KEY-12345 is unpaid."), "*** is unpaid."),
    ]:
        user.fail_shop_requests(failure)
        assert user.renew_license() is False
        error = fail_checkout(user)
        assert words in str(error)
        assert words in error.user_message
        assert error.reason == "no-server"
        assert error.local_license.cause == "ended"
        assert "SERVERNAME" not in str(error)
        assert words not in str(fail_checkout(user, "G")) + str(fail_checkout(user, version="999"))
        user.jump_clock(HOUR_S)
    user.shop_handler = working_shop
    assert user.renew_license()
    user.jump_clock(40 * DAY_S)
    assert "not renewed" not in fail_checkout(user).user_message


def test_the_failure_is_also_reported_when_a_server_denies_the_checkout(subscriber, server):
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("G", days=30)
    subscriber.activate_key()
    subscriber.jump_clock(40 * DAY_S)
    before = fail_checkout(subscriber, "G", servers=server.servername)
    subscriber.fail_shop_requests(PAYMENT_DECLINED)
    subscriber.renew_license()
    error = fail_checkout(subscriber, "G", servers=server.servername)
    assert error.user_message.endswith(f"{PAYMENT_DECLINED.message} {before.user_message}")
    page = subscriber.start_app("G", servers=server.servername).page
    assert (page.text + page.note).count(PAYMENT_DECLINED.message) == 1


def test_an_old_evaluation_key_does_not_explain_the_failure(user):
    user.shop_handler = lambda _: user.local_license.issue("F", days=3)
    user.activate_key("EVALUATION")
    user.shop_handler = lambda key: Mock(
        side_effect=PAYMENT_DECLINED if key == "KEY-12345" else OSError
    )()
    user.jump_clock(40 * DAY_S)
    user.renew_license()
    assert PAYMENT_DECLINED.message in fail_checkout(user).user_message


@pytest.mark.parametrize(
    "days, failure, retries",
    [(40, OSError(), True), (2, OSError(), False), (40, PAYMENT_DECLINED, False)],
)
def test_only_an_unlicensed_start_skips_the_backoff(user, days, failure, retries):
    working_shop = user.shop_handler
    user.fail_shop_requests(failure)
    user.jump_clock(days * DAY_S)
    for _ in range(7):
        user.jump_clock(4 * HOUR_S)
        user.renew_license()
    user.shop_handler = working_shop
    user.jump_clock(MINUTE_S - 1)
    assert not renew_in_new_process(user)
    user.jump_clock(1)
    assert not user.renew_license()
    assert renew_in_new_process(user) is retries


@pytest.mark.parametrize(
    "days, is_killed, expected",
    [(40, False, (True, 1, 1)), (40, True, (True, 4, 1)), (2, False, (False, 0, 0))],
)
def test_an_unlicensed_job_waits_for_another_jobs_renewal(
    user, monkeypatch, days, is_killed, expected
):
    user.jump_clock(days * DAY_S)
    other = api._open_keyring(user.product, **user.license_options)
    claimed = other._begin_renewal("KEY-12345", None, is_starting=True)
    user.jump_clock(20)
    polls = []

    def wait_until(has_happened, limit_s):
        while not has_happened() and len(polls) * 10 < limit_s:
            polls.append(user.jump_clock(10) if is_killed else other._renew(claimed))

    monkeypatch.setattr(api, "wait_until", wait_until)
    monkeypatch.setattr(api, "monotonic", lambda: user.now)
    assert (user.renew_license(), len(polls), len(user.shop_requests)) == expected


def test_the_wait_for_another_job_has_a_limit(user, monkeypatch):
    waits = []
    monkeypatch.setattr(keyring.Keyring, "is_awaiting_license", lambda _: len(waits) < 3)
    monkeypatch.setattr(api, "wait_until", lambda _, limit_s: waits.append(limit_s))
    monkeypatch.setattr(api, "monotonic", lambda: sum(waits))
    assert user.renew_license() is False
    assert waits == [60]


def test_a_renamed_product_warns_once_and_sends_no_key(user, caplog):
    user.jump_clock(40 * DAY_S)
    user.product = replace(user.product, name="Sketch Pro")
    assert user.renew_license() is False
    assert user.renew_license() is False
    assert user.shop_requests == []
    assert caplog.text.count("were activated for 'Sketch'") == 1


def test_a_key_that_cannot_be_stored_gets_a_visible_warning(subscriber, monkeypatch, caplog):
    monkeypatch.setattr(key_store, "make_private_directory", Mock(side_effect=OSError("Read-only")))
    monkeypatch.setattr(logs, "warn_visibly", Mock(wraps=logs.warn_visibly))
    subscriber.activate_key()
    logs.warn_visibly.assert_called_once()
    assert "Read-only" in caplog.text
    assert "KEY-12345" not in caplog.text
    checkout("F", **subscriber.local_license.arguments).checkin()

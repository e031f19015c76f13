"""``renew_license`` and ``checkout`` in an application without dialogs."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from palclient import ActivationRefused, PalError, checkout
from palclient.client.sources.local import key_store
from palclient.keys import api, keyring
from palclient.messages import logs
from tests.support.simulated.subscriber_window import PAYMENT_DECLINED
from tests.support.simulated.subscribers import DAY_S, HOUR_S, MINUTE_S


def checkout_error(active_subscriber, feature="F", **arguments):
    """Expect a checkout to fail, and return its error."""
    with pytest.raises(PalError) as exc_info:
        checkout(feature, **active_subscriber.local_license.arguments, **arguments)
    return exc_info.value


def renew_in_new_process(active_subscriber):
    """Call ``renew_license`` as if this process had never called it before."""
    api._callers.clear()
    return active_subscriber.renew_license()


@pytest.mark.parametrize("is_disk_full", [False, True])
def test_checkout_error_reports_latest_renewal_failure(
    active_subscriber, monkeypatch, is_disk_full
):
    """After the license expires, a checkout's error must say why the last renewal failed.

    That must work even if a full disk keeps the failure from being stored in the key file.
    """
    if is_disk_full:
        monkeypatch.setattr(key_store, "replace_file", Mock(side_effect=OSError("Disk full")))
    working_shop = active_subscriber.shop_handler
    active_subscriber.jump_clock(40 * DAY_S)
    for failure, message in [
        (OSError(), "could not be reached"),
        (ActivationRefused("KEY-12345 is unpaid."), "*** is unpaid."),
    ]:
        active_subscriber.fail_shop_requests(failure)
        assert active_subscriber.renew_license() is False
        error = checkout_error(active_subscriber)
        assert message in str(error)
        assert message in error.user_message
        assert error.reason == "no-server"
        assert error.local_license.cause == "ended"
        assert "SERVERNAME" not in str(error)
        # The key is irrelevant to other features and versions.
        assert message not in str(checkout_error(active_subscriber, "G")) + str(
            checkout_error(active_subscriber, version="999")
        )
        active_subscriber.jump_clock(HOUR_S)

    # A successful renewal clears the failure.
    active_subscriber.shop_handler = working_shop
    assert active_subscriber.renew_license()

    active_subscriber.jump_clock(40 * DAY_S)
    assert "not renewed" not in checkout_error(active_subscriber).user_message


def test_server_checkout_error_also_reports_renewal_failure(subscriber, server):
    """The subscription for G has expired, and the license server gives no seat either.

    The error must put the declined payment before the server's failure, so the user sees both.
    """
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("G", days=30)
    subscriber.activate_key()
    subscriber.jump_clock(40 * DAY_S)
    original_error = checkout_error(subscriber, "G", servers=server.servername, timeout=0)

    subscriber.fail_shop_requests(PAYMENT_DECLINED)
    subscriber.renew_license()
    error = checkout_error(subscriber, "G", servers=server.servername, timeout=0)
    assert error.user_message.endswith(f"{PAYMENT_DECLINED.message} {original_error.user_message}")

    # The dialog shows the same error, and must not repeat the reason.
    page = subscriber.start_app("G", servers=server.servername, timeout=0).page
    assert (page.text + page.note).count(PAYMENT_DECLINED.message) == 1


def test_checkout_error_reports_paid_key_instead_of_old_evaluation_key(active_subscriber):
    """Both licenses expire, and each key fails to renew for a different reason.

    The user needs the reason for the paid key, KEY-12345, which the fixture activated.
    """
    active_subscriber.shop_handler = lambda _: active_subscriber.local_license.issue("F", days=3)
    active_subscriber.activate_key("EVALUATION")

    def fail_renewal(key):
        raise PAYMENT_DECLINED if key == "KEY-12345" else OSError

    active_subscriber.shop_handler = fail_renewal
    active_subscriber.jump_clock(40 * DAY_S)
    active_subscriber.renew_license()

    assert PAYMENT_DECLINED.message in checkout_error(active_subscriber).user_message


@pytest.mark.parametrize(
    "days, failure, retries",
    [(40, OSError(), True), (2, OSError(), False), (40, PAYMENT_DECLINED, False)],
)
def test_only_new_unlicensed_process_skips_backoff_after_outage(
    active_subscriber, days, failure, retries
):
    """Restarting an unlicensed application retries an unreachable shop after only one minute.

    The backoff still applies to a running process, after a refusal, and while the 30-day license is
    valid. ``retries`` is whether the new process is expected to renew.
    """
    working_shop = active_subscriber.shop_handler
    active_subscriber.fail_shop_requests(failure)
    active_subscriber.jump_clock(days * DAY_S)

    # Build up a long backoff.
    for _ in range(7):
        active_subscriber.jump_clock(4 * HOUR_S)
        active_subscriber.renew_license()
    active_subscriber.shop_handler = working_shop
    active_subscriber.jump_clock(MINUTE_S - 1)
    assert not renew_in_new_process(active_subscriber)

    active_subscriber.jump_clock(1)
    assert not active_subscriber.renew_license()
    assert renew_in_new_process(active_subscriber) is retries


@pytest.mark.parametrize(
    "days, is_killed, expected",
    [(40, False, (True, 1, 1)), (40, True, (True, 4, 1)), (2, False, (False, 0, 0))],
)
def test_unlicensed_process_waits_for_renewal_by_other_process(
    active_subscriber, monkeypatch, days, is_killed, expected
):
    """Another process has begun to renew the 30-day license, so this one must not also request it.

    If the other process is killed, this one takes over. A licensed process does not wait.
    """
    active_subscriber.jump_clock(days * DAY_S)
    other_keyring = api._open_keyring(
        active_subscriber.product, **active_subscriber.license_options
    )
    claimed_key = other_keyring._begin_renewal("KEY-12345", None, is_starting=True)
    active_subscriber.jump_clock(20)
    polls = []

    def fake_wait_until(condition, limit_s):
        """On each poll, let the other process finish, or let 10 s pass if it was killed."""
        while not condition() and len(polls) * 10 < limit_s:
            polls.append(active_subscriber.now)
            if is_killed:
                active_subscriber.jump_clock(10)
            else:
                other_keyring._renew(claimed_key)

    monkeypatch.setattr(api, "wait_until", fake_wait_until)
    monkeypatch.setattr(api, "monotonic", lambda: active_subscriber.now)
    expected_result, expected_polls, expected_requests = expected

    assert active_subscriber.renew_license() == expected_result
    assert len(polls) == expected_polls
    assert len(active_subscriber.shop_requests) == expected_requests


def test_wait_for_other_process_is_limited_to_60_seconds(active_subscriber, monkeypatch):
    waits = []
    # Pretend that another process's renewal needs three waits. Each wait uses its whole limit.
    monkeypatch.setattr(keyring.Keyring, "is_awaiting_license", lambda _: len(waits) < 3)
    monkeypatch.setattr(api, "wait_until", lambda _, limit_s: waits.append(limit_s))
    monkeypatch.setattr(api, "monotonic", lambda: sum(waits))
    assert active_subscriber.renew_license() is False
    assert waits == [60]


def test_renamed_product_warns_once_and_sends_no_key(active_subscriber, caplog):
    active_subscriber.jump_clock(40 * DAY_S)
    active_subscriber.product = replace(active_subscriber.product, name="Sketch Pro")
    assert active_subscriber.renew_license() is False
    assert active_subscriber.renew_license() is False
    assert active_subscriber.shop_requests == []
    assert caplog.text.count("were activated for 'Sketch'") == 1


def test_activation_warns_visibly_if_key_cannot_be_stored(subscriber, monkeypatch, caplog):
    monkeypatch.setattr(key_store, "make_private_directory", Mock(side_effect=OSError("Read-only")))
    monkeypatch.setattr(logs, "warn_visibly", Mock(wraps=logs.warn_visibly))
    subscriber.activate_key()
    logs.warn_visibly.assert_called_once()
    assert "Read-only" in caplog.text
    assert "KEY-12345" not in caplog.text

    checkout("F", **subscriber.local_license.arguments).checkin()

"""When each license key is due for renewal, according to the documented schedule."""

from math import inf

import pytest

from palclient.client.sources.local.key_model import (
    ActivationOutcome,
    LicenseEntitlement,
    StoredLicenseKey,
)
from palclient.keys.schedule import FeatureRequirement, is_abandoned, schedule_renewals

MINUTE_S = 60
HOUR_S = 3600
DAY_S = 86_400
NOW = 20_000.0 * DAY_S
REFUSED = ActivationOutcome.REFUSED
UNREACHABLE = ActivationOutcome.UNREACHABLE
UNUSABLE = ActivationOutcome.UNUSABLE


def make_line(days_left=inf, feature="F", version="1.0", starts_in_days=-100):
    """Return a license line, which is perpetual by default."""
    ends_at = NOW + days_left * DAY_S
    return LicenseEntitlement(
        feature=feature, version=version, starts_at=NOW + starts_in_days * DAY_S, ends_at=ends_at
    )


def make_key(text="A", **fields):
    """Return a stored key for feature F whose last request has just completed."""
    defaults = {"features": ("F",), "requested_at": NOW, "completed_at": NOW, "version": "1.0"}
    return StoredLicenseKey(key=text, product="P", **(defaults | fields))


def make_requirement(feature="F", version="1.0", **fields):
    """Return what an application passes to ``acquire``. By default, it has no license for it."""
    return FeatureRequirement(feature=feature, version=version, **({"is_met": False} | fields))


def renewal_delay(lines, requirement=None, remind_days=7, **fields):
    """Return the seconds until a key with these license lines and fields is due for renewal."""
    return schedule_renewals({make_key(**fields): lines}, NOW, remind_days, requirement)["A"] - NOW


@pytest.mark.parametrize(
    "outcome, days_left, remind_days, expected",
    [
        (ActivationOutcome.ACCEPTED, 30, 7, DAY_S),
        (ActivationOutcome.ACCEPTED, 1, 7, DAY_S),
        (ActivationOutcome.ACCEPTED, 0, 7, HOUR_S),
        (REFUSED, 7.01, 7, DAY_S),
        (REFUSED, 7, 7, HOUR_S),
        (REFUSED, 4, 3, DAY_S),
        (REFUSED, 7.01, 0, DAY_S),
        (REFUSED, 7, 0, HOUR_S),
        (REFUSED, -50, 7, HOUR_S),
    ],
)
def test_renewal_delay_depends_on_last_outcome_and_days_left(
    outcome, days_left, remind_days, expected
):
    assert (
        renewal_delay([make_line(days_left)], remind_days=remind_days, outcome=outcome) == expected
    )


@pytest.mark.parametrize(
    "failure_fields", [{"outcome": UNREACHABLE}, {"outcome": UNUSABLE}, {"is_completed": False}]
)
@pytest.mark.parametrize("days_left, limit_s", [(8, 4 * HOUR_S), (7, HOUR_S), (-1, HOUR_S)])
def test_backoff_doubles_up_to_limit(failure_fields, days_left, limit_s):
    assert renewal_delay([make_line(days_left)], failures=1, **failure_fields) == MINUTE_S
    for failures in (*range(2, 12), 5000):
        backoff_s = min(MINUTE_S * 2 ** (failures - 1), limit_s)
        # Jitter shortens the delay by up to 10%.
        assert (
            0.9 * backoff_s - 0.001
            <= renewal_delay([make_line(days_left)], failures=failures, **failure_fields)
            <= backoff_s
        )


def test_jitter_differs_between_keys():
    keys = {
        make_key(str(index), outcome=UNREACHABLE, failures=9): [make_line(30)]
        for index in range(20)
    }
    assert len(set(schedule_renewals(keys, NOW, remind_days=7).values())) > 10


def test_backoff_counts_from_failure_but_hourly_retry_counts_from_request():
    # The request was sent 50 minutes ago, and has only just failed.
    slow_failure = {"outcome": UNREACHABLE, "requested_at": NOW - 50 * MINUTE_S}
    assert renewal_delay([make_line(days_left=30)], failures=1, **slow_failure) == MINUTE_S
    # An expired license is retried an hour after the last request, which is in 10 minutes.
    assert renewal_delay([make_line(days_left=-1)], failures=9, **slow_failure) == 10 * MINUTE_S


def test_expiring_license_is_retried_hourly_unless_other_line_extends_it():
    """A license line expires in three days, and the last attempt to renew it was refused."""
    # Another line starts on that day, so daily attempts are enough.
    assert (
        renewal_delay(
            [make_line(days_left=3), make_line(days_left=30, starts_in_days=3)], outcome=REFUSED
        )
        == DAY_S
    )
    # A gap, another feature or an older version does not extend it.
    for other_line in (
        make_line(30, starts_in_days=4),
        make_line(30, "G"),
        make_line(30, version="0.9"),
    ):
        assert renewal_delay([make_line(3), other_line], outcome=REFUSED) == HOUR_S


def test_key_is_renewed_hourly_until_its_license_starts():
    assert renewal_delay([make_line(days_left=30, starts_in_days=2)]) == HOUR_S


def test_key_is_renewed_unless_all_lines_are_perpetual():
    """``make_line()`` is a perpetual license line for F 1.0. A delay of ``inf`` means never."""
    assert renewal_delay([make_line()]) == inf
    # A time-limited feature or version is renewed daily.
    assert (
        renewal_delay([make_line(), make_line(days_left=30, feature="G")], features=("F", "G"))
        == DAY_S
    )
    assert renewal_delay([make_line(), make_line(days_left=30, version="2.0")]) == DAY_S
    # An expired feature is retried hourly.
    assert (
        renewal_delay([make_line(), make_line(days_left=-1, feature="G")], features=("F", "G"))
        == HOUR_S
    )


def test_previously_issued_line_is_renewed_unless_now_perpetual():
    # Both lines have expired. The perpetual line covers feature F, but not G.
    assert (
        renewal_delay([make_line()], time_limited_lines=(make_line(days_left=-99, feature="G"),))
        == DAY_S
    )
    assert renewal_delay([make_line()], time_limited_lines=(make_line(days_left=-9),)) == inf


def test_renewal_is_hourly_only_if_feature_of_key_is_unlicensed():
    """A license key is renewed daily, or hourly if one of its own features has no valid license."""
    # The key is only for feature F, so an expired line for G does not matter.
    assert (
        renewal_delay(
            [make_line(days_left=-1, feature="G"), make_line(days_left=30)], outcome=REFUSED
        )
        == DAY_S
    )
    # There is no license line for F.
    assert renewal_delay([]) == HOUR_S
    # A key without features is missing nothing.
    assert renewal_delay([], features=()) == DAY_S


@pytest.mark.parametrize(
    "other_line, requirement, expected",
    [
        (make_line(0, "G"), None, HOUR_S),
        (make_line(-89.9, version="2.0"), None, HOUR_S),
        (make_line(-90, "G"), None, DAY_S),
        (make_line(1, "G"), None, DAY_S),
        (make_line(-1, version="0.9"), None, DAY_S),
        (make_line(-1, "G"), make_requirement(is_met=True), HOUR_S),
        (make_line(-1, version="2.0"), make_requirement(is_met=True), DAY_S),
    ],
)
def test_key_is_renewed_hourly_for_90_days_after_one_feature_expires(
    other_line, requirement, expected
):
    """The key's main line is still valid, but the application may be waiting for the other one."""
    assert (
        renewal_delay([make_line(days_left=30)], requirement, time_limited_lines=(other_line,))
        == expected
    )


def test_perpetual_key_is_renewed_if_other_feature_or_version_is_required():
    """The key covers F 1.0, but the user may have bought an add-on or upgrade for it."""
    # The application requires F 1.0, so the key is never renewed.
    assert renewal_delay([make_line()], make_requirement()) == inf
    # It requires a feature or version for which it has no license.
    assert (
        renewal_delay([make_line()], make_requirement("G"))
        == renewal_delay([make_line()], make_requirement(version="2.0"))
        == HOUR_S
    )
    # It has G from another source, such as a floating seat.
    assert renewal_delay([make_line()], make_requirement("G", is_met=True)) == DAY_S
    # It already has a perpetual license for G.
    assert (
        renewal_delay([make_line()], make_requirement("G", is_met=True, is_permanent=True)) == inf
    )


def test_newer_version_on_trial_triggers_one_immediate_renewal():
    trial = make_requirement(version="2.0", is_on_trial=True)
    assert renewal_delay([make_line()], trial) == 0
    # The key's last request was already made by version 2.0.
    assert renewal_delay([make_line()], trial, version="2.0") == HOUR_S


def test_feature_covered_by_one_key_does_not_renew_unrelated_key():
    """Key A has a perpetual license for F 1.0, and key B provides what the application requires.

    Each assertion checks when A is next renewed, in case it has been upgraded. ``inf`` means never.
    """
    # While B's 30-day license covers feature G, A is not renewed.
    keys = {
        make_key(): [make_line()],
        make_key("B", features=("G",)): [make_line(days_left=30, feature="G")],
    }
    assert (
        schedule_renewals(keys, NOW, remind_days=7, requirement=make_requirement("G", is_met=True))[
            "A"
        ]
        == inf
    )

    # Once B's license has expired, A is tried hourly.
    assert (
        schedule_renewals(keys, NOW + 31 * DAY_S, remind_days=7, requirement=make_requirement("G"))[
            "A"
        ]
        == NOW + HOUR_S
    )

    # If B provides a newer version of A's own feature, A is renewed daily.
    keys = {make_key(): [make_line()], make_key("B"): [make_line(days_left=14, version="2.0")]}
    assert (
        schedule_renewals(
            keys, NOW, remind_days=7, requirement=make_requirement(version="2.0", is_met=True)
        )["A"]
        == NOW + DAY_S
    )


@pytest.mark.parametrize(
    "minutes_ago, expected", [(0, MINUTE_S), (14, MINUTE_S), (14.1, DAY_S), (-5, DAY_S)]
)
def test_key_is_polled_every_minute_for_15_minutes_after_purchase(minutes_ago, expected):
    assert (
        renewal_delay([make_line(30)], outcome=REFUSED, purchase_at=NOW - minutes_ago * MINUTE_S)
        == expected
    )


def test_first_poll_is_one_minute_after_purchase():
    assert (
        renewal_delay([make_line(days_left=30)], requested_at=NOW - HOUR_S, purchase_at=NOW)
        == MINUTE_S
    )


@pytest.mark.parametrize("requested_at", [NOW + 400 * DAY_S, inf, float("nan")])
def test_key_is_due_immediately_if_last_request_time_is_invalid(requested_at):
    assert renewal_delay([make_line(days_left=30)], requested_at=requested_at) == 0


@pytest.mark.parametrize(
    "lines, refused_days, fields, expected",
    [
        ([make_line(-90)], 90, {}, True),
        ([make_line(-89.9)], 200, {}, False),
        ([make_line(-200)], 89.9, {}, False),
        ([make_line(-200), make_line()], 200, {}, False),
        ([], 200, {"time_limited_lines": (make_line(-89),)}, False),
        ([], 200, {"outcome": UNREACHABLE}, False),
    ],
)
def test_key_is_abandoned_after_90_days_expired_and_refused(lines, refused_days, fields, expected):
    stored_key = make_key(
        **({"outcome": REFUSED, "refused_since": NOW - refused_days * DAY_S} | fields)
    )
    assert is_abandoned(stored_key, lines, NOW) is expected

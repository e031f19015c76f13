"""When each key is due: the table of the manual, row by row."""

from math import inf

import pytest

from palclient.client.sources.local.key_model import (
    ActivationOutcome,
    LicenseEntitlement,
    StoredLicenseKey,
)
from palclient.keys.schedule import FeatureRequirement, is_abandoned, schedule_renewals

MINUTE, HOUR, DAY = 60, 3600, 86_400
NOW = 20_000.0 * DAY
REFUSED, AWAY, UNUSABLE = (
    ActivationOutcome.REFUSED,
    ActivationOutcome.UNREACHABLE,
    ActivationOutcome.UNUSABLE,
)


def line(days=inf, feature="F", version="1.0", starts=-100):
    ends_at = NOW + days * DAY
    return LicenseEntitlement(
        feature=feature, version=version, starts_at=NOW + starts * DAY, ends_at=ends_at
    )


def key(text="A", **members):
    usual = {"features": ("F",), "requested_at": NOW, "completed_at": NOW, "version": "1.0"}
    return StoredLicenseKey(key=text, product="P", **(usual | members))


def need(feature="F", version="1.0", **members):
    return FeatureRequirement(feature=feature, version=version, **({"is_met": False} | members))


def pause(lines, wanted=None, remind_days=7, **members):
    return schedule_renewals({key(**members): lines}, NOW, remind_days, wanted)["A"] - NOW


@pytest.mark.parametrize(
    "outcome, days, remind_days, expected",
    [
        (ActivationOutcome.ACCEPTED, 30, 7, DAY),
        (ActivationOutcome.ACCEPTED, 1, 7, DAY),
        (ActivationOutcome.ACCEPTED, 0, 7, HOUR),
        (REFUSED, 7.01, 7, DAY),
        (REFUSED, 7, 7, HOUR),
        (REFUSED, 4, 3, DAY),
        (REFUSED, 7.01, 0, DAY),
        (REFUSED, 7, 0, HOUR),
        (REFUSED, -50, 7, HOUR),
    ],
)
def test_the_pause_after_an_answer(outcome, days, remind_days, expected):
    assert pause([line(days)], remind_days=remind_days, outcome=outcome) == expected


@pytest.mark.parametrize(
    "failed", [{"outcome": AWAY}, {"outcome": UNUSABLE}, {"is_completed": False}]
)
@pytest.mark.parametrize("days, limit", [(8, 4 * HOUR), (7, HOUR), (-1, HOUR)])
def test_the_pauses_after_failures_double_up_to_a_limit(failed, days, limit):
    assert pause([line(days)], failures=1, **failed) == MINUTE
    for failures in (*range(2, 12), 5000):
        full = min(MINUTE * 2 ** (failures - 1), limit)
        assert 0.9 * full - 0.001 <= pause([line(days)], failures=failures, **failed) <= full


def test_the_jitter_differs_between_keys():
    keys = {key(str(each), outcome=AWAY, failures=9): [line(30)] for each in range(20)}
    assert len(set(schedule_renewals(keys, NOW, 7).values())) > 10


def test_a_pause_counts_from_a_slow_failure_but_no_program_waits_over_an_hour():
    slow = {"outcome": AWAY, "requested_at": NOW - 50 * MINUTE}
    assert pause([line(30)], failures=1, **slow) == MINUTE
    assert pause([line(-1)], failures=9, **slow) == 10 * MINUTE


def test_a_line_that_another_continues_has_no_last_days():
    assert pause([line(3), line(30, starts=3)], outcome=REFUSED) == DAY
    for other in (line(30, starts=4), line(30, "G"), line(30, version="0.9")):
        assert pause([line(3), other], outcome=REFUSED) == HOUR


def test_a_license_that_starts_later_is_not_yet_the_keys_license():
    assert pause([line(30, starts=2)]) == HOUR


def test_a_key_is_due_while_a_line_of_it_has_an_end():
    assert pause([line()]) == inf
    assert pause([line(), line(30, "G")], features=("F", "G")) == DAY
    assert pause([line(), line(30, version="2.0")]) == DAY
    assert pause([line(), line(-1, "G")], features=("F", "G")) == HOUR
    assert pause([line()], time_limited_lines=(line(-99, "G"),)) == DAY
    assert pause([line()], time_limited_lines=(line(-9),)) == inf
    assert pause([line(-1, "G"), line(30)], outcome=REFUSED) == DAY
    assert pause([]) == HOUR
    assert pause([], features=()) == DAY


@pytest.mark.parametrize(
    "ended, wanted, expected",
    [
        (line(0, "G"), None, HOUR),
        (line(-89.9, version="2.0"), None, HOUR),
        (line(-90, "G"), None, DAY),
        (line(1, "G"), None, DAY),
        (line(-1, version="0.9"), None, DAY),
        (line(-1, "G"), need(is_met=True), HOUR),
        (line(-1, version="2.0"), need(is_met=True), DAY),
    ],
)
def test_a_program_may_run_without_a_line_that_has_ended(ended, wanted, expected):
    assert pause([line(30)], wanted, time_limited_lines=(ended,)) == expected


def test_acquire_also_asks_for_what_the_lines_do_not_cover():
    assert pause([line()], need()) == inf
    assert pause([line()], need("G")) == pause([line()], need(version="2.0")) == HOUR
    assert pause([line()], need("G", is_met=True)) == DAY
    assert pause([line()], need("G", is_met=True, is_permanent=True)) == inf


def test_a_higher_version_on_its_trial_asks_at_once_and_only_once():
    trial = need(version="2.0", is_on_trial=True)
    assert pause([line()], trial) == 0
    assert pause([line()], trial, version="2.0") == HOUR


def test_a_feature_that_one_key_serves_is_asked_of_no_key_that_never_had_it():
    keys = {key(): [line()], key("B", features=("G",)): [line(30, "G")]}
    assert schedule_renewals(keys, NOW, 7, need("G", is_met=True))["A"] == inf
    assert schedule_renewals(keys, NOW + 31 * DAY, 7, need("G"))["A"] == NOW + HOUR
    keys = {key(): [line()], key("B"): [line(14, version="2.0")]}
    assert schedule_renewals(keys, NOW, 7, need(version="2.0", is_met=True))["A"] == NOW + DAY


@pytest.mark.parametrize(
    "minutes_ago, expected", [(0, MINUTE), (14, MINUTE), (14.1, DAY), (-5, DAY)]
)
def test_a_user_who_pays_is_asked_for_each_minute_of_a_quarter_of_an_hour(minutes_ago, expected):
    assert pause([line(30)], outcome=REFUSED, purchase_at=NOW - minutes_ago * MINUTE) == expected


def test_the_first_call_comes_a_minute_after_the_user_went_to_pay():
    assert pause([line(30)], requested_at=NOW - HOUR, purchase_at=NOW) == MINUTE


@pytest.mark.parametrize("requested_at", [NOW + 400 * DAY, inf, float("nan")])
def test_a_wrong_time_of_the_last_call_stops_no_renewal(requested_at):
    assert pause([line(30)], requested_at=requested_at) == 0


@pytest.mark.parametrize(
    "lines, refused_days, members, expected",
    [
        ([line(-90)], 90, {}, True),
        ([line(-89.9)], 200, {}, False),
        ([line(-200)], 89.9, {}, False),
        ([line(-200), line()], 200, {}, False),
        ([], 200, {"time_limited_lines": (line(-89),)}, False),
        ([], 200, {"outcome": AWAY}, False),
    ],
)
def test_a_key_is_dropped_90_days_of_refusals_after_its_last_line(
    lines, refused_days, members, expected
):
    kept = key(**({"outcome": REFUSED, "refused_since": NOW - refused_days * DAY} | members))
    assert is_abandoned(kept, lines, NOW) is expected

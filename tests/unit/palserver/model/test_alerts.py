"""Warnings about licenses and certificates that have expired or will expire soon."""

import pytest

from palserver.model.alerts import (
    MAX_NAMES_SHOWN,
    abbreviate_names,
    certificate_alerts,
    license_alerts,
)
from palserver.model.license_lines import PoolLicenseLine
from palserver.model.timing import DAY_S, NEVER

NOW_S = 10 * DAY_S  # The end of 1970-01-10.
WARN_BEFORE_S = 5 * DAY_S


def line(first_day=1, last_day=NEVER, seats=2, version="2.0"):
    """Return a license line that is valid on these days of January 1970."""
    return PoolLicenseLine(
        version=version, seats=seats, from_s=(first_day - 1) * DAY_S, until_s=last_day * DAY_S
    )


def alert_texts(pools, **options):
    alerts = license_alerts(pools, NOW_S, warn_before_s=WARN_BEFORE_S, **options)
    return [alert.text for alert in alerts]


def test_names_beyond_limit_are_only_counted():
    names = [f"name{number}" for number in range(MAX_NAMES_SHOWN)]
    assert abbreviate_names(names) == ", ".join(names)
    assert abbreviate_names([*names, "extra"]).endswith(f"{names[-1]} and 1 more")


@pytest.mark.parametrize(
    "lines, expected",
    [
        ([line(last_day=16)], []),
        ([line(last_day=15)], ["expires on 1970-01-15."]),
        ([line(last_day=10)], ["expired on 1970-01-10"]),
        ([line(last_day=3), line(last_day=8)], ["expired on 1970-01-08"]),
        ([line(last_day=10), line()], []),
        ([line(last_day=14), line(last_day=12)], ["01-12", "01-14"]),
        ([line(last_day=12), line(first_day=13)], []),
        ([line(last_day=12), line(first_day=14)], ["01-12"]),
        ([line(last_day=12), line(first_day=13, seats=1)], ["01-12"]),
        ([line(last_day=12), line(version="1.0"), line(first_day=13, version="1.0")], ["01-12"]),
        ([line(first_day=13)], ["start date"]),
        ([line(first_day=13, last_day=14)], ["01-14", "start date"]),
    ],
)
def test_license_alerts_report_each_loss_of_seats(lines, expected):
    for text, keyword in zip(alert_texts({"F": lines}), expected, strict=True):
        assert keyword in text


@pytest.mark.parametrize(
    "next_pools, alert_count", [({"F": [line()]}, 0), ({"F": [line(seats=1)]}, 1), ({}, 1)]
)
def test_upcoming_license_causes_alert_only_if_it_has_fewer_seats(next_pools, alert_count):
    texts = alert_texts({"F": [line(last_day=14)]}, upcoming={12 * DAY_S: next_pools})
    assert len(texts) == alert_count


def test_license_without_lines_causes_alert():
    (text,) = alert_texts({})
    assert "no usable lines" in text


@pytest.mark.parametrize("files, phrase", [(["a.txt"], "a.txt is"), (["a", "b"], "a, b are")])
def test_expiry_alert_mentions_ignored_files(files, phrase):
    pools = {"F": [line(last_day=12)]}
    assert phrase in alert_texts(pools, ignored_files=files)[0]
    assert ".txt" not in alert_texts(pools)[0]


@pytest.mark.parametrize("last_day, kinds", [(9, ["certificate"]), (15, ["certificate"]), (16, [])])
def test_certificate_alert_starts_with_warning_period(last_day, kinds):
    alerts = certificate_alerts(last_day * DAY_S, NOW_S, warn_before_s=WARN_BEFORE_S)
    assert [alert.kind for alert in alerts] == kinds

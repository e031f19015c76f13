"""The policies that a grant reports to the client."""

import pytest

from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness
from tests.support.simulated.pools import make_pool, pool_lines, suite_lines

ONE_SEAT = "FEATURE A acme 1.0 permanent 1 BORROW=720 SIGN=AB\n"
TWO_SEATS = "FEATURE A acme 1.0 permanent 2 BORROW=720 SIGN=AB\n"


@pytest.mark.parametrize(
    "options, idle_s",
    [
        ("", None),
        ("TIMEOUT A 1", 1),
        ("TIMEOUT B 5", None),
        ("TIMEOUTALL 900", 900),
        ("TIMEOUT A 60\nTIMEOUTALL 900", 60),
        ("TIMEOUT A 0\nTIMEOUTALL 900", None),
        ("TIMEOUT A 60\nTIMEOUT A:VERSION=1.0 70", 70),
    ],
)
def test_grant_reports_idle_timeout_for_leases_only(options, idle_s):
    master = DispatcherHarness(TWO_SEATS, options)
    # The second request is a retry.
    for status in (201, 200):
        assert master.checkout("held") == status
        assert master.last_response.get("idle_s") == idle_s
    assert master.checkout("loan", for_s=DAY_S) == 201
    assert master.last_response.get("idle_s") is None


@pytest.mark.parametrize(
    "lines, options, hours",
    [
        (ONE_SEAT, "", 720),
        (ONE_SEAT, "MAX_BORROW_HOURS A 48", 48),
        (ONE_SEAT, "EXCLUDE_BORROW A USER ann", 0),
        (ONE_SEAT.replace(" BORROW=720", ""), "", 0),
    ],
)
def test_grant_reports_max_borrow_period(lines, options, hours):
    master = DispatcherHarness(lines, options)
    assert master.checkout("held", holder="ann") == 201
    assert master.last_response["borrow_limit_s"] == hours * 3600


@pytest.mark.parametrize(
    "dup_group, expected_fields",
    [("", None), ("DUP_GROUP=UH ", ["host", "user"]), ("DUP_GROUP=SITE ", [])],
)
def test_borrow_grant_reports_dup_group_fields(dup_group, expected_fields):
    master = DispatcherHarness(ONE_SEAT.replace("SIGN", f"{dup_group}SIGN"))
    assert master.checkout("loan", for_s=DAY_S) == 201
    assert master.last_response["shared_by"] == expected_fields


def test_grant_reports_longest_borrow_period_of_any_line():
    master = DispatcherHarness(
        "INCREMENT A acme 1 permanent 1 BORROW=24\nINCREMENT A acme 1 permanent 1 BORROW=48"
    )
    master.checkout("a")
    assert master.last_response["borrow_limit_s"] == 48 * 3600


def test_borrow_on_two_lines_reports_sharing_fields_of_both():
    line = "INCREMENT A acme 1 permanent 1 BORROW"
    master = DispatcherHarness(f"{line} DUP_GROUP=U\n{line} DUP_GROUP=H")
    master.checkout("a", count=2, for_s=DAY_S)
    assert master.last_response["shared_by"] == ["host", "user"]


@pytest.mark.parametrize("elapsed_s, hours", [(DAY_S - 1, 48), (DAY_S, 24)])
def test_reported_borrow_period_ignores_expired_line(elapsed_s, hours):
    """The clock starts at 00:00 on the last day of the line that allows 48 hours."""
    master = DispatcherHarness(
        "INCREMENT A acme 1 permanent 1 BORROW=24\nINCREMENT A acme 1 1-jan-2030 1 BORROW=48"
    )
    master.advance(elapsed_s)
    master.checkout("a")
    assert master.last_response["borrow_limit_s"] == hours * 3600


def test_grant_reports_license_expiry_and_vendor_string():
    master = DispatcherHarness("FEATURE A acme 1 5-jan-2030 1 VENDOR_STRING=premium")
    master.checkout("a")
    assert master.last_response["license_expires"] == "2030-01-05"
    assert master.last_response["vendor_string"] == "premium"


def test_grant_recommends_renewal_after_third_of_ttl():
    master = DispatcherHarness(ONE_SEAT, ttl_s=100)
    master.checkout("a")
    assert master.last_response["renew_s"] == pytest.approx(100 / 3)


def test_reported_borrow_period_ignores_line_for_older_version():
    master = make_pool("1 permanent 1 BORROW", "2 permanent 1")
    master.checkout("a", version="2")
    assert master.last_response["borrow_limit_s"] == 0


@pytest.mark.parametrize(
    "lines, count, shared_by",
    [
        (pool_lines("1 permanent 1 BORROW DUP_GROUP=U", "2 permanent 1 BORROW"), 1, ["user"]),
        (pool_lines("1 permanent 1 BORROW DUP_GROUP=U", "2 permanent 1 BORROW"), 2, None),
        (suite_lines("1 permanent 1 BORROW DUP_GROUP=U SUITE_DUP_GROUP=H"), 1, ["host", "user"]),
    ],
)
def test_borrowed_seats_are_shared_only_as_all_their_lines_allow(lines, count, shared_by):
    master = DispatcherHarness(lines)
    master.checkout("a", count=count, for_s=60)
    assert master.last_response["shared_by"] == shared_by


SUITE = suite_lines("1 permanent 1 BORROW=720 DUP_GROUP=U")
OTHER_SUITE = suite_lines("1 permanent 1 BORROW=96", name="T")


@pytest.mark.parametrize(
    "lines, options, idle_s",
    [
        (SUITE, "TIMEOUT S 60\nTIMEOUTALL 900", 60),
        (SUITE, "TIMEOUT S 0\nTIMEOUTALL 900", None),
        (SUITE, "TIMEOUT A 70\nTIMEOUT S 60", 70),
        (SUITE, "TIMEOUT A 0\nTIMEOUT S 60", None),
        (SUITE + OTHER_SUITE, "TIMEOUT S 60\nTIMEOUT T 80\nEXCLUDE T USER ann", 60),
        (SUITE + TWO_SEATS, "TIMEOUT S 60\nTIMEOUTALL 900", 900),
        (SUITE.replace(" OPTIONS=SUITE", ""), "TIMEOUT A 70\nTIMEOUT S 60", 60),
    ],
)
def test_idle_timeout_falls_back_to_suite_in_use(lines, options, idle_s):
    master = DispatcherHarness(lines, options)
    for lease_id, status in (("first", 201), ("second", 201), ("second", 200)):
        assert master.checkout(lease_id) == status
        assert master.last_response.get("idle_s") == idle_s


@pytest.mark.parametrize(
    "lines, options, hours",
    [
        (SUITE, "MAX_BORROW_HOURS S 48", 48),
        (SUITE, "MAX_BORROW_HOURS A 24\nMAX_BORROW_HOURS S 48", 24),
        (SUITE, "EXCLUDE_BORROW S USER ann", 0),
        (SUITE, "EXCLUDE_BORROW S USER bob", 720),
        (SUITE + OTHER_SUITE, "MAX_BORROW_HOURS S 48", 96),
        (SUITE + OTHER_SUITE, "EXCLUDE S USER ann", 96),
        (SUITE + pool_lines("1 permanent 1 BORROW=24"), "MAX_BORROW_HOURS S 48", 720),
    ],
)
def test_borrow_limit_follows_suite_rules_unless_feature_is_sold_alone(lines, options, hours):
    master = DispatcherHarness(lines, options)
    assert master.checkout("held") == 201
    assert master.last_response["borrow_limit_s"] == hours * 3600

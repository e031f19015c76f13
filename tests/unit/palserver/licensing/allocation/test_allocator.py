"""How many seats are granted, to whom, and under which line."""

from dataclasses import replace

import pytest

from palserver.licensing.tracking import seat_counts
from palserver.model.requests import Usage
from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness
from tests.support.simulated.pools import make_pool, pool_lines, suite_lines

TEN_SEAT_LICENSE = "FEATURE A acme 1.0 permanent 10 BORROW"


def count_grants(master, holder, **fields):
    """Try 12 checkouts with the IDs ``<holder>0``, ``<holder>1``, ..., and count the grants."""
    return sum(
        master.checkout(f"{holder}{index}", holder=holder, **fields) == 201 for index in range(12)
    )


@pytest.mark.parametrize("extra_line", ["", "\nINCREMENT A acme 1 permanent 5"])
def test_shrunk_license_grants_nothing_until_usage_drops_below_it(extra_line):
    """The license shrinks from five seats to two while its fourth and fifth seats are held.

    Free seats of an older version (``extra_line``) must make no difference.
    """
    master = DispatcherHarness("INCREMENT A acme 2 permanent 5" + extra_line)
    assert count_grants(master, "ann", version="2") == 5

    # Ann's five leases have the IDs "ann0" to "ann4".
    master.checkin("ann0", "ann1", "ann2")
    master.reread("INCREMENT A acme 2 permanent 2" + extra_line)
    assert count_grants(master, "bob", version="2") == 0

    master.restart()
    assert count_grants(master, "bob", version="2") == 0
    assert master.renew("ann3", "ann4") == ["ann3", "ann4"]

    master.checkin("ann3")
    assert count_grants(master, "bob", version="2") == 1


def test_seats_held_on_expired_line_count_against_its_successor():
    """A renewed license does not double the seats at midnight."""
    lines = "INCREMENT A acme 1 1-jan-2030 2\nINCREMENT A acme 1 permanent 3 START=2-jan-2030"
    master = DispatcherHarness(lines, ttl_s=9 * DAY_S)
    assert count_grants(master, "ann") == 2
    master.advance(DAY_S)
    assert count_grants(master, "bob") == 1


def test_reread_adds_seats_and_features_immediately():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1\nFEATURE OLD acme 1 permanent 1")
    assert count_grants(master, "ann") == count_grants(master, "old", feature="OLD") == 1
    master.reread(TEN_SEAT_LICENSE + "\nFEATURE B acme 1 permanent 2", "MAX 3 A HOST pc")
    # Bob is on the same host as Ann, whose seat counts toward the new limit of three.
    assert count_grants(master, "bob") == 2
    assert count_grants(master, "cy", feature="B") == 2
    assert master.seats_in_use() == {"A": 3, "B": 2, "OLD": 1}


@pytest.mark.parametrize(
    "options, overdraft_seats", [("", 3), ("MAX_OVERDRAFT A 1", 1), ("MAX_OVERDRAFT A 0", 0)]
)
def test_overdraft_seats_can_be_checked_out_but_not_borrowed(options, overdraft_seats):
    """Overdraft seats are extras beyond the two purchased. The options file may limit them."""
    master = DispatcherHarness("FEATURE A acme 1.0 permanent 2 OVERDRAFT=3 BORROW", options)
    assert count_grants(master, "ann", for_s=60) == 2
    assert count_grants(master, "bob") == overdraft_seats
    (pool,) = master.service.summarize_pools(0.0)
    assert pool["total"] == 2 + overdraft_seats
    assert pool.get("overdraft", 0) == overdraft_seats


@pytest.mark.parametrize(
    "options, expected_grants",
    [
        ("MAX 2 A USER ALL_USERS", [2, 0, 2, 2]),
        ("MAX 3 A USER ann\nMAX 1 A USER ALL_USERS", [3, 0, 1, 1]),
        ("MAX 2 A USER ALL_USERS\nMAX 3 A USER ann\nMAX 1 A USER cy", [2, 0, 2, 1]),
        ("GROUP g ann bob\nGROUP h cy\nMAX 2 A GROUP ALL_GROUPS", [2, 0, 0, 2]),
        ("GROUP g ann\nGROUP h bob\nMAX 3 A GROUP g\nMAX 1 A GROUP ALL_GROUPS", [3, 0, 1, 6]),
    ],
)
def test_default_max_rule_limits_each_user_or_group_separately(options, expected_grants):
    """``expected_grants`` are the seats that Ann, Ann on another host, Bob and Cy get in turn.

    A MAX rule for one name overrides a later default, but can only lower an earlier one.
    """
    master = DispatcherHarness(TEN_SEAT_LICENSE, options)
    ann_grants = count_grants(master, "ann")
    master.restart()
    later_grants = [count_grants(master, holder) for holder in ("ann@lab", "bob", "cy")]
    assert [ann_grants, *later_grants] == expected_grants


def test_last_max_borrow_hours_rule_takes_effect():
    master = DispatcherHarness(
        TEN_SEAT_LICENSE, options="MAX_BORROW_HOURS A 1\nMAX_BORROW_HOURS A 9\nMAX_BORROW_HOURS A 5"
    )
    master.checkout("1", for_s=DAY_S)
    assert master.last_response["borrowed_until"] == "2030-01-01T05:00:00.000Z"


@pytest.mark.parametrize(
    "licensed, covered, newer",
    [
        ("8.1", "8.10.0", "8.5.1"),
        ("8.0", "8.0.0", "8.0.1"),
        ("8.1.9", "8.05", "8.1.10"),
        ("8.1.1", "8", "8.2"),
    ],
)
def test_license_covers_versions_up_to_its_own(licensed, covered, newer):
    """The versions may have different numbers of parts, as in 8.1 and 8.0.1."""
    master = DispatcherHarness(f"FEATURE A acme {licensed} permanent 2")
    assert master.checkout("1", version=covered) == 201
    assert master.checkout("2", version=newer) == "version-not-covered"


def test_client_address_is_used_by_rules_but_hidden_from_usage():
    master = DispatcherHarness(
        TEN_SEAT_LICENSE, options="INCLUDE A HOST 10.*\nMAX 1 A INTERNET 10.1.*"
    )
    # A host name that looks like an allowed address does not count.
    assert master.checkout("1", holder="eve@10.0.0.1", address="192.0.2.1") == "not-included"
    assert master.checkout("2", holder="ann", address="::ffff:10.1.0.1") == 201

    master.restart()
    # The quota still includes the stored address of lease 2.
    assert master.checkout("3", holder="bob", address="10.1.0.2") == "over-max"

    # A holder may retry its checkout from another network.
    assert master.checkout("2", holder="ann", address="10.2.0.1") == 200
    master.request(Usage())
    assert "10.1.0" not in str(master.last_response)


def test_grant_reports_expiry_and_vendor_string_of_its_line():
    """Each checkout is sent twice, because a retry must report the same terms."""
    master = DispatcherHarness(
        'INCREMENT A acme 1 31-dec-2031 1 VENDOR_STRING="a b"\nINCREMENT A acme 1 permanent 1'
    )
    for lease_id, expiry, vendor_string in [("1", "2031-12-31", "a b"), ("2", "permanent", "")] * 2:
        master.checkout(lease_id)
        assert master.last_response["license_expires"] == expiry
        assert master.last_response["vendor_string"] == vendor_string


def test_denied_queued_checkout_does_not_block_later_checkouts():
    """Bob queues for two seats, and is denied when the license temporarily shrinks to one.

    That must remove him from the queue, so that Eve gets the second seat once it is back.
    """
    master = DispatcherHarness("FEATURE A acme 1.0 permanent 2")
    assert master.checkout("1", holder="ann") == 201
    assert master.checkout("2", holder="bob", count=2, queue=True) == 202

    master.reread("FEATURE A acme 1.0 permanent 1")
    assert master.checkout("2", holder="bob", count=2, queue=True) == "too-many-asked"

    master.reread("FEATURE A acme 1.0 permanent 2")
    assert master.checkout("3", holder="eve") == 201


def test_retry_after_reread_reports_line_that_covers_its_version():
    """The new license file assigns the held seat's number to a line for an older version."""
    master = DispatcherHarness("INCREMENT A acme 2 31-dec-2031 1")
    master.checkout("1", version="2")
    master.reread("INCREMENT A acme 1 1-jan-2031 1\nINCREMENT A acme 2 31-dec-2031 1")
    assert master.checkout("1", version="2") == 200
    assert master.last_response["license_expires"] == "2031-12-31"


def test_unrenewed_suite_and_plain_leases_expire_after_restart():
    suite = 'PACKAGE S acme 1 COMPONENTS="A B" OPTIONS=SUITE\nINCREMENT S acme 1 permanent 3'
    master = DispatcherHarness(f"{suite}\nFEATURE Z acme 1 permanent 3")
    for index in range(3):
        assert master.checkout(f"A{index}", feature="A") == 201
        assert master.checkout(f"Z{index}", feature="Z") == 201
    master.restart()
    # The TTL is 120 s.
    master.advance(300)
    assert set(master.seats_in_use().values()) == {0}


def test_write_backlog_defers_only_multi_seat_checkouts():
    master = DispatcherHarness(TEN_SEAT_LICENSE)
    master.count_pending_records = lambda: 10**6
    assert master.checkout("1", count=2) == "overloaded"
    assert master.checkout("2") == 201


def test_pool_summary_omits_expired_lines_unless_all_have_expired():
    """The line for version 2 expires after one day, and the line for version 1 after two."""
    master = DispatcherHarness("INCREMENT A acme 2 1-jan-2030 1\nINCREMENT A acme 1 2-jan-2030 1")
    for version, total in (("2", 2), ("1", 1), ("2", 0)):
        (pool,) = master.service.summarize_pools(master.now)
        assert pool["version"] == version
        assert pool["total"] == total
        assert pool["vendor"] == "acme"
        master.advance(DAY_S)


def test_not_started_denial_reports_start_date():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 START=17-feb-2030")
    assert master.checkout("1") == "not-started"
    assert "starts on 2030-02-17" in master.last_response["detail"]


def test_borrowed_seat_is_held_longer_after_clock_is_set_back():
    """The borrower can use the seat until its wall-clock expiry, which is now 1800 s later."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 BORROW")
    master.checkout("1", holder="ann", for_s=7200)
    master.advance(3600)
    set_back_config = replace(master.config, wall_epoch_s=master.config.wall_epoch_s - 1800)
    master.service.reconfigure(set_back_config, None)
    master.advance(3600 + 900)
    assert master.checkout("2", holder="bob") == "seats-taken"

    master.advance(1800)
    assert master.checkout("3", holder="bob") == 201


def test_reread_without_options_file_lifts_max_rule():
    license_line = "FEATURE A acme 1 permanent 2"
    master = DispatcherHarness(license_line, options="MAX 1 A USER ann")
    master.checkout("1", holder="ann")
    master.reread(license_line, options="")
    assert master.checkout("2", holder="ann") == 201


def test_checkout_on_lines_with_different_sharing_rules_is_not_shared():
    master = make_pool("1 permanent 1 DUP_GROUP=U", "1 permanent 1")
    assert master.checkout("a", count=2) == 201
    assert master.checkout("b") == "seats-taken"


def test_lingering_seat_is_not_reused_for_version_that_it_does_not_cover():
    master = make_pool("1 permanent 1", "2 permanent 1", options="LINGER A 600")
    master.checkout("a", version="1")
    master.checkin("a")
    assert master.checkout("b", version="2") == 201
    assert master.seats_in_use() == {"A": 2}


def test_queued_checkout_that_would_need_reserved_seat_in_its_turn_is_skipped():
    """Once Bob is served, Cy would need Eve's seat. Dan may take the other one."""
    master = make_pool("1 permanent 3", options="RESERVE 1 A USER eve")
    master.checkout("a", count=2)
    assert master.checkout("b", holder="bob", queue=True) == 202
    assert master.checkout("c", holder="cy", count=2, queue=True) == 202
    master.checkin("a")
    assert master.checkout("d", holder="dan") == 201


def test_seat_recount_does_not_defer_feature_without_quotas(monkeypatch):
    master = DispatcherHarness(
        TEN_SEAT_LICENSE + "\nFEATURE B acme 1 permanent 1", "MAX 2 A USER ann"
    )
    master.checkout("holder")
    monkeypatch.setattr(seat_counts, "COUNT_BATCH_SIZE", 0)  # The count never finishes.
    master.restart()
    assert master.checkout("a") == "overloaded"
    assert master.checkout("b", feature="B") == 201


def test_user_excluded_from_suite_can_queue_for_standalone_seat():
    master = DispatcherHarness(
        suite_lines("1 permanent 1") + pool_lines("1 permanent 1"), "EXCLUDE S USER ann"
    )
    assert master.checkout("a") == 201
    assert master.checkout("b", queue=True) == 202


@pytest.mark.parametrize("first_may_share", [False, True])
def test_seat_is_not_shared_if_either_checkout_opts_out(first_may_share):
    master = make_pool("1 permanent 1 DUP_GROUP=U")
    master.checkout("a", may_share=first_may_share)
    assert master.checkout("b", may_share=not first_may_share) == "seats-taken"


def test_held_seat_can_be_shared_although_license_has_shrunk():
    master = make_pool("1 permanent 2 DUP_GROUP=U")
    master.checkout("a", holder="ann")
    master.checkout("b", holder="bob")
    master.reread(pool_lines("1 permanent 1 DUP_GROUP=U"))
    assert master.checkout("c", holder="bob") == 201


def test_group_within_its_max_cannot_grow_ahead_of_queued_checkout():
    master = make_pool("1 permanent 2 DUP_GROUP=U", options="MAX 2 A USER ann")
    master.checkout("a", holder="ann")
    assert master.checkout("b", holder="bob", count=2, queue=True) == 202
    assert master.checkout("c", holder="ann", count=2) == "seats-taken"


def test_queue_of_second_feature_withholds_exactly_its_requested_seats():
    master = DispatcherHarness(pool_lines("1 permanent 1", feature="B") + TEN_SEAT_LICENSE)
    for feature, seats in [("B", 1), ("A", 10)]:
        master.checkout(f"holds {feature}", feature=feature, count=seats)
        assert master.checkout(f"awaits {feature}", feature=feature, queue=True) == 202
    master.checkin("holds A")
    assert count_grants(master, "bob") == 9


@pytest.mark.parametrize("version, total", [("1", 8), ("2", 3)])
def test_denial_in_partly_used_pool_reports_seats_in_use(version, total):
    master = make_pool("1 permanent 5", "2 permanent 3")
    master.checkout("a", version="2")
    assert master.checkout("b", version=version, count=total) == "seats-taken"
    assert master.last_response["in_use"] == 1
    assert ("for version" in master.last_response["detail"]) == (version == "2")


def test_reserved_denial_reports_seat_counts_and_first_unused_reservation():
    master = make_pool("1 permanent 4", options="RESERVE 1 A USER bob\nRESERVE 2 A USER eve")
    master.checkout("b", holder="bob")
    assert master.checkout("a", count=2) == "reserved"
    assert master.last_response["detail"].startswith("2 of 3 ")
    assert "line 2" in master.last_response["detail"]


def test_overdraft_does_not_count_toward_borrow_lowwater():
    master = make_pool("1 permanent 3 OVERDRAFT=5 BORROW", options="BORROW_LOWWATER A 1")
    assert count_grants(master, "ann", for_s=60) == 2


def test_lingering_seat_is_reused_in_pool_with_several_lines():
    master = make_pool(
        "1 permanent 1 DUP_GROUP=U", "2 permanent 1 DUP_GROUP=U", options="LINGER A 9"
    )
    master.checkout("a")
    master.checkin("a")
    master.checkout("b")
    assert [seat.grant.id for seat in master.table.held_checkouts()] == ["b"]


@pytest.mark.parametrize("feature", ["A", "B"])
@pytest.mark.parametrize("for_s", [0, 3600])
def test_denial_says_whether_suite_is_borrowed(feature, for_s):
    master = DispatcherHarness(suite_lines("1 permanent 1 BORROW SUITE_DUP_GROUP=U"))
    assert master.checkout("first", for_s=for_s) == 201
    assert master.checkout("second", "bob", feature) == "seats-taken"
    assert ("Borrowed seats of the suite 'S': 1." in master.last_response["detail"]) == bool(for_s)


@pytest.mark.parametrize(
    "count, cause",
    [
        (5, "a single checkout is limited to 3."),
        (6, "the pool has 5, of which one checkout can take 3."),
    ],
)
def test_oversized_request_blames_limit_only_if_pool_is_large_enough(count, cause):
    master = DispatcherHarness(suite_lines("1 permanent 3") + pool_lines("1 permanent 2"))
    assert master.checkout("large", count=count) == "too-many-asked"
    assert cause in master.last_response["detail"]

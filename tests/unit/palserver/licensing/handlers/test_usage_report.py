"""The usage report's contents, pagination and cache."""

import pytest

from palserver.licensing.handlers import usage_report
from palserver.model.requests import Usage
from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness

THREE_FEATURES = "\n".join(f"FEATURE {name} acme 1 permanent 3" for name in "ABC")


def request_pools(master, **fields):
    """Request one page of the usage report, and return its pools by feature name."""
    assert master.request(Usage(**fields)) == 200
    return {pool["feature"]: pool for pool in master.last_response["features"]}


def request_checkout_ids(master, **fields):
    """Request one page of the usage report, and return each feature's held and queued IDs."""
    return {
        feature: [entry["id"] for entry in pool["holders"] + pool["queue"]]
        for feature, pool in request_pools(master, **fields).items()
    }


def request_all_pages(master):
    """Follow the usage report's cursors, and return the checkout IDs by feature for each page."""
    pages = [request_checkout_ids(master, after=0)]
    while "next" in master.last_response:
        assert len(pages) < 50, "The cursor does not advance."
        pages.append(request_checkout_ids(master, after=master.last_response["next"]))
    return pages


def test_report_with_ids_does_not_leak_them_into_next_report():
    """Anyone who knows a checkout's ID can check it in."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 1")
    master.checkout("secret-id")
    master.request(Usage(shows_ids=True))
    master.request(Usage(shows_ids=False))
    assert "secret-id" not in str(master.last_response)


def test_hidden_id_is_reported_as_truncated_sha256():
    """All servers must report the same value, even if they run different releases."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 1")
    master.checkout("abc")
    assert request_checkout_ids(master, shows_ids=False) == {"A": ["seat-ba7816bf8f01cfea"]}


@pytest.mark.parametrize("holder_count, expected_cache_size", [(2, 2), (3, 1)])
def test_entry_cache_is_cleared_when_it_overflows(monkeypatch, holder_count, expected_cache_size):
    """The cache holds two entries, so a third holder empties it first. The report is unaffected."""
    monkeypatch.setattr(usage_report, "MAX_CACHED_ENTRIES", 2)
    master = DispatcherHarness("FEATURE A acme 1 permanent 3")
    for number in range(holder_count):
        master.checkout(f"lease {number}")
    first_report = request_pools(master, shows_ids=False)
    assert len(master.service._usage_entry_cache) == expected_cache_size
    assert request_pools(master, shows_ids=False) == first_report


# --- contents -------------------------------------------------------------------------------------


def test_report_describes_held_and_queued_checkouts():
    master = DispatcherHarness("FEATURE A acme 1 permanent 2")
    master.advance(60)
    for checkout_id in ("held", "queued"):
        master.checkout(checkout_id, holder="ann@pc", count=2, version="1", queue=True)

    pool = request_pools(master)["A"]
    common_fields = {
        "holder": {"user": "ann", "host": "pc"},
        "count": 2,
        "version": "1",
        "since": "2030-01-01T00:01:00.000Z",
    }
    assert pool["holders"] == [{"id": "held", **common_fields}]
    assert pool["queue"] == [{"id": "queued", **common_fields}]


@pytest.mark.parametrize("elapsed_s, remaining_s", [(100.1234, 499.877), (601, 0)])
def test_borrowed_seat_is_listed_as_lingering_with_time_left(elapsed_s, remaining_s):
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 BORROW")
    master.advance(60)
    master.checkout("a", for_s=600)
    master.advance(elapsed_s)

    (entry,) = request_pools(master)["A"]["lingering"]
    assert entry["borrowed_until"] == "2030-01-01T00:11:00.000Z"
    assert entry["linger_s"] == remaining_s
    assert entry["linger_total_s"] == 600


def test_checked_in_seat_is_listed_with_remaining_linger_time():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1", options="LINGER A 600")
    master.checkout("a")
    master.checkin("a")
    master.advance(100)

    (entry,) = request_pools(master)["A"]["lingering"]
    assert entry["id"] == "a"
    assert entry["linger_s"] == 500
    assert entry["linger_total_s"] == 600


def test_lingering_seats_report_full_period_right_after_failover(monkeypatch):
    """A new master starts expiry timers in batches, so one of the two seats has no timer yet."""
    monkeypatch.setattr("palserver.licensing.term_state.MAX_EXPIRY_CHECKS", 1)
    master = DispatcherHarness("FEATURE A acme 1 permanent 2", options="LINGER A 600")
    master.checkout("a")
    master.checkout("b")
    master.checkin("a", "b")
    master.advance(100)

    master.restart()
    assert [entry["linger_s"] for entry in request_pools(master)["A"]["lingering"]] == [600, 600]


def test_report_lists_only_unused_reservations():
    master = DispatcherHarness(
        "FEATURE A acme 1 permanent 5", options="RESERVE 3 A USER ann\nRESERVE 1 A USER bob"
    )
    master.checkout("a", holder="ann")
    master.checkout("b", holder="bob")
    pool = request_pools(master)["A"]
    assert pool["reservations"] == [{"type": "USER", "name": "ann", "count": 2}]
    assert pool["reserved"] == 2


def test_feature_removed_from_license_is_listed_while_in_use():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1")
    master.checkout("a", feature="A")
    master.reread("FEATURE B acme 1 permanent 1")
    pool = request_pools(master)["A"]
    assert pool["total"] == 0
    assert pool["in_use"] == 1

    master.checkin("a")
    assert list(request_pools(master)) == ["B"]


@pytest.mark.parametrize(
    "options, elapsed_s, expected_total",
    [("", DAY_S - 1, 5), ("", DAY_S, 0), ("MAX_OVERDRAFT A 1", 0, 3)],
)
def test_total_reflects_license_expiry_and_overdraft_limit(options, elapsed_s, expected_total):
    """The clock starts at 00:00 on the license's last day."""
    master = DispatcherHarness("FEATURE A acme 1 1-jan-2030 2 OVERDRAFT=3", options)
    master.advance(elapsed_s)
    assert request_pools(master)["A"]["total"] == expected_total


# --- pagination -----------------------------------------------------------------------------------


@pytest.mark.parametrize("page_size", [2, 3, 4, 5, 100])
def test_pages_list_every_checkout_once_in_order(monkeypatch, page_size):
    """Each feature has three seats, so two of its five checkouts are queued."""
    monkeypatch.setattr(usage_report, "MAX_PAGE_ENTRIES", page_size)
    master = DispatcherHarness(THREE_FEATURES)
    checkout_ids = [f"{feature}{number}" for feature in "ABC" for number in range(5)]
    for checkout_id in checkout_ids:
        master.checkout(checkout_id, feature=checkout_id[0], queue=True)

    listed_ids = []
    for page in request_all_pages(master):
        for feature_ids in page.values():
            listed_ids += feature_ids
    assert listed_ids == checkout_ids


def test_unused_features_count_toward_page_size(monkeypatch):
    monkeypatch.setattr(usage_report, "MAX_PAGE_ENTRIES", 2)
    master = DispatcherHarness(THREE_FEATURES)
    assert request_all_pages(master) == [{"A": [], "B": []}, {"C": []}]


def test_many_reservations_end_page_without_crowding_out_holders(monkeypatch):
    monkeypatch.setattr(usage_report, "MAX_PAGE_RESERVATIONS", 2)
    options = "RESERVE 1 A USER x\nRESERVE 1 A USER y\nRESERVE 1 B USER x"
    master = DispatcherHarness(THREE_FEATURES.replace("permanent 3", "permanent 4"), options)
    for checkout_id in ("first", "second"):
        master.checkout(checkout_id, feature="A")
    assert request_all_pages(master) == [{"A": ["first", "second"]}, {"B": [], "C": []}]


def test_queue_stays_on_one_page_even_if_page_is_full(monkeypatch):
    """The feature's header and its holder already fill the first page."""
    monkeypatch.setattr(usage_report, "MAX_PAGE_ENTRIES", 2)
    master = DispatcherHarness("FEATURE A acme 1 permanent 1\nFEATURE B acme 1 permanent 1")
    for checkout_id in ("holder", "first", "second"):
        master.checkout(checkout_id, feature="A", queue=True)
    assert request_all_pages(master) == [{"A": ["holder", "first", "second"]}, {"B": []}]


def test_request_without_cursor_gets_all_pools_but_one_page_of_holders(monkeypatch):
    monkeypatch.setattr(usage_report, "MAX_PAGE_ENTRIES", 2)
    master = DispatcherHarness(THREE_FEATURES)
    for lease_id in "abc":
        master.checkout(lease_id, feature="A")
    assert request_checkout_ids(master, after=None) == {"A": ["a", "b"], "B": [], "C": []}


@pytest.mark.parametrize(
    "extra_seats, expected_pages",
    [(3, [{"A": ["large", "small"]}]), (4, [{"A": ["large"]}, {"A": ["small"]}])],
)
def test_extra_seats_of_checkout_count_toward_page_size(monkeypatch, extra_seats, expected_pages):
    """The header and the large checkout take two of three entries. Four extra seats take one."""
    monkeypatch.setattr(usage_report, "MAX_PAGE_ENTRIES", 3)
    monkeypatch.setattr(usage_report, "SKIPPED_SEATS_PER_ENTRY", 4)
    master = DispatcherHarness("FEATURE A acme 1 permanent 6")
    master.checkout("large", count=1 + extra_seats)
    master.checkout("small")
    assert request_all_pages(master) == expected_pages


def test_cursor_at_high_seat_index_stays_within_its_feature(monkeypatch):
    """The large checkout fills several pages, so they end at seat indexes in the hundreds."""
    monkeypatch.setattr(usage_report, "MAX_PAGE_ENTRIES", 3)
    master = DispatcherHarness("FEATURE A acme 1 permanent 301")
    master.checkout("large", count=300)
    master.checkout("last")
    assert request_all_pages(master)[-1] == {"A": ["last"]}

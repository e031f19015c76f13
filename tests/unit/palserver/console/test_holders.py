"""The list of checkouts, whose cached sort orders are shared by all visitors."""

from palserver.console.holders import CheckoutRow, FeatureCheckoutList


def make_checkout_list(**state_by_user):
    """Return a list with one checkout per user, in a state such as "held" or "queued"."""
    checkouts = FeatureCheckoutList()
    for user, state in state_by_user.items():
        row = CheckoutRow(
            state=state,
            user=user,
            host="pc",
            app="",
            address="",
            version="",
            seats=1,
            since_s=0,
            until_s=0,
            search_text=user,
        )
        checkouts.add(row)
    return checkouts


def test_sort_cache_does_not_leak_admin_rows_to_anonymous_visitor():
    """Only administrators may see a checkout that shares another's seat."""
    checkouts = make_checkout_list(ann="held", bob="shared")
    assert [row.user for row in checkouts.search([], "user", is_admin=True)] == ["ann", "bob"]
    assert [row.user for row in checkouts.search([], "user", is_admin=False)] == ["ann"]


def test_search_does_not_remove_rows_from_sort_cache():
    checkouts = make_checkout_list(ann="held", bob="held")
    assert [row.user for row in checkouts.search(["bob"], "user", is_admin=True)] == ["bob"]
    assert [row.user for row in checkouts.search([], "user", is_admin=True)] == ["ann", "bob"]


def test_queue_positions_count_only_queued_checkouts():
    checkouts = make_checkout_list(ann="held", bob="queued", cy="queued")
    queued_rows = checkouts.search(["queued"], order="", is_admin=True)
    assert [row.queue_position for row in queued_rows] == [1, 2]

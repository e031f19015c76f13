"""A licensed name gets its seat, and a holder who is no longer licensed gives way."""

from dataclasses import replace

import pytest

from palserver.events.event import build_audit_event
from palserver.licensing.tracking import seat_counts
from palserver.model.problems import NOT_NAMED_TITLE
from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness
from tests.support.simulated.orders import MultiLicenseDispatcherHarness
from tests.support.simulated.pools import pool_lines

ONE = "1.0 permanent 1 USER_BASED BORROW"
TWO = "1.0 permanent 2 USER_BASED BORROW"
UPGRADE = "2.0 permanent 1 USER_BASED BORROW"
NOT_LICENSED = "The holder is no longer licensed, and a named user needed the seat."


class NamedPool(DispatcherHarness):
    """Serves the feature A on license lines with these ``terms``, to a list of ``names``."""

    def __init__(self, *terms, names):
        self.lines = pool_lines(*terms)
        super().__init__(self.lines, f"INCLUDE A USER {names}", ttl_s=9 * DAY_S, grace_s=DAY_S)

    def relist(self, names):
        """Reread the same license with another list."""
        self.reread(self.lines, f"INCLUDE A USER {names}")

    def start(self, *users):
        """Check out a lease for each user, whose name is also its ID."""
        for user in users:
            assert self.checkout(user, user) == 201

    def list_causes(self):
        """Return the user and the detail of each ``return`` event."""
        events = [build_audit_event(event, 0) for event in self.usage_events if event.kind == "IN"]
        return [(event.user, event.detail) for event in events]


@pytest.mark.parametrize("terms", [[TWO], [ONE, ONE], [f"{TWO} OVERDRAFT=3"]])
def test_leaver_runs_until_seat_is_needed(terms):
    pool = NamedPool(*terms, names="leo,ann")
    pool.start("leo")
    assert pool.checkout("window", "leo") == 201
    pool.relist("nia,ann")
    pool.start("nia")
    pool.restart()
    assert pool.renew("leo", "window") == ["leo", "window"]

    pool.start("ann")
    assert pool.renew("leo", "window", "nia", "ann") == ["nia", "ann"]
    assert pool.seats_in_use() == {"A": 2}
    ended = [event.reason for event in pool.usage_events if event.kind == "IN"]
    assert ended == ["NO LONGER NAMED"] * 2
    assert pool.list_causes() == [("leo", NOT_LICENSED)] * 2


def test_leaver_is_told_cause_and_cannot_reclaim_seat_from_outdated_master():
    pool = NamedPool(ONE, names="leo")
    pool.start("leo")
    pool.relist("nia")
    pool.start("nia")
    assert pool.checkout("leo", "leo") == "not-included"
    assert pool.last_response["title"] == NOT_NAMED_TITLE
    pool.relist("leo,nia\nEXCLUDEALL USER leo")
    assert pool.checkout("leo", "leo") == "excluded"

    pool.relist("leo")
    pool.restart()
    assert pool.checkout("leo", "leo") == "id-returned"
    assert pool.renew("nia") == ["nia"]


def test_one_holder_gives_way_at_a_time_and_unlisted_one_goes_before_last_names():
    pool = NamedPool("1.0 permanent 4 USER_BASED", names="bob,cy,leo,dee")
    pool.start("bob", "cy", "leo", "dee")
    pool.reread(pool_lines(TWO), "INCLUDE A USER ann,nia,bob,dee,cy")
    pool.start("ann")
    assert pool.renew("bob", "cy", "leo", "dee") == ["bob", "cy", "dee"]
    pool.start("nia")
    assert pool.renew("bob", "cy", "dee") == ["bob", "dee"]
    assert pool.list_causes() == [("leo", NOT_LICENSED), ("cy", NOT_LICENSED)]


def test_second_application_or_denied_checkout_displaces_nobody():
    pool = NamedPool(ONE, ONE, names="ann,leo")
    pool.start("ann", "leo")
    pool.relist("ann,nia")
    assert pool.checkout("window", "ann") == 201
    assert pool.checkout("laptop", "ann@laptop") == "over-max"
    assert pool.checkout("stranger", "gus") == "not-included"
    assert pool.renew("leo") == ["leo"]


def test_second_floating_seat_gives_way_after_change_of_kind():
    pool = NamedPool("1.0 permanent 2", names="ann,bob")
    assert pool.checkout("first") == pool.checkout("second") == 201
    pool.reread(pool_lines(TWO), "INCLUDE A USER ann,bob")
    pool.start("bob")
    (ended,) = {"first", "second"} - {*pool.renew("first", "second")}
    assert pool.list_causes() == [
        ("ann", "This was the holder's second seat, and a named user needed it.")
    ]
    pool.restart()
    assert pool.checkout(ended) == "id-returned"
    assert "this user's second seat" in pool.last_response["detail"]

    pool.remove("A", "bob")
    assert pool.checkout("bob", "bob") == "id-returned"
    assert pool.last_response["detail"] == "This checkout was removed by the administrator."


def test_named_user_on_unlisted_users_seat_gets_own_cause():
    pool = NamedPool("1.0 permanent 2 DUP_GROUP=H", names="leo,ann,gus")
    for checkout_id, holder in ("1", "leo@lab"), ("2", "ann@lab"), ("3", "gus@laptop"):
        assert pool.checkout(checkout_id, holder) == 201
    pool.reread(pool_lines(TWO), "INCLUDE A USER ann,bob,gus")
    pool.start("bob")
    assert pool.list_causes() == [
        ("leo", NOT_LICENSED),
        ("ann", "The holder shared another user's seat, and a named user needed it."),
    ]


def test_leavers_borrowed_seat_stays_taken_until_it_is_removed():
    pool = NamedPool(TWO, names="leo,ann")
    assert pool.checkout("borrowed", "leo", for_s=3600) == 201
    pool.relist("nia,ann")
    pool.start("nia")
    assert pool.checkout("ann", "ann") == "seats-taken"
    assert "until 2030-01-01T01:00:00.000Z by 'leo'" in pool.last_response["detail"]
    assert pool.checkout("ann", "ann", queue=True) == 202
    pool.remove("A", "leo", force=True)
    assert pool.checkout("ann", "ann", queue=True) == 201


def test_lease_gives_way_beside_borrowed_seat():
    pool = NamedPool(TWO, names="leo,max")
    assert pool.checkout("borrowed", "leo", for_s=3600) == 201
    pool.start("max")
    pool.relist("nia,ann")
    pool.start("nia")
    assert pool.renew("max") == []
    assert pool.checkout("ann", "ann") == "seats-taken"


@pytest.mark.parametrize("for_s", [0, 3600])
def test_only_unlicensed_version_gives_way_on_shared_seat(for_s):
    pool = NamedPool(UPGRADE, ONE, names="bob,ann")
    assert pool.checkout("new", "bob", version="2.0") == 201
    assert pool.checkout("old", "bob", version="1.0") == 201
    pool.relist("ann,bob")
    if for_s:
        assert pool.checkout("borrowed", "bob", version="1.0", for_s=for_s, replaces="old") == 201
    assert pool.checkout("ann", "ann", version="2.0") == 201
    assert pool.renew("new") == []
    assert pool.list_causes()[-1] == ("bob", NOT_LICENSED)
    assert pool.table.first_seat("borrowed" if for_s else "old")


@pytest.mark.parametrize(
    "names, running", [("ann,bob,cy", ["old", "cy"]), ("ann,leo,nia", ["leo", "cy"])]
)
def test_licensed_version_never_gives_way_in_full_pool(names, running):
    """Bob loses version 2.0 either way, and 1.0 only if he is no longer listed."""
    pool = NamedPool(UPGRADE, TWO, names="bob,leo,cy")
    pool.start("cy", "leo")
    assert pool.checkout("new", "bob", version="2.0") == 201
    assert pool.checkout("old", "bob", version="1.0") == 201
    pool.relist(names)
    assert pool.checkout("ann", "ann", version="2.0") == 201
    assert pool.renew("new", "old", "leo", "cy") == running


def test_borrowed_seat_follows_laptop_to_another_domain():
    pool = NamedPool(ONE, names="ann")
    assert pool.checkout("first", "ann@mac.local") == pool.checkout("2", "ann@mac.lan") == 201
    assert pool.checkout("3", "ann@mac.lan", for_s=60, replaces="2") == 201
    assert pool.checkout("4", "ann@mac2.lan", for_s=90, replaces="3") == "over-max"
    assert pool.checkout("4", "ann@Mac.local", for_s=90, replaces="3") == 201
    assert pool.checkout("5", "ann@mac.lan", replaces="4") == 201
    assert pool.renew("first", "5") == ["first", "5"]
    assert pool.seats_in_use() == {"A": 1}


def test_borrowing_is_offered_only_to_names_that_can_borrow():
    pool = NamedPool("1.0 permanent 1 USER_BASED", f"{ONE}=24", ONE, names="ann,bob,cy")
    for user, days in ("ann", 7), ("bob", 1), ("cy", 0):
        pool.start(user)
        assert pool.last_response["borrow_limit_s"] == days * DAY_S


def test_lease_and_borrowed_seat_report_same_borrow_limit():
    pool = NamedPool("1.0 2-jan-2030 1 USER_BASED BORROW", f"{ONE}=40", names="ann,bob")
    pool.advance(DAY_S / 2)
    pool.start("ann")
    limit_s = pool.last_response["borrow_limit_s"]
    assert pool.checkout("loan", "ann", for_s=3600, replaces="ann") == 201
    assert pool.last_response["borrow_limit_s"] == limit_s


def test_only_first_names_borrow_if_only_some_seats_allow_it():
    pool = NamedPool("1.0 permanent 1 USER_BASED", ONE, names="ann,bob")
    assert pool.checkout("1", "bob", for_s=3600) == "not-borrowable"
    assert "first names" in pool.last_response["detail"]
    assert pool.checkout("2", "ann", for_s=3600) == 201
    pool.relist("bob,ann")
    assert pool.checkout("3", "bob", for_s=3600) == "not-borrowable"


def test_nobody_gives_way_before_all_seats_are_counted(monkeypatch):
    pool = NamedPool(UPGRADE, TWO, names="leo,ann,bob")
    assert pool.checkout("leo", "leo", version="2.0") == 201
    pool.start("ann", "bob")
    monkeypatch.setattr(seat_counts, "COUNT_BATCH_SIZE", 0)
    pool.relist("ann,nia,bob")
    assert pool.checkout("new", "ann", version="2.0") == "overloaded"


def test_lease_survives_failover_to_master_that_missed_renewal():
    """Only the old order allows borrowing, so both are served until it expires."""
    old = "FEATURE A acme 1.0 1-jan-2030 2 USER_BASED BORROW\n"
    renewal = "FEATURE A acme 1.0 1-jan-2031 2 USER_BASED\n"
    options = "INCLUDE A USER ann,bob"
    master = MultiLicenseDispatcherHarness([old, renewal], options, ttl_s=9 * DAY_S, grace_s=DAY_S)
    assert master.checkout("ann", "ann") == master.checkout("bob", "bob") == 201
    master.reread([old], options)
    master.config = replace(master.config, triad=("1@a", "1@b", "1@c"))
    master.restart()
    master.advance(3 * DAY_S)
    assert master.renew("ann", "bob") == ["ann", "bob"]


@pytest.mark.parametrize("rule", ["", "LINGER A 600\nMAX 1 A USER ann"])
@pytest.mark.parametrize("ann", ["ann", "ann@laptop"])
@pytest.mark.parametrize("terms", [[TWO], [ONE, ONE]])
def test_lingering_floating_seat_gives_way_first_after_change_of_kind(terms, ann, rule):
    pool = NamedPool("1.0 permanent 2", names="ann,leo\nLINGER A 600")
    pool.start("ann", "leo")
    pool.checkin("ann")
    pool.reread(pool_lines(*terms), f"INCLUDE A USER ann,bob\n{rule}")
    assert pool.checkout("named", ann) == 201
    assert pool.checkout("second", "ann@desk") == "over-max"
    assert pool.renew("named", "leo") == ["named", "leo"]
    assert pool.seats_in_use() == {"A": 2}


def test_lingering_seat_gives_way_without_later_members_of_its_group():
    pool = NamedPool("1.0 permanent 2 DUP_GROUP=UH", names="ann\nLINGER A 600")
    pool.start("ann")
    pool.checkin("ann")
    pool.reread(pool_lines(TWO), "INCLUDE A USER ann,bob")
    assert pool.checkout("first") == pool.checkout("second") == 201
    pool.start("bob")
    assert pool.renew("first", "second", "bob") == ["first", "second", "bob"]
    assert pool.seats_in_use() == {"A": 2}

"""A held seat becomes a borrowed one (B7), and the idle time in a grant."""

import pytest

from tests.support.simulated.dispatcher import DAY_S, START_S, DispatcherHarness

ONE = "FEATURE A acme 1.0 permanent 1 BORROW=720 SIGN=AB\n"
TWO = "FEATURE A acme 1.0 permanent 2 BORROW=720 SIGN=AB\n"


def convert(master, loan="loan", held="held", for_s=DAY_S, **more):
    """Return the status, and the checkout that the loan has replaced."""
    return master.checkout(loan, for_s=for_s, replaces=held, **more), master.last_response.get(
        "replaced"
    )


@pytest.mark.parametrize("options", ["", "MAX 1 A USER ann", "LINGER A 600"])
def test_the_last_seat_becomes_a_loan_before_those_who_wait(options):
    master = DispatcherHarness(ONE, options)
    assert master.checkout("held") == 201
    assert master.checkout("waits", "bob", queue=True) == 202
    assert convert(master) == (201, "held")
    assert [(each.kind, each.reason) for each in master.usage_events[-2:]] == [
        ("IN", "NOW BORROWED"),
        ("OUT", ""),
    ]
    master.restart()
    assert convert(master) == (200, "held")
    assert master.renew("held") == []
    master.checkin("held")
    master.advance(DAY_S / 2)
    assert master.seats_in_use() == {"A": 1}
    master.advance(DAY_S)
    assert master.checkout("held again", "bob") == 201


@pytest.mark.parametrize(
    "lines, options, refusal",
    [
        (ONE.replace(" BORROW=720", ""), "", "not-borrowable"),
        (ONE, "EXCLUDE_BORROW A USER ann", "excluded"),
        (ONE, "INCLUDE_BORROW A USER bob", "not-included"),
        (ONE, "MAX_BORROW_HOURS A 0", "not-borrowable"),
        (ONE, "BORROW_LOWWATER A 1", "borrow-lowwater"),
        (ONE, "MAX 0 A USER ann", "over-max"),
    ],
)
def test_a_refused_loan_leaves_the_lease(lines, options, refusal):
    master = DispatcherHarness(ONE)
    master.checkout("held")
    master.reread(lines, options)
    assert convert(master) == (refusal, None)
    assert master.renew("held") == ["held"]


def test_a_seat_of_a_line_without_borrow_is_exchanged():
    lines = "INCREMENT A acme 1.0 permanent 1 SIGN=AB\n" + ONE.replace("FEATURE", "INCREMENT")
    master = DispatcherHarness(lines, "MAX 1 A USER ann")
    master.checkout("held")
    assert convert(master) == (201, "held")
    assert master.checkout("other", "bob") == 201
    assert convert(master, "second", "other", holder="bob") == ("seats-taken", None)


@pytest.mark.parametrize("held, host", [("owner", "pc"), ("guest", "laptop")])
def test_a_seat_that_another_computer_shares_stays_with_its_group(held, host):
    master = DispatcherHarness(TWO.replace("SIGN", "DUP_GROUP=U SIGN"))
    assert master.checkout("owner") == 201
    assert master.checkout("guest", "ann@laptop") == 201
    assert convert(master, held=held, holder=f"ann@{host}") == (201, None)
    assert master.renew("owner", "guest") == ["owner", "guest"]
    assert master.seats_in_use() == {"A": 2}


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("end", ["return", "expiry", "lease"])
@pytest.mark.parametrize("held", ["a", "b", "c"])
def test_the_other_windows_go_on_with_a_seat_that_becomes_a_loan(held, end, restarts):
    master = DispatcherHarness(
        ONE.replace("SIGN", "DUP_GROUP=U SIGN"), "MAX 1 A USER ann", ttl_s=2 * DAY_S
    )
    assert [master.checkout(name) for name in "abc"] == [201] * 3
    others = [name for name in "abc" if name != held]
    assert convert(master, "first", held, for_s=60) == (201, held)
    if restarts:
        master.restart()
    assert convert(master, "loan", "first", for_s=120) == (201, "first")
    assert master.renew(*"abc") == others
    assert master.checkout("desk", "ann@desk") == "over-max"
    if end == "return":
        master.checkin("loan")
    elif end == "expiry":
        master.advance(DAY_S)
        master.renew(*others)
        master.advance(1.5 * DAY_S)
    else:
        assert master.checkout("lease", replaces="loan") == 201
        assert master.last_response["replaced"] == "loan"
        assert master.checkout("desk", "ann@desk") == 201
        master.checkin("lease", "desk")
    assert master.table.first_seat("loan") is None
    for leaving in others:
        assert master.renew(leaving) == [leaving]
        assert master.checkout("bob", "bob") == "seats-taken"
        master.checkin(leaving)
    assert master.seats_in_use() == {"A": 0}
    seats = [(each.kind, each.details.get("seats", 1)) for each in master.usage_events]
    assert sum(n * {"OUT": 1, "IN": -1}.get(word, 0) for word, n in seats) == 0


def test_a_window_with_fewer_seats_than_its_group_does_not_take_them_along():
    master = DispatcherHarness(TWO.replace("SIGN", "DUP_GROUP=U SIGN"))
    assert master.checkout("large", count=2) == 201
    assert master.checkout("held") == 201
    assert convert(master) == ("seats-taken", None)


@pytest.mark.parametrize("other", ["bob@pc", "ann@desk"])
def test_the_last_seat_is_not_lent_while_another_user_or_computer_shares_it(other):
    master = DispatcherHarness(ONE.replace("SIGN", "DUP_GROUP=SITE SIGN"))
    assert (master.checkout("held"), master.checkout("mine"), master.checkout("other", other)) == (
        201,
    ) * 3
    assert convert(master) == ("seats-taken", None)


@pytest.mark.parametrize("letters", ["UHD", "D"])
def test_a_seat_that_only_one_display_may_share_is_lent_to_its_last_window(letters):
    master = DispatcherHarness(ONE.replace("SIGN", f"DUP_GROUP={letters} SIGN"))
    assert master.checkout("held", "ann@pc@:0") == 201
    assert master.checkout("guest", "ann@pc@:0") == 201
    assert convert(master, holder="ann@pc@:0") == ("seats-taken", None)
    master.checkin("guest")
    assert convert(master, holder="ann@pc@:0") == (201, "held")


def test_a_window_on_the_seat_of_a_loan_does_not_lend_it_again():
    master = DispatcherHarness(ONE.replace("SIGN", "DUP_GROUP=U SIGN"))
    assert master.checkout("held") == 201
    assert master.checkout("guest") == 201
    assert convert(master) == (201, "held")
    assert convert(master, "second", "guest", for_s=60) == ("seats-taken", None)


def test_no_window_joins_the_loan_of_a_shared_seat():
    master = DispatcherHarness(ONE.replace("SIGN", "DUP_GROUP=U SIGN"))
    assert master.checkout("held") == 201
    assert master.checkout("guest") == 201
    assert convert(master) == (201, "held")
    assert master.checkout("desk", "ann@desk") == "seats-taken"


@pytest.mark.parametrize("terms, version", [("", "0"), ("BORROW=720", "2.0")])
def test_a_shared_seat_is_not_lent_if_its_line_does_not_fit_the_loan(terms, version):
    lines = f"INCREMENT A acme 1.0 permanent 1 {terms} DUP_GROUP=U SIGN=AB\n"
    master = DispatcherHarness(lines + "INCREMENT A acme 2.0 permanent 1 BORROW=720 SIGN=CD\n")
    assert [master.checkout(name) for name in ("held", "guest")] == [201, 201]
    assert master.checkout("bob", "bob") == 201
    assert convert(master, version=version) == ("seats-taken", None)


@pytest.mark.parametrize("is_full, replaced, days", [(False, None, 9), (True, "held", 1)])
@pytest.mark.parametrize("short", ["permanent 1 BORROW=24", "1-jan-2030 1 BORROW=720"])
def test_a_shared_seat_is_lent_unless_a_free_one_lasts_longer(short, is_full, replaced, days):
    lines = [f"INCREMENT A acme 1.0 {short}", "INCREMENT A acme 1.0 permanent 1 BORROW=720"]
    master = DispatcherHarness("".join(f"{line} DUP_GROUP=U SIGN=AB\n" for line in lines))
    assert master.checkout("held") == 201
    assert master.checkout("guest") == 201
    if is_full:
        master.checkout("bob", "bob")
    assert convert(master, for_s=9 * DAY_S) == (201, replaced)
    assert master.table.first_seat("loan").grant.borrowed_until == START_S + days * DAY_S


def test_a_loan_does_not_move_its_windows_to_a_line_that_ends_before_theirs():
    old = "INCREMENT A acme 1.0 5-jan-2030 1 BORROW DUP_GROUP=U SIGN=AB\n"
    new = "INCREMENT A acme 2.0 permanent 1 BORROW DUP_GROUP=U SIGN=CD\n"
    master = DispatcherHarness(old + new)
    assert [master.checkout("bob", "bob"), master.checkout("held"), master.checkout("guest")] == [
        201
    ] * 3
    assert convert(master) == (201, "held")
    master.checkin("bob")
    assert master.checkout("upgrade", "cy", version="2.0") == "seats-taken"
    master.checkin("guest")
    assert master.checkout("upgrade", "cy", version="2.0") == 201


def test_a_seat_with_more_windows_than_fit_into_one_write_is_not_lent():
    master = DispatcherHarness(ONE.replace("SIGN", "DUP_GROUP=U SIGN"))
    for name in ("held", *map(str, range(101))):
        assert master.checkout(name) == 201
    assert convert(master) == ("seats-taken", None)
    master.checkin("0")
    assert convert(master) == (201, "held")


def test_a_loan_keeps_the_seat_of_a_suite_that_a_second_component_shares():
    package = 'PACKAGE S acme 1.0 COMPONENTS="A B" OPTIONS=SUITE SIGN=AB\n'
    master = DispatcherHarness(
        package + TWO.replace(" A ", " S ").replace("SIGN", "DUP_GROUP=U SIGN")
    )
    assert master.checkout("b", feature="B") == 201
    assert master.checkout("held") == 201
    assert convert(master) == (201, "held")
    assert master.seats_in_use() == {"A": 1, "B": 1, "S": 1}
    master.checkout("bob", "bob")
    assert convert(master, "second", "b", feature="B") == ("seats-taken", None)
    master.checkin("loan", "bob")
    assert master.renew("b") == ["b"]
    assert master.seats_in_use() == {"A": 0, "B": 1, "S": 1}


def test_nobody_shares_a_seat_that_has_become_a_loan():
    master = DispatcherHarness(ONE.replace("SIGN", "DUP_GROUP=U SIGN"))
    master.checkout("held")
    assert convert(master) == (201, "held")
    assert master.checkout("guest") == "seats-taken"


@pytest.mark.parametrize("other", [{"holder": "bob"}, {"count": 2}])
def test_only_the_same_holder_and_count_take_the_place(other):
    master = DispatcherHarness(ONE.replace("permanent 1", "permanent 3"))
    master.checkout("held")
    assert convert(master, **other) == (201, None)
    assert master.renew("held") == ["held"]


def test_the_seat_of_a_suite_goes_with_its_component():
    package = 'PACKAGE S acme 1.0 COMPONENTS="A B" OPTIONS=SUITE SIGN=AB\n'
    master = DispatcherHarness(package + ONE.replace(" A ", " S "))
    master.checkout("held")
    assert convert(master) == (201, "held")
    master.advance(DAY_S / 2)
    assert master.seats_in_use() == {"A": 1, "B": 0, "S": 1}
    master.checkin("loan")
    assert master.seats_in_use() == {"A": 0, "B": 0, "S": 0}


def test_a_loan_is_extended_and_never_shortened():
    master = DispatcherHarness(TWO, "BORROW_LOWWATER A 1")
    master.checkout("held", for_s=DAY_S)
    assert convert(master, for_s=2 * DAY_S) == (201, "held")
    until = master.last_response["borrowed_until"]
    assert convert(master, "short", "loan", for_s=60) == (201, "loan")
    assert master.last_response["borrowed_until"] == until
    assert master.seats_in_use() == {"A": 1}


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
def test_a_grant_tells_the_idle_time(options, idle_s):
    master = DispatcherHarness(TWO, options)
    for status in (201, 200):
        assert master.checkout("held") == status
        assert master.last_response.get("idle_s") == idle_s
    assert master.checkout("loan", for_s=DAY_S) == 201
    assert master.last_response.get("idle_s") is None


def test_another_process_of_the_borrower_extends_the_loan():
    master = DispatcherHarness(ONE)
    master.checkout("held", "ann@pc@:0", for_s=DAY_S)
    assert convert(master, holder="ann@other") == ("seats-taken", None)
    assert convert(master, holder="ann@pc@:1") == (201, "held")


def test_stricter_options_do_not_shorten_a_loan_that_is_extended():
    master = DispatcherHarness(ONE)
    master.checkout("held", for_s=5 * DAY_S)
    until = master.last_response["borrowed_until"]
    master.reread(ONE, "MAX_BORROW_HOURS A 1")
    assert convert(master, for_s=9 * DAY_S) == (201, "held")
    assert master.last_response["borrowed_until"] == until


@pytest.mark.parametrize("options", ["", "MAX 1 A USER ann", "LINGER A 600", "BORROW_LOWWATER A 1"])
def test_a_loan_becomes_a_lease_before_those_who_wait(options):
    master = DispatcherHarness(ONE)
    master.checkout("loan", for_s=DAY_S)
    master.reread(ONE, options)
    assert master.checkout("waits", "bob", queue=True) == 202
    for status in (201, 200):
        assert master.checkout("lease", replaces="loan") == status
        assert master.last_response["replaced"] == "loan"
        assert "borrowed_until" not in master.last_response
        master.restart()
    assert master.renew("lease") == ["lease"]
    assert master.seats_in_use() == {"A": 1}
    assert master.checkout("loan", for_s=DAY_S) == "id-returned"
    master.advance(700)
    assert master.seats_in_use() == {"A": 0}


@pytest.mark.parametrize("lines", [ONE, TWO.replace("SIGN", "DUP_GROUP=U SIGN")])
@pytest.mark.parametrize("has_arrived", [True, False])
def test_a_lease_takes_back_a_loan_that_it_has_asked_for(lines, has_arrived):
    master = DispatcherHarness(lines)
    master.checkout("held")
    master.checkout("guest")
    if has_arrived:
        assert convert(master)[0] == 201
    assert master.checkout("held", replaces="loan") in {200, 201}
    assert master.last_response["replaced"] == "loan"
    assert convert(master) == ("id-returned", None)
    assert master.renew("held") == ["held"]
    assert master.seats_in_use() == {"A": 1}


def test_a_lease_takes_only_the_seats_of_a_loan_that_it_needs_and_shares_them():
    master = DispatcherHarness(TWO.replace("SIGN", "DUP_GROUP=U SIGN"))
    master.checkout("loan", for_s=DAY_S, count=2)
    assert master.checkout("lease", replaces="loan") == 201
    assert master.checkout("guest") == 201
    assert master.seats_in_use() == {"A": 1}


def test_a_lease_replaces_no_lease_and_no_loan_of_another_user():
    master = DispatcherHarness(TWO)
    master.checkout("held")
    master.checkout("loan", "bob", for_s=DAY_S)
    assert master.checkout("new", replaces="held") == "seats-taken"
    assert master.checkout("new", replaces="loan") == "seats-taken"


def test_seats_that_are_taken_over_keep_their_ttl():
    master = DispatcherHarness(ONE, ttl_s=600.0)
    master.checkout("loan", for_s=DAY_S)
    master._ttl_s = 60.0
    master.reread(ONE)
    assert master.checkout("lease", replaces="loan") == 201
    assert master.last_response["ttl_s"] == 600.0


@pytest.mark.parametrize(
    "lines, options, hours",
    [
        (ONE, "", 720),
        (ONE, "MAX_BORROW_HOURS A 48", 48),
        (ONE, "EXCLUDE_BORROW A USER ann", 0),
        (ONE.replace(" BORROW=720", ""), "", 0),
    ],
)
def test_a_grant_tells_the_longest_loan(lines, options, hours):
    master = DispatcherHarness(lines, options)
    assert master.checkout("held") == 201
    assert master.last_response["borrow_limit_s"] == hours * 3600


@pytest.mark.parametrize(
    "term, members", [("", None), ("DUP_GROUP=UH ", ["host", "user"]), ("DUP_GROUP=SITE ", [])]
)
def test_a_loan_tells_who_may_share_it(term, members):
    master = DispatcherHarness(ONE.replace("SIGN", f"{term}SIGN"))
    assert master.checkout("loan", for_s=DAY_S) == 201
    assert master.last_response["shared_by"] == members

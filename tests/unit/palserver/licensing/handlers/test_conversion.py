"""A held seat becomes a borrowed one (B7), and the idle time in a grant."""

import pytest

from tests.support.simulated.dispatcher import DAY_S, START, Master

ONE = "FEATURE A acme 1.0 permanent 1 BORROW=720 SIGN=AB\n"
TWO = "FEATURE A acme 1.0 permanent 2 BORROW=720 SIGN=AB\n"


def convert(master, loan="loan", held="held", for_s=DAY_S, **more):
    """Return the status, and the checkout that the loan has replaced."""
    return master.take(loan, for_s=for_s, replaces=held, **more), master.body.get("replaced")


@pytest.mark.parametrize("options", ["", "MAX 1 A USER ann", "LINGER A 600"])
def test_the_last_seat_becomes_a_loan_before_those_who_wait(options):
    master = Master(ONE, options)
    assert master.take("held") == 201
    assert master.take("waits", "bob", queue=True) == 202
    assert convert(master) == (201, "held")
    assert [(each.kind, each.reason) for each in master.usage[-2:]] == [
        ("IN", "NOW BORROWED"),
        ("OUT", ""),
    ]
    master.restart()
    assert convert(master) == (200, "held")
    assert master.renew("held") == []
    master.give("held")
    master.wait(DAY_S / 2)
    assert master.in_use() == {"A": 1}
    master.wait(DAY_S)
    assert master.take("held again", "bob") == 201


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
    master = Master(ONE)
    master.take("held")
    master.reread(lines, options)
    assert convert(master) == (refusal, None)
    assert master.renew("held") == ["held"]


def test_a_seat_of_a_line_without_borrow_is_exchanged():
    lines = "INCREMENT A acme 1.0 permanent 1 SIGN=AB\n" + ONE.replace("FEATURE", "INCREMENT")
    master = Master(lines, "MAX 1 A USER ann")
    master.take("held")
    assert convert(master) == (201, "held")
    assert master.take("other", "bob") == 201
    assert convert(master, "second", "other", who="bob") == ("seats-taken", None)


@pytest.mark.parametrize("held, host", [("owner", "pc"), ("guest", "laptop")])
def test_a_seat_that_another_computer_shares_stays_with_its_group(held, host):
    master = Master(TWO.replace("SIGN", "DUP_GROUP=U SIGN"))
    assert master.take("owner") == 201
    assert master.take("guest", "ann@laptop") == 201
    assert convert(master, held=held, who=f"ann@{host}") == (201, None)
    assert master.renew("owner", "guest") == ["owner", "guest"]
    assert master.in_use() == {"A": 2}


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("end", ["return", "expiry", "lease"])
@pytest.mark.parametrize("held", ["a", "b", "c"])
def test_the_other_windows_go_on_with_a_seat_that_becomes_a_loan(held, end, restarts):
    master = Master(ONE.replace("SIGN", "DUP_GROUP=U SIGN"), "MAX 1 A USER ann", ttl_s=2 * DAY_S)
    assert [master.take(name) for name in "abc"] == [201] * 3
    others = [name for name in "abc" if name != held]
    assert convert(master, "first", held, for_s=60) == (201, held)
    if restarts:
        master.restart()
    assert convert(master, "loan", "first", for_s=120) == (201, "first")
    assert master.renew(*"abc") == others
    assert master.take("desk", "ann@desk") == "over-max"
    if end == "return":
        master.give("loan")
    elif end == "expiry":
        master.wait(DAY_S)
        master.renew(*others)
        master.wait(1.5 * DAY_S)
    else:
        assert master.take("lease", replaces="loan") == 201
        assert master.body["replaced"] == "loan"
        assert master.take("desk", "ann@desk") == 201
        master.give("lease", "desk")
    assert master.table.first_seat("loan") is None
    for leaving in others:
        assert master.renew(leaving) == [leaving]
        assert master.take("bob", "bob") == "seats-taken"
        master.give(leaving)
    assert master.in_use() == {"A": 0}
    seats = [(each.kind, each.details.get("seats", 1)) for each in master.usage]
    assert sum(n * {"OUT": 1, "IN": -1}.get(word, 0) for word, n in seats) == 0


def test_a_window_with_fewer_seats_than_its_group_does_not_take_them_along():
    master = Master(TWO.replace("SIGN", "DUP_GROUP=U SIGN"))
    assert master.take("large", count=2) == 201
    assert master.take("held") == 201
    assert convert(master) == ("seats-taken", None)


@pytest.mark.parametrize("other", ["bob@pc", "ann@desk"])
def test_the_last_seat_is_not_lent_while_another_user_or_computer_shares_it(other):
    master = Master(ONE.replace("SIGN", "DUP_GROUP=SITE SIGN"))
    assert (master.take("held"), master.take("mine"), master.take("other", other)) == (201,) * 3
    assert convert(master) == ("seats-taken", None)


@pytest.mark.parametrize("letters", ["UHD", "D"])
def test_a_seat_that_only_one_display_may_share_is_lent_to_its_last_window(letters):
    master = Master(ONE.replace("SIGN", f"DUP_GROUP={letters} SIGN"))
    assert master.take("held", "ann@pc@:0") == 201
    assert master.take("guest", "ann@pc@:0") == 201
    assert convert(master, who="ann@pc@:0") == ("seats-taken", None)
    master.give("guest")
    assert convert(master, who="ann@pc@:0") == (201, "held")


def test_a_window_on_the_seat_of_a_loan_does_not_lend_it_again():
    master = Master(ONE.replace("SIGN", "DUP_GROUP=U SIGN"))
    assert master.take("held") == 201
    assert master.take("guest") == 201
    assert convert(master) == (201, "held")
    assert convert(master, "second", "guest", for_s=60) == ("seats-taken", None)


def test_no_window_joins_the_loan_of_a_shared_seat():
    master = Master(ONE.replace("SIGN", "DUP_GROUP=U SIGN"))
    assert master.take("held") == 201
    assert master.take("guest") == 201
    assert convert(master) == (201, "held")
    assert master.take("desk", "ann@desk") == "seats-taken"


@pytest.mark.parametrize("terms, version", [("", "0"), ("BORROW=720", "2.0")])
def test_a_shared_seat_is_not_lent_if_its_line_does_not_fit_the_loan(terms, version):
    lines = f"INCREMENT A acme 1.0 permanent 1 {terms} DUP_GROUP=U SIGN=AB\n"
    master = Master(lines + "INCREMENT A acme 2.0 permanent 1 BORROW=720 SIGN=CD\n")
    assert [master.take(name) for name in ("held", "guest")] == [201, 201]
    assert master.take("bob", "bob") == 201
    assert convert(master, version=version) == ("seats-taken", None)


@pytest.mark.parametrize("is_full, replaced, days", [(False, None, 9), (True, "held", 1)])
@pytest.mark.parametrize("short", ["permanent 1 BORROW=24", "1-jan-2030 1 BORROW=720"])
def test_a_shared_seat_is_lent_unless_a_free_one_lasts_longer(short, is_full, replaced, days):
    lines = [f"INCREMENT A acme 1.0 {short}", "INCREMENT A acme 1.0 permanent 1 BORROW=720"]
    master = Master("".join(f"{line} DUP_GROUP=U SIGN=AB\n" for line in lines))
    assert master.take("held") == 201
    assert master.take("guest") == 201
    if is_full:
        master.take("bob", "bob")
    assert convert(master, for_s=9 * DAY_S) == (201, replaced)
    assert master.table.first_seat("loan").grant.borrowed_until == START + days * DAY_S


def test_a_loan_does_not_move_its_windows_to_a_line_that_ends_before_theirs():
    old = "INCREMENT A acme 1.0 5-jan-2030 1 BORROW DUP_GROUP=U SIGN=AB\n"
    new = "INCREMENT A acme 2.0 permanent 1 BORROW DUP_GROUP=U SIGN=CD\n"
    master = Master(old + new)
    assert [master.take("bob", "bob"), master.take("held"), master.take("guest")] == [201] * 3
    assert convert(master) == (201, "held")
    master.give("bob")
    assert master.take("upgrade", "cy", version="2.0") == "seats-taken"
    master.give("guest")
    assert master.take("upgrade", "cy", version="2.0") == 201


def test_a_seat_with_more_windows_than_fit_into_one_write_is_not_lent():
    master = Master(ONE.replace("SIGN", "DUP_GROUP=U SIGN"))
    for name in ("held", *map(str, range(101))):
        assert master.take(name) == 201
    assert convert(master) == ("seats-taken", None)
    master.give("0")
    assert convert(master) == (201, "held")


def test_a_loan_keeps_the_seat_of_a_suite_that_a_second_component_shares():
    package = 'PACKAGE S acme 1.0 COMPONENTS="A B" OPTIONS=SUITE SIGN=AB\n'
    master = Master(package + TWO.replace(" A ", " S ").replace("SIGN", "DUP_GROUP=U SIGN"))
    assert master.take("b", feature="B") == 201
    assert master.take("held") == 201
    assert convert(master) == (201, "held")
    assert master.in_use() == {"A": 1, "B": 1, "S": 1}
    master.take("bob", "bob")
    assert convert(master, "second", "b", feature="B") == ("seats-taken", None)
    master.give("loan", "bob")
    assert master.renew("b") == ["b"]
    assert master.in_use() == {"A": 0, "B": 1, "S": 1}


def test_nobody_shares_a_seat_that_has_become_a_loan():
    master = Master(ONE.replace("SIGN", "DUP_GROUP=U SIGN"))
    master.take("held")
    assert convert(master) == (201, "held")
    assert master.take("guest") == "seats-taken"


@pytest.mark.parametrize("other", [{"who": "bob"}, {"count": 2}])
def test_only_the_same_holder_and_count_take_the_place(other):
    master = Master(ONE.replace("permanent 1", "permanent 3"))
    master.take("held")
    assert convert(master, **other) == (201, None)
    assert master.renew("held") == ["held"]


def test_the_seat_of_a_suite_goes_with_its_component():
    package = 'PACKAGE S acme 1.0 COMPONENTS="A B" OPTIONS=SUITE SIGN=AB\n'
    master = Master(package + ONE.replace(" A ", " S "))
    master.take("held")
    assert convert(master) == (201, "held")
    master.wait(DAY_S / 2)
    assert master.in_use() == {"A": 1, "B": 0, "S": 1}
    master.give("loan")
    assert master.in_use() == {"A": 0, "B": 0, "S": 0}


def test_a_loan_is_extended_and_never_shortened():
    master = Master(TWO, "BORROW_LOWWATER A 1")
    master.take("held", for_s=DAY_S)
    assert convert(master, for_s=2 * DAY_S) == (201, "held")
    until = master.body["borrowed_until"]
    assert convert(master, "short", "loan", for_s=60) == (201, "loan")
    assert master.body["borrowed_until"] == until
    assert master.in_use() == {"A": 1}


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
    master = Master(TWO, options)
    for status in (201, 200):
        assert master.take("held") == status
        assert master.body.get("idle_s") == idle_s
    assert master.take("loan", for_s=DAY_S) == 201
    assert master.body.get("idle_s") is None


def test_another_process_of_the_borrower_extends_the_loan():
    master = Master(ONE)
    master.take("held", "ann@pc@:0", for_s=DAY_S)
    assert convert(master, who="ann@other") == ("seats-taken", None)
    assert convert(master, who="ann@pc@:1") == (201, "held")


def test_stricter_options_do_not_shorten_a_loan_that_is_extended():
    master = Master(ONE)
    master.take("held", for_s=5 * DAY_S)
    until = master.body["borrowed_until"]
    master.reread(ONE, "MAX_BORROW_HOURS A 1")
    assert convert(master, for_s=9 * DAY_S) == (201, "held")
    assert master.body["borrowed_until"] == until


@pytest.mark.parametrize("options", ["", "MAX 1 A USER ann", "LINGER A 600", "BORROW_LOWWATER A 1"])
def test_a_loan_becomes_a_lease_before_those_who_wait(options):
    master = Master(ONE)
    master.take("loan", for_s=DAY_S)
    master.reread(ONE, options)
    assert master.take("waits", "bob", queue=True) == 202
    for status in (201, 200):
        assert master.take("lease", replaces="loan") == status
        assert master.body["replaced"] == "loan"
        assert "borrowed_until" not in master.body
        master.restart()
    assert master.renew("lease") == ["lease"]
    assert master.in_use() == {"A": 1}
    assert master.take("loan", for_s=DAY_S) == "id-returned"
    master.wait(700)
    assert master.in_use() == {"A": 0}


@pytest.mark.parametrize("lines", [ONE, TWO.replace("SIGN", "DUP_GROUP=U SIGN")])
@pytest.mark.parametrize("has_arrived", [True, False])
def test_a_lease_takes_back_a_loan_that_it_has_asked_for(lines, has_arrived):
    master = Master(lines)
    master.take("held")
    master.take("guest")
    if has_arrived:
        assert convert(master)[0] == 201
    assert master.take("held", replaces="loan") in {200, 201}
    assert master.body["replaced"] == "loan"
    assert convert(master) == ("id-returned", None)
    assert master.renew("held") == ["held"]
    assert master.in_use() == {"A": 1}


def test_a_lease_takes_only_the_seats_of_a_loan_that_it_needs_and_shares_them():
    master = Master(TWO.replace("SIGN", "DUP_GROUP=U SIGN"))
    master.take("loan", for_s=DAY_S, count=2)
    assert master.take("lease", replaces="loan") == 201
    assert master.take("guest") == 201
    assert master.in_use() == {"A": 1}


def test_a_lease_replaces_no_lease_and_no_loan_of_another_user():
    master = Master(TWO)
    master.take("held")
    master.take("loan", "bob", for_s=DAY_S)
    assert master.take("new", replaces="held") == "seats-taken"
    assert master.take("new", replaces="loan") == "seats-taken"


def test_seats_that_are_taken_over_keep_their_ttl():
    master = Master(ONE, ttl_s=600.0)
    master.take("loan", for_s=DAY_S)
    master._ttl_s = 60.0
    master.reread(ONE)
    assert master.take("lease", replaces="loan") == 201
    assert master.body["ttl_s"] == 600.0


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
    master = Master(lines, options)
    assert master.take("held") == 201
    assert master.body["borrow_limit_s"] == hours * 3600


@pytest.mark.parametrize(
    "term, members", [("", None), ("DUP_GROUP=UH ", ["host", "user"]), ("DUP_GROUP=SITE ", [])]
)
def test_a_loan_tells_who_may_share_it(term, members):
    master = Master(ONE.replace("SIGN", f"{term}SIGN"))
    assert master.take("loan", for_s=DAY_S) == 201
    assert master.body["shared_by"] == members

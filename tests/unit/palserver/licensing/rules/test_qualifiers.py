"""Rules that a qualifier, such as ``A:VERSION=2.0``, limits to some license lines."""

import random

import pytest

from palclient import read_options_file
from palserver.licensing.checks.contention import select_contested
from palserver.licensing.rules.borrowing import borrow_limit_s
from palserver.licensing.rules.option_rules import build_option_rules
from palserver.licensing.tracking.sharing import get_feature
from palserver.model.license_lines import all_spans, lines_for_seats
from palserver.model.requests import Checkout
from tests.support.simulated.dispatcher import START_S, DispatcherHarness
from tests.support.simulated.orders import MultiLicenseDispatcherHarness
from tests.support.simulated.pools import make_pool, pool_lines, suite_lines

TWO_VERSIONS = "1.0 permanent 1", "2.0 permanent 1"
ONLY_BOB = "INCLUDE A:VERSION=2.0 USER bob"


@pytest.mark.parametrize(
    "qualifier",
    [
        "VERSION=2",
        "EXPDATE=31-Dec-2040",
        "asset_info=123",
        "SIGN=00ff00ff00ff",
        "SN=77",
        'NOTICE="Lab use"',
    ],
)
@pytest.mark.parametrize("rule", ["INCLUDE A:{} USER bob", "EXCLUDE a:{} USER ann,cy"])
def test_access_rule_applies_only_to_selected_line(rule, qualifier):
    restricted = '2.0 31-dec-2040 1 asset_info=123 SN=77 NOTICE="Lab use" SIGN="00FF 00FF 00FF"'
    master = make_pool("1.0 permanent 1", restricted, options=rule.format(qualifier))
    assert master.checkout("1", "ann", version="2.0") in {"excluded", "not-included"}
    assert master.checkout("2", "ann", count=2) == "too-many-asked"
    assert master.checkout("3", "ann") == 201
    assert master.checkout("4", "cy") == "seats-taken"
    assert "1 of 1 seats" in master.last_response["detail"]
    assert master.checkout("5", "bob") == 201


def test_qualifier_that_selects_nothing_has_no_effect():
    master = make_pool(*TWO_VERSIONS, options="INCLUDE A:asset_info=9 USER bob")
    assert master.checkout("1", "ann", count=2) == 201


def test_line_admits_clients_of_qualified_and_unqualified_rules():
    master = make_pool(*TWO_VERSIONS, options=f"{ONLY_BOB}\nINCLUDEALL USER ann")
    assert master.checkout("1", "cy") == "not-included"
    assert master.checkout("2", "bob", count=2) == "too-many-asked"
    assert master.checkout("3", "ann", count=2) == 201


@pytest.mark.parametrize(
    "qualifier, result",
    [("VERSION=2.0", "over-max"), ("ISSUER=x", "over-max"), ("SN=1", 201), ("VERSION=3", 201)],
)
def test_max_needs_licensed_version_or_qualifier_of_every_line(qualifier, result):
    terms = "1.0 permanent 1 ISSUER=x SN=1", "2.0 permanent 1 ISSUER=x"
    master = make_pool(*terms, options=f"MAX 0 A:{qualifier} USER ann")
    assert master.checkout("1", "ann") == result


def test_holder_is_relocated_only_to_permitted_line():
    terms = "1.0 permanent 1 sort=1 SN=1", "1.0 permanent 1 sort=1 SN=2"
    options = "EXCLUDE A:SN=2 USER ann,cy"
    master = make_pool(*terms, options=options)
    assert master.checkout("1", "ann") == 201
    assert master.checkout("2", "cy") == "seats-taken"

    master = make_pool(*terms, options=options)
    assert master.checkout("1", "bob") == 201
    assert master.checkout("2", "cy") == 201


def test_chain_of_relocations_frees_permitted_line():
    terms = [f"1.0 permanent 1 SN={number}" for number in (1, 2, 3)]
    options = "INCLUDE A:SN=1 USER ann,bob\nINCLUDE A:SN=2 USER bob,cy\nINCLUDE A:SN=3 USER cy"
    master = make_pool(*terms, options=options)
    for user in ("bob", "cy", "ann"):
        assert master.checkout(user, user) == 201


def test_borrow_does_not_move_group_to_line_that_denies_member():
    terms = "1.0 permanent 1 DUP_GROUP=UH", "1.0 permanent 1 DUP_GROUP=UH BORROW SN=2"
    master = make_pool(*terms, options="EXCLUDE A:SN=2 DISPLAY remote")
    assert master.checkout("1", "ann@pc@remote") == 201
    assert master.checkout("2", "ann@pc") == 201
    assert master.checkout("3", "ann@pc", for_s=60, replaces="2") == 201
    assert master.seats_in_use() == {"A": 2}


def test_dry_run_replays_holders_that_compete_for_one_line():
    master = make_pool(*TWO_VERSIONS)
    requests = [
        Checkout(id=user, feature="A", version="1", count=1, holder={"user": user})
        for user in ("bob", "ann")
    ]
    rules = build_option_rules(read_options_file(ONLY_BOB.encode()), master.config.lines)
    assert select_contested(requests, master.config, rules) == requests


def test_included_client_prefers_its_own_line():
    """It could not be moved there later, because the vendor strings differ."""
    terms = "1.0 permanent 1", "1.0 permanent 1 VENDOR_STRING=lab"
    master = make_pool(*terms, options="INCLUDE A:VENDOR_STRING=lab USER bob")
    assert master.checkout("1", "bob") == 201
    assert master.checkout("2", "ann") == 201


def test_queue_neither_takes_nor_blocks_restricted_seat():
    master = make_pool(*TWO_VERSIONS, options=ONLY_BOB)
    assert master.checkout("1", "ann") == 201
    for _ in range(2):
        assert master.checkout("2", "cy", queue=True) == 202
    assert master.checkout("3", "bob") == 201


def test_queue_keeps_its_order_beside_free_restricted_seat():
    master = make_pool(*TWO_VERSIONS, options=ONLY_BOB)
    assert master.checkout("1", "ann") == 201
    assert master.checkout("2", "cy", queue=True) == 202
    assert master.checkout("3", "di", queue=True) == 202
    master.checkin("1")
    assert master.checkout("3", "di", queue=True) == 202
    assert master.checkout("4", "ed") == "seats-taken"
    assert master.checkout("5", "bob") == 201
    assert master.checkout("2", "cy", queue=True) == 201


def test_client_does_not_share_seat_of_denied_line():
    terms = "1.0 permanent 1 DUP_GROUP=H", "2.0 permanent 1 DUP_GROUP=H"
    master = make_pool(*terms, options=ONLY_BOB)
    assert master.checkout("1", "cy@other") == 201
    assert master.checkout("2", "bob@pc") == 201
    assert master.checkout("3", "ann@pc") == "seats-taken"


def test_group_is_not_moved_to_line_that_denies_member():
    terms = "1.0 permanent 1 DUP_GROUP=H", "2.0 permanent 1 DUP_GROUP=H"
    master = make_pool(*terms, options=ONLY_BOB)
    assert master.checkout("1", "ann@pc") == 201
    assert master.checkout("2", "bob@pc", version="2.0") == 201
    assert master.seats_in_use() == {"A": 2}


@pytest.mark.parametrize("option", ["", " OPTIONS=SUITE"])
def test_rule_for_package_version_applies_to_its_components(option):
    lines = suite_lines(*TWO_VERSIONS).replace(" OPTIONS=SUITE", option)
    master = DispatcherHarness(lines, "INCLUDE S:VERSION=2.0 USER bob")
    assert master.checkout("1", "ann", version="2.0") == "not-included"
    assert master.checkout("2", "ann") == 201
    assert master.checkout("3", "cy") == "seats-taken"
    assert master.checkout("4", "bob") == 201


def test_rule_applies_to_non_preferred_order():
    orders = ["FEATURE A acme 1.0 permanent 3", "FEATURE A acme 2.0 31-dec-2040 1"]
    master = MultiLicenseDispatcherHarness(orders, ONLY_BOB)
    assert master.checkout("1", "ann", version="2.0") == "not-included"
    assert master.checkout("2", "ann", version="1.0") == 201
    assert master.checkout("3", "bob", version="2.0") == 201


def test_borrow_limit_omits_denied_line():
    master = make_pool("1.0 permanent 1", "2.0 permanent 1 BORROW=1", options=ONLY_BOB)
    for user, limit_s in (("ann", 0), ("bob", 3600)):
        request = Checkout(id="1", feature="A", version="1", count=1, holder={"user": user})
        assert borrow_limit_s(request, master.config, master.rules, START_S) == limit_s


@pytest.mark.parametrize("seed", range(20))
def test_no_holder_ever_uses_denied_line(seed):
    rng = random.Random(seed)
    users = "ann", "bob", "cy", "di"
    allowed = [rng.sample(users, rng.randint(1, 4)) for _ in range(3)]
    sharing = rng.choice(["", "DUP_GROUP=H"])
    terms = [f"{rng.choice('12')} permanent 2 BORROW {sharing} SN={n}" for n in range(3)]
    options = "".join(f"INCLUDE A:SN={n} USER {','.join(allowed[n])}\n" for n in range(3))
    master = DispatcherHarness(pool_lines(*terms), options)
    spans = all_spans(master.config.lines["A"])
    requests = {}
    for step in range(60):
        if requests and rng.random() < 0.35:
            lease_id = rng.choice(list(requests))
            del requests[lease_id]
            master.checkin(lease_id)
        else:
            requests[str(step)] = {
                "holder": f"{rng.choice(users)}@pc{rng.randrange(3)}",
                "version": rng.choice("112"),
                "count": rng.choice([1, 1, 2]),
                **rng.choice([{}, {"queue": True}, {"for_s": 60}]),
            }
        for lease_id in rng.sample(list(requests), len(requests)):
            if master.checkout(lease_id, **requests[lease_id]) not in {200, 201, 202}:
                del requests[lease_id]
        for seat in master.table.held_checkouts():
            if get_feature(seat) == "A":
                owner = master.service.state.groups.owner(seat.grant.group) or seat
                held = sorted(record.index for record in master.table.seats_held_by(owner.grant.id))
                for line in lines_for_seats(spans, held):
                    assert seat.grant.holder["user"] in allowed[int(line.origin.attribute("SN"))]

"""INCLUDE, EXCLUDE, MAX, RESERVE and LINGER rules in the options file (G7)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from fakeserver.model.events import Answer, ReloadOptions
from palclient.licenses.options.reader import OptionsFile, read_options_file
from palserver.licensing.rules.option_rules import HolderQuotas, OptionsFileRuleIndex
from palserver.model.requests import Checkout, Renew, Request, Return, Usage
from palserver.model.roles import Role
from palserver.model.timing import with_drift_margin_s
from tests.support.simulated.dispatcher import DispatcherHarness
from tests.support.simulated.fake_triad import PRIMARY, SECONDARY, TTL_S, InMemoryTriad
from tests.support.simulated.pools import make_pool, pool_lines, suite_lines

FEATURE = "RISK"

# FLEXnet's error codes.
SEATS_TAKEN = -4
EXCLUDED = -38
NOT_INCLUDED = -39
LEASE_UNKNOWN = -41
OVER_MAX = -87
RESERVED = -101


def parse_options(*lines: str) -> OptionsFile:
    """Parse these lines as an options file, and assert that it has no errors."""
    options_file = read_options_file("\n".join(lines).encode())
    assert not options_file.errors
    return options_file


def parse_holder(text: str) -> dict[str, object]:
    """Convert ``user`` or ``user@host`` to the holder fields of a checkout."""
    user, _, host = text.partition("@")
    return {"user": user, "host": host or "pc"}


def access_error_code(lines: Iterable[str], holder: str) -> object:
    """Return the error code if these INCLUDE and EXCLUDE lines deny ``holder``, or else None."""
    rules = OptionsFileRuleIndex(parse_options(*lines), {FEATURE: ()})
    denial = rules.check_access(FEATURE, parse_holder(holder))
    return denial and denial.body["code"]


@pytest.mark.parametrize(
    "lines, ann_error, bob_error",
    [
        ([], None, None),
        (["EXCLUDE RISK USER ann"], EXCLUDED, None),
        (["EXCLUDE OTHER USER ann"], None, None),
        (["EXCLUDEALL USER ann"], EXCLUDED, None),
        (["INCLUDE RISK USER ann"], None, NOT_INCLUDED),
        (["INCLUDE OTHER USER ann"], None, None),
        (["INCLUDEALL USER ann"], None, NOT_INCLUDED),
        (["INCLUDE RISK USER carl", "INCLUDEALL USER ann"], None, NOT_INCLUDED),
        (["EXCLUDE RISK USER ann", "INCLUDE RISK USER ann"], EXCLUDED, NOT_INCLUDED),
        (["GROUP staff ann carl", "EXCLUDE RISK GROUP staff"], EXCLUDED, None),
        (
            ["GROUP staff ANN", "EXCLUDE RISK GROUP staff", "GROUPCASEINSENSITIVE ON"],
            EXCLUDED,
            None,
        ),
        (["HOST_GROUP lab pc7", "INCLUDE RISK HOST_GROUP lab"], None, NOT_INCLUDED),
        (["EXCLUDE RISK HOST pc7"], EXCLUDED, None),
        (["EXCLUDE RISK USER Ann"], EXCLUDED, None),
        (["EXCLUDE risk USER ann"], EXCLUDED, None),
        (["INCLUDE RISK INTERNET 127.*.*.*"], None, None),
        (["EXCLUDE RISK INTERNET 10.*.*.*"], None, None),
    ],
)
def test_include_and_exclude_lists_decide_access(
    lines: list[str], ann_error: object, bob_error: object
) -> None:
    """EXCLUDE is checked first. An INCLUDE list denies everyone who is not on it."""
    assert access_error_code(lines, "ann@pc7") == ann_error
    assert access_error_code(lines, "bob@pc8") == bob_error


def test_group_max_counts_seats_of_all_members() -> None:
    limits = "GROUP staff ann bob\nMAX 1 A USER ann\nMAX 2 A GROUP staff"
    master = DispatcherHarness(
        "FEATURE A acme 1 permanent 20\nFEATURE B acme 1 permanent 9", limits
    )
    assert master.checkout("1", holder="bob") == 201
    assert master.checkout("2", holder="ann") == 201

    # Ann has reached her personal limit of one seat.
    assert master.checkout("3", holder="ann") == "over-max"
    assert master.last_response["code"] == OVER_MAX
    assert master.last_response["in_use"] == 1
    assert master.last_response["total"] == 1

    # Bob holds only one seat, but with Ann's, the group has reached its limit of two.
    assert master.checkout("4", holder="bob") == "over-max"
    assert master.last_response["in_use"] == 2

    # Other users and other features are not limited.
    assert master.checkout("5", holder="carl", count=9) == 201
    assert master.checkout("6", holder="ann", feature="B", count=9) == 201


@pytest.mark.parametrize(
    "reserved_for_ann, holders, still_reserved",
    [
        (2, "", 3),
        (2, "ann ann ann carl", 0),
        (2, "bob", 2),
        (2, "bob bob", 2),
        (1, "ann bob", 0),
        (1, "bob ann", 0),
    ],
)
def test_held_seat_uses_one_reservation_regardless_of_order(
    reserved_for_ann: int, holders: str, still_reserved: int
) -> None:
    """One seat is reserved for the group of Ann and Bob, and others for Ann alone.

    Each of ``holders`` checks out a seat. Bob can use only the group's reservation, so he gets it
    even if Ann came first.
    """
    rules = f"GROUP staff ann bob\nRESERVE 1 A GROUP staff\nRESERVE {reserved_for_ann} A USER ann"
    master = DispatcherHarness("FEATURE A acme 1 permanent 9", rules)
    for index, user in enumerate(holders.split()):
        assert master.checkout(str(index), holder=user) == 201
    assert master.service.summarize_pools(0.0)[0]["reserved"] == still_reserved


class TriadCheckoutClient:
    """A client of its own simulated triad, which has these options ``lines`` and ``seats``."""

    def __init__(self, *lines: str, seats: int = 3) -> None:
        self.triad = InMemoryTriad(features={FEATURE: seats})
        self.triad.start(*Role)
        self.triad.advance_until_serving(0.1)
        self.triad.advance(0.5)
        self.reread(*lines)

    def reread(self, *lines: str) -> None:
        """Apply an options file with these lines on all nodes."""
        for role in Role:
            self.triad._handle(role, ReloadOptions(options=parse_options(*lines)))

    def request(self, request: Request) -> Answer:
        """Send a request to the master, and return its response."""
        master = self.triad.master()
        assert master is not None
        token = self.triad.send_request(master, request)
        self.triad.advance(0.005)
        return self.triad.responses[token]

    def checkout(self, lease_id: str, holder: str, *, count: int = 1, queue: bool = False) -> int:
        """Request seats, and return the HTTP status, or the FLEXnet error code if denied."""
        response = self.request(
            Checkout(
                id=lease_id,
                feature=FEATURE,
                version="0",
                count=count,
                holder=parse_holder(holder),
                queue=queue,
            )
        )
        code: Any = response.body.get("code", response.status)
        return int(code)

    def checkin(self, lease_id: str) -> Answer:
        """Check in a lease, and return the response."""
        return self.request(Return(ids=(lease_id,)))

    @property
    def pool_usage(self) -> dict[str, Any]:
        """Request the usage report, and return the entry of its only feature."""
        pools: Any = self.request(Usage()).body["features"]
        return dict(pools[0])


def test_reserved_seats_are_denied_to_other_users() -> None:
    """The pool has three seats."""
    client = TriadCheckoutClient("RESERVE 2 RISK USER ann")
    assert client.pool_usage["reserved"] == 2
    assert client.checkout("1", holder="bob") == 201
    assert client.checkout("2", holder="bob") == RESERVED
    assert client.checkout("3", holder="ann") == 201
    assert client.checkout("4", holder="ann") == 201
    assert client.pool_usage["reserved"] == 0
    assert client.pool_usage["in_use"] == 3
    assert client.checkout("5", holder="bob") == SEATS_TAKEN


def test_fake_triad_matches_names_and_applies_nolog() -> None:
    client = TriadCheckoutClient("EXCLUDE risk USER Ann,cy", "NOLOG OUT")
    assert client.checkout("1", holder="ann") == EXCLUDED
    assert client.checkout("2", holder="bob") == 201
    kinds = {line.partition(":")[0] for _, _, line in client.triad.debug_lines}
    assert kinds & {"OUT", "DENIED"} == {"DENIED"}


def test_max_rule_limits_concurrent_seats_of_user() -> None:
    client = TriadCheckoutClient("MAX 1 RISK USER ann")
    assert client.checkout("1", holder="ann") == 201
    assert client.checkout("1", holder="ann") == 200
    assert client.checkout("2", holder="ann") == OVER_MAX
    assert client.checkout("3", holder="bob") == 201

    client.checkin("1")
    assert client.checkout("4", holder="ann") == 201


def test_new_access_rules_deny_checkouts_but_keep_existing_leases() -> None:
    client = TriadCheckoutClient(seats=1)
    assert client.checkout("1", holder="ann") == 201

    client.reread("EXCLUDE RISK USER ann", "INCLUDE RISK USER carl")
    # The access lists are checked before the number of free seats.
    assert client.checkout("2", holder="ann") == EXCLUDED
    assert client.checkout("3", holder="bob") == NOT_INCLUDED
    assert client.checkout("4", holder="carl") == SEATS_TAKEN
    assert client.checkout("1", holder="ann") == 200
    assert client.request(Renew(ids=("1",))).body["results"] == {"1": {"ttl_s": TTL_S}}

    client.reread()
    client.checkin("1")
    assert client.checkout("5", holder="ann") == 201


def test_checkout_blocked_by_max_or_reserve_does_not_block_queue() -> None:
    """Later checkouts are granted (201) ahead of those that a rule keeps queued (202)."""
    client = TriadCheckoutClient("RESERVE 1 RISK USER ann", "MAX 1 RISK USER bob", seats=3)
    assert client.checkout("1", holder="bob", queue=True) == 201
    # Bob is at his limit, so Carl overtakes him.
    assert client.checkout("2", holder="bob", queue=True) == 202
    assert client.checkout("3", holder="carl", queue=True) == 201
    # The last seat is reserved for Ann, so she overtakes Dora.
    assert client.checkout("4", holder="dora", queue=True) == 202
    assert client.checkout("5", holder="ann", queue=True) == 201

    # Carl's seat goes to Dora, although Bob has waited longer.
    client.checkin("3")
    assert client.checkout("2", holder="bob", queue=True) == 202
    assert client.checkout("4", holder="dora", queue=True) == 201


def test_poll_of_full_pool_evaluates_only_that_clients_quotas(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Evaluating the whole queue for each poll would leave the master no time for heartbeats."""
    client = TriadCheckoutClient("MAX 9 RISK USER ann", seats=1)
    lease_ids = [str(number) for number in range(9)]
    assert {
        client.checkout(lease_id, holder=f"u{lease_id}", queue=True) for lease_id in lease_ids
    } == {
        201,
        202,
    }

    evaluated_users: set[str] = set()
    get_quotas = OptionsFileRuleIndex.get_quotas

    def recording_get_quotas(
        rules: OptionsFileRuleIndex, feature: str, holder: Any
    ) -> HolderQuotas:
        evaluated_users.add(holder["user"])
        return get_quotas(rules, feature, holder)

    monkeypatch.setattr(OptionsFileRuleIndex, "get_quotas", recording_get_quotas)
    assert client.checkout("8", holder="u8", queue=True) == 202
    assert evaluated_users == {"u8"}


def test_checked_in_seat_lingers_for_same_user_and_host() -> None:
    """LINGER reserves a checked-in seat for its last holder, here for two seconds."""
    client = TriadCheckoutClient("LINGER RISK 2", seats=1)
    assert client.checkout("1", holder="ann@pc1") == 201
    assert client.checkin("1").body["results"] == {"1": True}
    assert client.pool_usage["in_use"] == 1
    assert client.pool_usage["holders"] == []

    # The usage report shows the remaining time.
    client.triad.advance(0.5)
    (seat,) = client.pool_usage["lingering"]
    assert seat["linger_s"] == pytest.approx(1.5, abs=0.1)
    assert seat["linger_total_s"] == 2

    # The old lease is gone, and only Ann on the same host can check the seat out again.
    renewed: Any = client.request(Renew(ids=("1",))).body["results"]
    assert renewed["1"]["code"] == LEASE_UNKNOWN
    assert client.checkout("2", holder="ann@pc2") == SEATS_TAKEN
    assert client.checkout("3", holder="ann@pc1") == 201

    # Another check-in restarts the two seconds.
    client.checkin("3")
    client.triad.advance(1.9)
    assert client.checkout("4", holder="bob") == SEATS_TAKEN

    # Then the seat is freed, without being logged as an expired lease.
    client.triad.advance(0.2)
    assert client.checkout("5", holder="bob") == 201
    assert not [line for _, _, line in client.triad.debug_lines if "EXPIRED" in line]


def test_max_counts_and_lingering_seats_survive_failover() -> None:
    client = TriadCheckoutClient("MAX 1 RISK USER ann", "LINGER RISK 60", seats=2)
    assert client.checkout("1", holder="ann") == 201
    assert client.checkout("2", holder="bob") == 201

    client.checkin("2")
    client.triad.crash(PRIMARY)
    client.triad.advance_until_serving(10 * with_drift_margin_s(TTL_S))
    assert client.triad.master() is SECONDARY
    assert client.checkout("3", holder="ann") == OVER_MAX
    assert client.checkout("4", holder="carl") == SEATS_TAKEN
    assert client.checkout("5", holder="bob") == 201


def test_lowest_max_overdraft_rule_takes_effect():
    options = parse_options("MAX_OVERDRAFT A 2", "MAX_OVERDRAFT A 1", "MAX_OVERDRAFT A 3")
    assert OptionsFileRuleIndex(options, {}).max_overdraft("A") == 1


def test_highest_borrow_lowwater_rule_takes_effect():
    options = parse_options("BORROW_LOWWATER A 2", "BORROW_LOWWATER A 3", "BORROW_LOWWATER A 1")
    assert OptionsFileRuleIndex(options, {}).borrow_lowwater("A").count == 3


def test_first_linger_rule_takes_effect():
    options = parse_options("LINGER A 20", "LINGER A 30", "LINGER A 10")
    assert OptionsFileRuleIndex(options, {}).linger_s("A") == 20


def test_exclusion_reports_first_matching_line_and_clients_display():
    master = make_pool("1 permanent 1", options="EXCLUDEALL DISPLAY tty*\nEXCLUDE A USER ann")
    assert master.checkout("a", holder="ann@pc@tty7") == "excluded"
    assert "Line 1" in master.last_response["detail"]
    assert "tty7" in master.last_response["detail"]


def test_default_max_for_groups_does_not_limit_host_group():
    master = make_pool("1 permanent 2", options="HOST_GROUP lab pc\nMAX 1 A GROUP ALL_GROUPS")
    assert master.checkout("a", count=2) == 201


def test_suite_reservation_does_not_hold_back_newer_standalone_seat():
    lines = suite_lines("1 permanent 1") + pool_lines("2 permanent 1")
    master = DispatcherHarness(lines, options="RESERVE 1 S USER eve")
    assert master.checkout("a", version="2") == 201

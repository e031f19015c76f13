"""Refusals by the options file (G7) and license lines: -10, -21, -31, -38, -39, -87, -101."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from fakeserver.model.events import Answer, ReloadOptions
from palclient.licenses.options.reader import OptionsFile, read_options_file
from palserver.licensing.rules.option_rules import HolderQuotas, OptionsFileRuleIndex
from palserver.model.license_lines import (
    PoolLicenseLine,
    covers_version,
    deny_if_unlicensed,
    summarize_pool,
    valid_spans,
)
from palserver.model.requests import Checkout, Renew, Request, Return, Usage
from palserver.model.roles import Role
from palserver.model.timing import with_drift_margin_s
from tests.support.simulated.dispatcher import DispatcherHarness
from tests.support.simulated.fake_triad import PRIMARY, SECONDARY, TTL_S, SimulatedFakeTriad

POOL = "RISK"


def options(*lines: str) -> OptionsFile:
    """Parse an options file without errors."""
    read = read_options_file("\n".join(lines).encode())
    assert not read.errors
    return read


def holder_of(text: str) -> dict[str, object]:
    """Return the holder for ``user@host``."""
    user, _, host = text.partition("@")
    return {"user": user, "host": host or "pc"}


# --- the lists ------------------------------------------------------------------------------------


def barred(
    lines: Iterable[str], holder: str, feature: str = POOL, versions: Iterable[str] = ()
) -> object:
    """Return the code of the refusal that does not depend on free seats, or None."""
    refused = OptionsFileRuleIndex(options(*lines), {POOL: frozenset(versions)}).check_access(
        feature, holder_of(holder)
    )
    return refused and refused.body["code"]


@pytest.mark.parametrize(
    "lines, ann, bob",
    [
        ([], None, None),
        (["EXCLUDE RISK USER ann"], -38, None),
        (["EXCLUDE OTHER USER ann"], None, None),
        (["EXCLUDEALL USER ann"], -38, None),
        (["INCLUDE RISK USER ann"], None, -39),
        (["INCLUDE OTHER USER ann"], None, None),
        (["INCLUDEALL USER ann"], None, -39),
        (["INCLUDE RISK USER carl", "INCLUDEALL USER ann"], None, -39),
        (["EXCLUDE RISK USER ann", "INCLUDE RISK USER ann"], -38, -39),
        (["GROUP staff ann carl", "EXCLUDE RISK GROUP staff"], -38, None),
        (["GROUP staff ANN", "EXCLUDE RISK GROUP staff", "GROUPCASEINSENSITIVE ON"], -38, None),
        (["HOST_GROUP lab pc7", "INCLUDE RISK HOST_GROUP lab"], None, -39),
        (["EXCLUDE RISK HOST pc7"], -38, None),
        (["EXCLUDE RISK USER Ann"], None, None),
        (["INCLUDE RISK INTERNET 127.*.*.*"], None, None),
        (["EXCLUDE RISK INTERNET 10.*.*.*"], None, None),
    ],
)
def test_include_and_exclude_lists(lines: list[str], ann: object, bob: object) -> None:
    """G7: EXCLUDE is checked first. An INCLUDE list excludes everyone who is not on it."""
    assert barred(lines, "ann@pc7") == ann
    assert barred(lines, "bob@pc8") == bob


def test_a_rule_for_one_version_holds_where_a_license_line_has_it() -> None:
    """docs/reference/options-file.md."""
    rule = ["EXCLUDE RISK:VERSION=8.0 USER ann"]
    assert barred(rule, "ann", versions=["8.0", "9.0"]) == -38
    assert barred(rule, "ann", versions=["9.0"]) is None
    assert barred(["EXCLUDE RISK:KEY=8.0 USER ann"], "ann", versions=["8.0"]) is None


def test_max_counts_the_seats_of_all_users_it_applies_to() -> None:
    """G7: MAX for a user, or for a group; -87."""
    limits = "GROUP staff ann bob\nMAX 1 A USER ann\nMAX 2 A GROUP staff"
    master = DispatcherHarness(
        "FEATURE A acme 1 permanent 20\nFEATURE B acme 1 permanent 9", limits
    )
    assert [master.checkout("1", "bob"), master.checkout("2"), master.checkout("3")] == [
        201,
        201,
        "over-max",
    ]
    assert [master.last_response[name] for name in ("code", "in_use", "total")] == [-87, 1, 1]
    assert master.checkout("4", "bob") == "over-max"
    assert master.last_response["in_use"] == 2
    assert master.checkout("5", "carl", count=9) == 201
    assert master.checkout("6", "ann", "B", 9) == 201


@pytest.mark.parametrize(
    "own, holders, kept",
    [
        (2, "", 3),
        (2, "ann ann ann carl", 0),
        (2, "bob", 2),
        (2, "bob bob", 2),
        (1, "ann bob", 0),
        (1, "bob ann", 0),
    ],
)
def test_a_seat_uses_one_reservation_whoever_came_first(own: int, holders: str, kept: int) -> None:
    """G7: ann could use both. Bob, who has one reservation, is served before her."""
    rules = f"GROUP staff ann bob\nRESERVE 1 A GROUP staff\nRESERVE {own} A USER ann"
    master = DispatcherHarness("FEATURE A acme 1 permanent 9", rules)
    assert {201} >= {master.checkout(str(n), user) for n, user in enumerate(holders.split())}
    assert master.service.summarize_pools(0.0)[0]["reserved"] == kept


# --- license lines --------------------------------------------------------------------------------

LINES = (
    PoolLicenseLine(version="8.0", seats=2, until_s=100),
    PoolLicenseLine(version="9.5", seats=1, from_s=50),
    PoolLicenseLine(version="8.0", seats=1),
)


@pytest.mark.parametrize(
    "version, now, seats",
    [
        ("0", 0, 0b1011),
        ("8.0", 60, 0b1111),
        ("8", 100, 0b1100),
        ("8.1", 60, 0b0100),
        ("9.50", 60, 0b0100),
        ("9.6", 60, 0),
        ("8a", 60, 0),
    ],
)
def test_each_license_line_is_valid_for_its_versions_and_dates(
    version: str, now: float, seats: int
) -> None:
    """-10, -21, -31, for each seat. Version 8.10 equals 8.1."""
    spans = [span for span in valid_spans(LINES, now) if covers_version(span.line, version)]
    assert sum(1 << index for span in spans for index in span.seats) == seats
    assert (deny_if_unlicensed(POOL, LINES, version, now) is None) == bool(seats)


def test_lines_that_are_not_valid_now_issue_no_seats() -> None:
    """A usage report counts neither expired nor future lines."""
    assert [summarize_pool(LINES, now)["total"] for now in (0, 60, 100)] == [3, 4, 2]


@pytest.mark.parametrize(
    "version, now, code", [("9.6", 60, -21), ("8.1", 0, -31), ("x", 60, -21), ("8.0", 60, None)]
)
def test_the_error_code_says_why_no_license_line_is_valid(
    version: str, now: float, code: int | None
) -> None:
    """-21 takes precedence over -31, and -31 over -10."""
    refused = deny_if_unlicensed(POOL, LINES, version, now)
    assert (refused and refused.body["code"]) == code


def test_a_license_is_valid_until_the_end_of_its_last_day() -> None:
    """-10."""
    line = PoolLicenseLine(version="1", seats=1, until_s=86400)
    assert deny_if_unlicensed(POOL, [line], "1", 86399.9) is None
    refused = deny_if_unlicensed(POOL, [line], "1", 86400)
    assert refused is not None
    assert refused.body["code"] == -10
    assert "1970-01-01 UTC" in str(refused.body["detail"])


# --- at a serving master --------------------------------------------------------------------------


class Counter:
    """Clients of a virtual triad with an options file and ``seats`` in the pool."""

    def __init__(self, *lines: str, seats: int = 3) -> None:
        self.triad = SimulatedFakeTriad(features={POOL: seats})
        self.triad.start(*Role)
        self.triad.advance_until_serving(0.1)
        self.triad.advance(0.5)
        self.reread(*lines)

    def reread(self, *lines: str) -> None:
        """Let all nodes read another options file."""
        for role in Role:
            self.triad._handle(role, ReloadOptions(options=options(*lines)))

    def do(self, request: Request) -> Answer:
        """Send a request to the master, and wait for the answer."""
        master = self.triad.master()
        assert master is not None
        token = self.triad.send_request(master, request)
        self.triad.advance(0.005)
        return self.triad.responses[token]

    def take(self, name: str, holder: str, *, count: int = 1, queue: bool = False) -> int:
        """Return the status of a checkout, or the code of its refusal."""
        answer = self.do(
            Checkout(
                id=name,
                feature=POOL,
                version="0",
                count=count,
                holder=holder_of(holder),
                queue=queue,
            )
        )
        code: Any = answer.body.get("code", answer.status)
        return int(code)

    def give(self, name: str) -> Answer:
        """Return a checkout to the pool."""
        return self.do(Return(ids=(name,)))

    @property
    def pool(self) -> dict[str, Any]:
        """Return the usage of the pool."""
        pools: Any = self.do(Usage()).body["features"]
        return dict(pools[0])


def test_the_rest_is_reserved_for_others() -> None:
    """G7: -101 while seats are free, -4 when there are none."""
    counter = Counter("RESERVE 2 RISK USER ann")
    assert counter.pool["reserved"] == 2
    assert counter.take("1", "bob") == 201
    assert counter.take("2", "bob") == -101
    assert [counter.take("3", "ann"), counter.take("4", "ann")] == [201, 201]
    assert counter.pool["reserved"] == 0
    assert counter.pool["in_use"] == 3
    assert counter.take("5", "bob") == -4


def test_nobody_holds_more_than_max() -> None:
    """G7: -87, with the seats in use and the limit."""
    counter = Counter("MAX 1 RISK USER ann")
    assert [
        counter.take("1", "ann"),
        counter.take("1", "ann"),
        counter.take("2", "ann"),
        counter.take("3", "bob"),
    ] == [201, 200, -87, 201]
    counter.give("1")
    assert counter.take("4", "ann") == 201


def test_the_lists_are_checked_before_the_pool_and_existing_leases_stay() -> None:
    """G7: -38 and -39 for new checkouts. An existing lease continues after a reread."""
    counter = Counter(seats=1)
    assert counter.take("1", "ann") == 201
    counter.reread("EXCLUDE RISK USER ann", "INCLUDE RISK USER carl")
    assert [counter.take("2", "ann"), counter.take("3", "bob"), counter.take("4", "carl")] == [
        -38,
        -39,
        -4,
    ]
    assert counter.take("1", "ann") == 200
    assert counter.do(Renew(ids=("1",))).body["results"] == {"1": {"ttl_s": TTL_S}}
    counter.reread()
    counter.give("1")
    assert counter.take("5", "ann") == 201


def test_a_client_blocked_by_a_rule_does_not_block_the_queue() -> None:
    """G7 and the queue: if MAX or RESERVE blocks the first client, the next ones are served."""
    counter = Counter("RESERVE 1 RISK USER ann", "MAX 1 RISK USER bob", seats=3)
    assert counter.take("1", "bob", queue=True) == 201
    assert counter.take("2", "bob", queue=True) == 202
    assert counter.take("3", "carl", queue=True) == 201
    assert counter.take("4", "dora", queue=True) == 202
    assert counter.take("5", "ann", queue=True) == 201
    counter.give("3")
    assert counter.take("2", "bob", queue=True) == 202
    assert counter.take("4", "dora", queue=True) == 201


def test_a_poll_at_a_full_pool_is_judged_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    """Judging the whole queue for each poll, a master had no time for heartbeats (MAX, RESERVE)."""
    counter = Counter("MAX 9 RISK USER ann", seats=1)
    clients = [str(number) for number in range(9)]
    assert {counter.take(each, f"u{each}", queue=True) for each in clients} == {201, 202}
    judged: set[str] = set()
    kind = OptionsFileRuleIndex.get_quotas

    def note(rules: OptionsFileRuleIndex, feature: str, holder: Any) -> HolderQuotas:
        judged.add(holder["user"])
        return kind(rules, feature, holder)

    monkeypatch.setattr(OptionsFileRuleIndex, "get_quotas", note)
    assert counter.take("8", "u8", queue=True) == 202
    assert judged == {"u8"}


def test_a_returned_seat_lingers() -> None:
    """G7: LINGER. The same user gets it back at once, others later. It cannot be renewed."""
    counter = Counter("LINGER RISK 2", seats=1)
    assert counter.take("1", "ann@pc1") == 201
    assert counter.give("1").body["results"] == {"1": True}
    assert counter.pool["in_use"] == 1
    assert counter.pool["holders"] == []
    counter.triad.advance(0.5)
    (seat,) = counter.pool["lingering"]
    assert seat["linger_s"] == pytest.approx(1.5, abs=0.1)
    assert seat["linger_total_s"] == 2
    renewed: Any = counter.do(Renew(ids=("1",))).body["results"]
    assert renewed["1"]["code"] == -41
    assert counter.take("2", "ann@pc2") == -4
    assert counter.take("3", "ann@pc1") == 201
    counter.give("3")
    counter.triad.advance(1.9)
    assert counter.take("4", "bob") == -4
    counter.triad.advance(0.2)
    assert counter.take("5", "bob") == 201
    assert not [line for _, _, line in counter.triad.debug_lines if "EXPIRED" in line]


def test_the_next_master_applies_the_same_options() -> None:
    """G7 with G2: rules and lingering seats survive a failover."""
    counter = Counter("MAX 1 RISK USER ann", "LINGER RISK 60", seats=2)
    assert counter.take("1", "ann") == 201
    assert counter.take("2", "bob") == 201
    counter.give("2")
    counter.triad.crash(PRIMARY)
    counter.triad.advance_until_serving(10 * with_drift_margin_s(TTL_S))
    assert counter.triad.master() is SECONDARY
    assert counter.take("3", "ann") == -87
    assert counter.take("4", "carl") == -4
    assert counter.take("5", "bob") == 201

"""Crowded histories of one pool, against a search for any way to seat the holders.

``python -m tests.simulation.server.test_shared_seats FIRST_SEED HISTORIES`` prints statistics.
"""

import sys
from functools import cache
from random import Random
from typing import NamedTuple

import pytest

from tests.support.simulated.dispatcher import DAY_S
from tests.support.simulated.orders import MultiOrderHarness

STEPS = 40
KINDS = {
    "without DUP_GROUP": [""],
    "with one DUP_GROUP": ["UH"],
    "with several": ["UH", "UH", "U", ""],
}


class Line(NamedTuple):
    """A license line, in a file of its own."""

    version: int
    seats: int
    lends: bool
    is_order: bool
    letters: str
    serial: int
    end: str

    def __str__(self):
        kind = "FEATURE" if self.is_order else "INCREMENT"
        terms = " BORROW" * self.lends + f" DUP_GROUP={self.letters}" * bool(self.letters)
        return f"{kind} A acme {self.version}.0 {self.end} {self.seats} SN={self.serial}{terms}"


class Window(NamedTuple):
    """A checkout. ``loan`` names the loan that it is, or on whose seats it has stayed."""

    user: str
    version: int
    count: int
    loan: str = ""


def list_needs(windows, loans, is_shared):
    """Return the version of each seat that is needed, and whether it is borrowed."""
    groups = {}
    for name, each in windows.items():
        lent = each.loan if each.loan in loans else ""
        group = (each.user, lent) if is_shared else name
        groups.setdefault((group, bool(lent)), []).append(each)
    return tuple(
        sorted(
            (max(each.version for each in members if each.count > seat), is_lent)
            for (_, is_lent), members in groups.items()
            for seat in range(max(each.count for each in members))
        )
    )


def count_unseated(lines, needs):
    """Try every way to give each need a line, and return how few can be left without one."""

    @cache
    def search(at, free, of_orders):
        if at == len(needs):
            return 0
        version, is_lent = needs[at]
        ways = [1 + search(at + 1, free, of_orders)]
        for number, line in enumerate(lines):
            fits = line.version >= version and line.lends >= is_lent
            if fits and free[number] and of_orders >= line.is_order:
                left = (*free[:number], free[number] - 1, *free[number + 1 :])
                ways.append(search(at + 1, left, of_orders - line.is_order))
        return min(ways)

    largest = max((line.seats for line in lines if line.is_order), default=0)
    return search(0, tuple(line.seats for line in lines), largest)


class History:
    """Checkouts, loans, returns, rereads and restarts. ``faults`` has what the server got wrong.

    If the lines differ in DUP_GROUP, the search lets each user share on any line. That still finds
    grants beyond the lines, but it cannot tell whether a denial was needless.
    """

    def __init__(self, seed, letters):
        self.rng, self.letters, self.serial = Random(seed), letters, 0
        self.has_ends = seed % 3 == 0
        self.lines = [self._make_line() for _ in range(self.rng.randint(2, 3))]
        self.master = MultiOrderHarness([*map(str, self.lines)], ttl_s=DAY_S)
        self.windows, self.loans, self.faults, self.log = {}, set(), {}, [[*map(str, self.lines)]]
        steps = [self._check_out, self._convert, self._give, self._reread, self._restart]
        for number in range(STEPS):
            (step,) = self.rng.choices(steps, [12, 2, 5, 1, 1])
            step(f"id{number}")
            self._check_records()

    def _make_line(self):
        rng = self.rng
        self.serial += 1
        version, seats, lends = rng.randint(1, 3), rng.randint(1, 3), rng.random() < 0.5
        is_order = rng.random() < 0.5
        end = f"1-jun-{rng.randint(2031, 2034)}" if is_order and self.has_ends else "permanent"
        return Line(version, seats, lends, is_order, rng.choice(self.letters), self.serial, end)

    def _unseated(self, windows, loans):
        return count_unseated(self.lines, list_needs(windows, loans, any(self.letters)))

    def _ask(self, name, window, replaces=""):
        answer = self.master.checkout(
            name,
            window.user,
            version=f"{window.version}.0",
            count=window.count,
            for_s=DAY_S * bool(window.loan),
            replaces=replaces,
        )
        self.log.append((name, *window, replaces, answer))
        return answer == 201

    def _judge(self, is_granted, windows, loans):
        """After a reread the holders may exceed the lines. No grant must add to that."""
        unseated = self._unseated(windows, loans)
        if is_granted:
            if unseated and unseated > self._unseated(self.windows, self.loans):
                self.faults.setdefault("beyond the lines", self.log.copy())
            self.windows, self.loans = windows, loans
        elif not unseated:
            self.faults.setdefault("needless denial", self.log.copy())

    def _check_out(self, name):
        rng = self.rng
        count, loan = 1 + (rng.random() < 0.15), name * (rng.random() < 0.15)
        window = Window(rng.choice("abcd"), rng.randint(1, 3), count, loan)
        loans = self.loans | {loan} - {""}
        self._judge(self._ask(name, window), self.windows | {name: window}, loans)

    def _convert(self, name):
        """Make a lease a loan, or a loan a lease."""
        if not self.windows:
            return
        former = self.rng.choice(sorted(self.windows))
        window = self.windows[former]._replace(loan="" if former in self.loans else name)
        is_granted = self._ask(name, window, former)
        windows, loans = self.windows | {name: window}, self.loans | {window.loan} - {""}
        if self.master.last_response.get("replaced") or not is_granted:
            del windows[former]
            loans -= {former}
        if is_granted and window.loan:
            group = self.master.table.first_seat(name).grant.group
            for sharer in self.master.service.state.groups.members(group):
                windows[sharer.grant.id] = windows[sharer.grant.id]._replace(loan=name)
        self._judge(is_granted, windows, loans)

    def _give(self, _):
        if self.windows:
            name = self.rng.choice(sorted(self.windows))
            self.master.checkin(name)
            del self.windows[name]
            self.loans -= {name}
            self.log.append(("return", name))

    def _reread(self, _):
        """Add a line anywhere, or put one in the place of another."""
        at = self.rng.randrange(len(self.lines))
        replaces = len(self.lines) > 3 or self.rng.random() < 0.5
        self.lines[at : at + replaces] = [self._make_line()]
        self.master.reread([*map(str, self.lines)])
        self.log.append([*map(str, self.lines)])

    def _restart(self, _):
        self.master.restart()
        self.log.append("restart")

    def _check_records(self):
        """Each checkout has its seats, or is the sharer of a group that has at least as many."""
        table, groups = self.master.table, self.master.service.state.groups
        assert {seat.grant.id for seat in table.held_checkouts()} == set(self.windows), self.log
        for name, window in self.windows.items():
            seat = table.first_seat(name)
            if seat.feature == "A":
                assert len(table.seats_held_by(name)) == window.count, self.log
            else:
                owner = groups.owner(seat.grant.group).grant
                assert owner.holder == seat.grant.holder
                assert owner.count >= window.count


def find_faults(kind, seeds):
    """Return the histories with a fault, by the fault and their seed."""
    found = {"beyond the lines": {}, "needless denial": {}}
    for seed in seeds:
        for fault, log in History(seed, KINDS[kind]).faults.items():
            found[fault][seed] = log
    return found


@pytest.mark.long
@pytest.mark.parametrize("kind, histories", [*zip(KINDS, (20, 80, 20), strict=True)])
def test_no_grant_exceeds_the_lines_and_few_denials_are_needless(kind, histories):
    found = find_faults(kind, range(histories))
    assert found["beyond the lines"] == {}
    if len(KINDS[kind]) == 1:
        assert len(found["needless denial"]) <= 0.05 * histories, found["needless denial"]


if __name__ == "__main__":
    first, histories = map(int, sys.argv[1:])
    for kind in KINDS:
        found = find_faults(kind, range(first, first + histories))
        counts = {fault: len(seeds) for fault, seeds in found.items()}
        sys.stdout.write(f"{kind}: {counts}\n")

"""Random operations on a crowded pool, compared with a brute-force assignment of seats.

``python -m tests.simulation.server.test_shared_seats FIRST_SEED HISTORIES`` prints statistics.
"""

import sys
from functools import cache
from random import Random
from typing import NamedTuple

import pytest

from tests.support.simulated.dispatcher import DAY_S
from tests.support.simulated.orders import MultiLicenseDispatcherHarness

STEPS = 40
DUP_GROUPS_BY_SCENARIO = {
    "without DUP_GROUP": [""],
    "with one DUP_GROUP": ["UH"],
    "with several": ["UH", "UH", "U", ""],
}


class LicenseLine(NamedTuple):
    """A license line in its own file: an overlapping order (FEATURE) or an add-on (INCREMENT)."""

    version: int
    seats: int
    is_borrowable: bool
    is_order: bool
    dup_group: str
    serial: int
    expiry: str

    def __str__(self):
        keyword = "FEATURE" if self.is_order else "INCREMENT"
        terms = " BORROW" if self.is_borrowable else ""
        if self.dup_group:
            terms += f" DUP_GROUP={self.dup_group}"
        return (
            f"{keyword} A acme {self.version}.0 {self.expiry} {self.seats} SN={self.serial}{terms}"
        )


class ExpectedCheckout(NamedTuple):
    """A checkout in the model. ``borrow_id`` is set if it borrows seats or shares borrowed ones."""

    user: str
    version: int
    count: int
    borrow_id: str = ""


def list_required_seats(checkouts, borrow_ids, is_shared):
    """Return ``(version, is_borrowed)`` for each seat that these checkouts need.

    With sharing, a user needs as many seats as their largest checkout, each for the highest version
    that runs on it. Borrowed seats form separate groups.
    """
    groups = {}
    for checkout_id, checkout in checkouts.items():
        borrow_id = checkout.borrow_id if checkout.borrow_id in borrow_ids else ""
        group = (checkout.user, borrow_id) if is_shared else checkout_id
        groups.setdefault((group, bool(borrow_id)), []).append(checkout)
    return tuple(
        sorted(
            (max(checkout.version for checkout in members if checkout.count > seat), is_borrowed)
            for (_, is_borrowed), members in groups.items()
            for seat in range(max(checkout.count for checkout in members))
        )
    )


def count_unseated(lines, required_seats):
    """Assign the required seats to license lines in every way, and return the fewest left over.

    INCREMENT lines add up. FEATURE lines (``is_order``) overlap, so together they provide only as
    many seats as the largest of them.
    """

    @cache
    def min_unseated(index, free_by_line, order_capacity):
        """Return the fewest required seats, from ``index`` on, that fit on no license line.

        FEATURE lines (``is_order``) also share one limit, of which ``order_capacity`` seats remain.
        """
        if index == len(required_seats):
            return 0
        version, is_borrowed = required_seats[index]

        # Either leave this seat unassigned, or put it on any suitable line that has room.
        outcomes = [1 + min_unseated(index + 1, free_by_line, order_capacity)]
        for number, line in enumerate(lines):
            fits = line.version >= version and (line.is_borrowable or not is_borrowed)
            # As a number, `is_order` is what a seat takes from the shared limit: 1 or 0.
            if fits and free_by_line[number] and order_capacity >= line.is_order:
                remaining = (
                    *free_by_line[:number],
                    free_by_line[number] - 1,
                    *free_by_line[number + 1 :],
                )
                outcomes.append(min_unseated(index + 1, remaining, order_capacity - line.is_order))
        return min(outcomes)

    largest_order = max((line.seats for line in lines if line.is_order), default=0)
    return min_unseated(0, tuple(line.seats for line in lines), largest_order)


class SharedSeatPoolSimulation:
    """Runs random operations on one pool, and collects wrong decisions in ``violations``.

    If the lines differ in DUP_GROUP, the search lets each user share on any line. That still finds
    grants beyond the license, but cannot tell whether a denial was needless.
    """

    def __init__(self, seed, dup_groups):
        """Create a random license, and run random operations on it, checking after each."""
        self.rng = Random(seed)
        self.dup_groups = dup_groups
        self.serial = 0
        # For one seed in three, FEATURE lines (orders) have expiry dates.
        self.orders_expire = seed % 3 == 0
        self.lines = [self._make_random_line() for _ in range(self.rng.randint(2, 3))]
        self.master = MultiLicenseDispatcherHarness([*map(str, self.lines)], ttl_s=DAY_S)
        self.checkouts = {}
        self.borrow_ids = set()
        self.violations = {}
        self.log = [[*map(str, self.lines)]]
        steps = [self._check_out, self._convert, self._check_in, self._reread, self._restart]
        for number in range(STEPS):
            (step,) = self.rng.choices(steps, weights=[12, 2, 5, 1, 1])
            step(f"id{number}")
            self._check_records()

    def _make_random_line(self):
        """Return a random FEATURE or INCREMENT line with a new serial number."""
        rng = self.rng
        self.serial += 1
        version = rng.randint(1, 3)
        seats = rng.randint(1, 3)
        is_borrowable = rng.random() < 0.5
        # FEATURE lines are orders that overlap, whereas the seats of INCREMENT lines add up.
        is_order = rng.random() < 0.5
        expiry = (
            f"1-jun-{rng.randint(2031, 2034)}" if is_order and self.orders_expire else "permanent"
        )
        return LicenseLine(
            version,
            seats,
            is_borrowable,
            is_order,
            rng.choice(self.dup_groups),
            self.serial,
            expiry,
        )

    def _count_unseated(self, checkouts, borrow_ids):
        """Count the seats that these checkouts need beyond what the license can provide."""
        return count_unseated(
            self.lines, list_required_seats(checkouts, borrow_ids, any(self.dup_groups))
        )

    def _send_checkout(self, checkout_id, checkout, replaces=""):
        """Send a checkout to the master, log it, and return whether it was granted."""
        result = self.master.checkout(
            checkout_id,
            checkout.user,
            version=f"{checkout.version}.0",
            count=checkout.count,
            for_s=DAY_S if checkout.borrow_id else 0.0,
            replaces=replaces,
        )
        self.log.append((checkout_id, *checkout, replaces, result))
        return result == 201

    def _verify_decision(self, is_granted, checkouts, borrow_ids):
        """Record a violation if a grant exceeds the license, or a denied checkout would have fit.

        ``checkouts`` and ``borrow_ids`` are the state if granted. Usage may already exceed the
        license after a reread, so a grant is only wrong if it adds to the excess.
        """
        unseated = self._count_unseated(checkouts, borrow_ids)
        if is_granted:
            if unseated and unseated > self._count_unseated(self.checkouts, self.borrow_ids):
                self.violations.setdefault("beyond the lines", self.log.copy())
            self.checkouts = checkouts
            self.borrow_ids = borrow_ids
        elif not unseated:
            self.violations.setdefault("needless denial", self.log.copy())

    def _check_out(self, checkout_id):
        """Request a random lease or borrow, and verify the master's decision."""
        rng = self.rng
        count = 2 if rng.random() < 0.15 else 1
        borrow_id = checkout_id if rng.random() < 0.15 else ""
        checkout = ExpectedCheckout(rng.choice("abcd"), rng.randint(1, 3), count, borrow_id)
        borrow_ids = self.borrow_ids | {borrow_id} - {""}
        self._verify_decision(
            self._send_checkout(checkout_id, checkout),
            self.checkouts | {checkout_id: checkout},
            borrow_ids,
        )

    def _convert(self, checkout_id):
        """Convert a random lease to a borrow or the reverse, and verify the master's decision."""
        if not self.checkouts:
            return

        # Request a checkout of the opposite kind, as a replacement for the old one.
        old_id = self.rng.choice(sorted(self.checkouts))
        checkout = self.checkouts[old_id]._replace(
            borrow_id="" if old_id in self.borrow_ids else checkout_id
        )
        is_granted = self._send_checkout(checkout_id, checkout, old_id)

        # Build the state after the conversion. For a denial, this is the state that was refused.
        checkouts = self.checkouts | {checkout_id: checkout}
        borrow_ids = self.borrow_ids | {checkout.borrow_id} - {""}
        if self.master.last_response.get("replaced") or not is_granted:
            del checkouts[old_id]
            borrow_ids -= {old_id}
        if is_granted and checkout.borrow_id:
            # The leases that shared the seat now share the borrowed seat.
            group = self.master.table.first_seat(checkout_id).grant.group
            for member in self.master.service.state.groups.members(group):
                checkouts[member.grant.id] = checkouts[member.grant.id]._replace(
                    borrow_id=checkout_id
                )
        self._verify_decision(is_granted, checkouts, borrow_ids)

    def _check_in(self, _):
        """Check in a random checkout, on the master and in the model."""
        if self.checkouts:
            checkout_id = self.rng.choice(sorted(self.checkouts))
            self.master.checkin(checkout_id)
            del self.checkouts[checkout_id]
            self.borrow_ids -= {checkout_id}
            self.log.append(("return", checkout_id))

    def _reread(self, _):
        """Insert or replace a random license line, and make the master reload the license."""
        index = self.rng.randrange(len(self.lines))
        if len(self.lines) > 3 or self.rng.random() < 0.5:
            self.lines[index] = self._make_random_line()
        else:
            self.lines.insert(index, self._make_random_line())
        self.master.reread([*map(str, self.lines)])
        self.log.append([*map(str, self.lines)])

    def _restart(self, _):
        self.master.restart()
        self.log.append("restart")

    def _check_records(self):
        """Assert that each checkout holds its seats, or shares those of a large enough checkout."""
        table = self.master.table
        groups = self.master.service.state.groups
        assert {seat.grant.id for seat in table.held_checkouts()} == set(self.checkouts), self.log
        for checkout_id, checkout in self.checkouts.items():
            seat = table.first_seat(checkout_id)
            # A checkout that owns seats is recorded under the licensed feature, A. Others share
            # seats.
            if seat.feature == "A":
                assert len(table.seats_held_by(checkout_id)) == checkout.count, self.log
            else:
                owner = groups.owner(seat.grant.group).grant
                assert owner.holder == seat.grant.holder
                assert owner.count >= checkout.count


def find_violations(scenario, seeds):
    """Run one simulation per seed, and return the logs of wrong decisions by kind and seed."""
    violations = {"beyond the lines": {}, "needless denial": {}}
    for seed in seeds:
        for violation, log in SharedSeatPoolSimulation(
            seed, DUP_GROUPS_BY_SCENARIO[scenario]
        ).violations.items():
            violations[violation][seed] = log
    return violations


@pytest.mark.long
@pytest.mark.parametrize(
    "scenario, runs", [*zip(DUP_GROUPS_BY_SCENARIO, (20, 80, 20), strict=True)]
)
def test_grants_never_exceed_license_and_needless_denials_are_rare(scenario, runs):
    violations = find_violations(scenario, range(runs))
    assert violations["beyond the lines"] == {}
    # The model can only identify needless denials if all lines have the same sharing rule.
    if len(DUP_GROUPS_BY_SCENARIO[scenario]) == 1:
        assert len(violations["needless denial"]) <= 0.05 * runs, violations["needless denial"]


if __name__ == "__main__":
    first, histories = map(int, sys.argv[1:])
    for scenario in DUP_GROUPS_BY_SCENARIO:
        violations = find_violations(scenario, range(first, first + histories))
        counts = {violation: len(seeds) for violation, seeds in violations.items()}
        sys.stdout.write(f"{scenario}: {counts}\n")

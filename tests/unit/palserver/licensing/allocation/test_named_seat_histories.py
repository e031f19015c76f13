"""Who runs on named seats in random histories, compared with an independent model.

The histories have several orders and versions, borrowed seats, second applications, edited lists,
expiries, restarts, and failovers to a master that still has the previous files.
"""

import random
from collections import Counter
from dataclasses import replace
from datetime import date, datetime, timedelta
from functools import lru_cache
from itertools import count
from typing import NamedTuple

import pytest

from palclient import read_license_file, read_options_file
from palclient.licenses.active_lines import select_active_lines
from palclient.licenses.file.joining import join_licenses
from palserver.licensing.rules.option_rules import build_option_rules
from palserver.licensing.rules.pool_lines import build_pool_lines
from tests.support.simulated.dispatcher import DAY_S, LICENSE_HEADER, START_S, DispatcherHarness

PEOPLE = "ann", "bob", "cy", "dee", "eli", "fay", "gus", "hal", "ida"
VERSIONS = 1, 2
FIRST_DAY = date(2030, 1, 1)
LAST_DAY = 7  # Within a week, so that no removal is forgotten.
DISTANT_DAY = 99
BORROW_HOURS = 96


class Order(NamedTuple):
    """A license file with one line. Its days count from `FIRST_DAY`."""

    serial: int
    kind: str
    version: int
    seats: int
    first: int
    last: int
    borrow_hours: int
    other_terms: str

    def format(self):
        """Return the license line."""
        days = self.first, self.last
        start, expiry = (f"{FIRST_DAY + timedelta(day):%d-%b-%Y}" for day in days)
        borrow = f"BORROW={self.borrow_hours}" if self.borrow_hours else ""
        return (
            f"{self.kind} A acme {self.version} {expiry} {self.seats} USER_BASED START={start}"
            f" SN={self.serial} {borrow} {self.other_terms}\n"
        )


class Files(NamedTuple):
    """A server's orders and list, and the model of whom they license."""

    orders: tuple[Order, ...]
    names: tuple[str, ...]

    def list_valid(self, day):
        """Return the orders that are valid on a day."""
        return [order for order in self.orders if order.first <= day <= order.last]

    def count_names(self, day, version):
        """Added seats add up, but overlapping orders give at most the largest of them."""
        valid = self.list_valid(day)
        largest = max((order.seats for order in valid if order.kind == "FEATURE"), default=0)
        seats = Counter()
        for order in valid:
            seats[order.kind] += order.seats if order.version >= version else 0
        return seats["INCREMENT"] + min(seats["FEATURE"], largest)

    def licenses(self, user, day, version):
        """Whether a user may run a version on a day."""
        return user in self.names[: self.count_names(day, version)]

    def find_next_cut(self, today):
        """Return the first day on which fewer names are licensed than on the day before."""
        for day in range(today + 1, LAST_DAY + 1):
            if any(self.count_names(day, v) < self.count_names(day - 1, v) for v in VERSIONS):
                return day
        return DISTANT_DAY


class Application(NamedTuple):
    """A checkout. ``next_cut`` is as of its start, and ``borrowed_until`` is 0 for a lease."""

    user: str
    host: str
    version: int
    next_cut: int
    borrowed_until: float


@lru_cache
def join_orders(orders):
    files = (read_license_file((LICENSE_HEADER + order.format()).encode()) for order in orders)
    return join_licenses([replace(file, path=f"{n}.lic") for n, file in enumerate(files)])


class Master(DispatcherHarness):
    """Serves the lines of some `Files` that a server would select today."""

    def __init__(self, files, triad):
        self._triad = triad
        super().__init__(files, ttl_s=DISTANT_DAY * DAY_S, grace_s=DAY_S)

    def _load_files(self, lines, options):
        super()._load_files("", options)
        today = FIRST_DAY + timedelta(self.now // DAY_S)
        pools = build_pool_lines(select_active_lines(join_orders(lines.orders), today))
        rules = f"GROUP team {' '.join(lines.names)}\nINCLUDE A:USER_BASED=ANY GROUP team"
        self.rules = build_option_rules(read_options_file(rules.encode()), pools)
        features = dict.fromkeys(pools, 0)
        self.config = replace(self.config, features=features, lines=pools, triad=self._triad)


class NamedSite:
    """Plays one history, and checks each of the master's decisions."""

    def __init__(self, seed, outcomes):
        self.rng = rng = random.Random(seed)
        self.outcomes = outcomes
        self.serials = count(1)
        self.day = 0
        self.running = {}
        self.displaced = {}
        self.borrow_choices = rng.choice([[0], [BORROW_HOURS], [0, 24, BORROW_HOURS]])
        orders = [self.make_order(first=0)._replace(last=DISTANT_DAY)]
        orders += [self.make_order(rng.choice([0, 0, 0, 3])) for _ in range(rng.randint(0, 3))]
        seats = Files(tuple(orders), ()).count_names(day=0, version=1)
        self.files = self.previous_files = Files(tuple(orders), PEOPLE[:seats])
        self.master = Master(self.files, rng.choice([("1@a",), ("1@a", "1@b", "1@c")]))
        self.master.advance(3600)

    def make_order(self, first):
        """Return a random order that starts on the day ``first``."""
        rng = self.rng
        return Order(
            serial=next(self.serials),
            kind=rng.choice(["FEATURE", "FEATURE", "INCREMENT"]),
            version=rng.choice([1, 1, 2]),
            seats=rng.randint(1, 3),
            first=first,
            last=rng.choice([first + rng.randint(0, 4), DISTANT_DAY]),
            borrow_hours=rng.choice(self.borrow_choices),
            other_terms=rng.choice(["", "", "", "", "OVERDRAFT=2", "DUP_GROUP=U"]),
        )

    def is_licensed(self, app):
        """Whether an application could be started today."""
        return self.files.licenses(app.user, self.day, app.version)

    def list_users(self, version, is_counted=lambda _: True):
        """Return the people who run at least this version."""
        return {x.user for x in self.running.values() if x.version >= version and is_counted(x)}

    def list_borrowers(self):
        """Return the people who have a borrowed seat."""
        return self.list_users(1, lambda app: app.borrowed_until)

    def list_full_versions(self, app):
        """Return the versions of which ``app`` needs another seat, although all are in use."""
        # Versions with the same number of seats have the same seats. The lowest stands for them.
        by_limit = {self.files.count_names(self.day, v): v for v in reversed(VERSIONS)}
        return [
            version
            for limit, version in by_limit.items()
            if version <= app.version
            and app.user not in self.list_users(version)
            and len(self.list_users(version)) >= limit
        ]

    def is_blocked(self, version):
        """Whether borrowers and licensed names have all seats of a version."""
        entitled = self.list_users(
            version, lambda x: x.borrowed_until or self.files.licenses(x.user, self.day, version)
        )
        return len(entitled) >= self.files.count_names(self.day, version)

    def check_out(self, user, host, version, **fields):
        """Request a seat, and check the response and its effect on the others."""
        app = Application(user, host, version, self.files.find_next_cut(self.day), 0.0)
        full = self.list_full_versions(app)
        is_blocked = any(map(self.is_blocked, full))
        is_due = self.is_licensed(app) and user not in self.list_borrowers() and not fields
        checkout_id = str(next(self.serials))
        result = self.master.checkout(checkout_id, f"{user}@{host}", version=str(version), **fields)
        response = self.master.last_response

        if is_due and is_blocked:
            assert "is borrowed until" in response["detail"]
            self.outcomes["blocked by a borrowed seat"] += 1
        elif is_due:
            assert result == 201, "A licensed name was denied."
        if response.get("replaced"):
            del self.running[response["replaced"]]
        self.check_displaced(full if result == 201 else [])
        if result != 201:
            return
        assert self.is_licensed(app)
        assert not is_blocked
        if fields:
            end = datetime.fromisoformat(response["borrowed_until"]).timestamp() - START_S
            app = app._replace(borrowed_until=end)
        self.running[checkout_id] = app

    def check_displaced(self, full_versions):
        """Check that just enough unlicensed leases gave way for a checkout."""
        ids = [key for key in self.running if not self.master.table.first_seat(key)]
        ended = {key: self.running.pop(key) for key in ids}
        assert bool(ended) == bool(full_versions)
        assert len({app.user for app in ended.values()}) <= len(full_versions)
        assert not any(app.borrowed_until for app in ended.values())
        assert not any(map(self.is_licensed, ended.values()))
        self.displaced |= ended
        self.outcomes["displaced"] += bool(ended)

    def choose_user(self):
        """Return a listed user, or occasionally anyone."""
        return self.rng.choice(self.files.names if self.rng.random() < 0.85 else PEOPLE)

    def start(self):
        """Start an application on the user's laptop, in any network."""
        user = self.choose_user()
        self.check_out(user, user + self.rng.choice(["", ".lan"]), self.rng.choice([1, 1, 2]))

    def borrow(self):
        """Borrow a running application's seat, or else a new one."""
        user = self.choose_user()
        if user in self.list_borrowers():
            return
        new = "", Application(user, user, self.rng.choice(VERSIONS), 0, 0.0)
        lease_id, app = next((x for x in self.running.items() if x[1].user == user), new)
        self.check_out(user, app.host, app.version, for_s=BORROW_HOURS * 3600, replaces=lease_id)
        for app in self.running.values():
            if app.user == user and app.borrowed_until:
                days = range(self.day, int((app.borrowed_until - 1) // DAY_S) + 1)
                assert all(self.files.licenses(user, day, app.version) for day in days)
                sold = sum(x.seats for x in self.files.list_valid(self.day) if x.borrow_hours)
                assert len(self.list_borrowers()) <= sold
                self.outcomes["borrowed"] += 1

    def list_leases(self):
        """Return the IDs of the checkouts that are not borrowed, in random order."""
        ids = [key for key, app in self.running.items() if not app.borrowed_until]
        return self.rng.sample(ids, len(ids))

    def close(self):
        """Close an application."""
        for lease_id in self.list_leases()[:1]:
            self.master.checkin(lease_id)
            del self.running[lease_id]

    def edit(self):
        """Replace a name, reorder the list, or change the size of an order."""
        rng = self.rng
        orders, names = map(list, self.files)
        unlisted = [user for user in PEOPLE if user not in names]
        change = rng.choice(["replace", "replace", "reorder", "reorder", "resize"])
        if change == "replace" and unlisted:
            names[rng.randrange(len(names))] = rng.choice(unlisted)
        elif change == "resize":
            index = rng.randrange(len(orders))
            orders[index] = orders[index]._replace(seats=rng.randint(1, 3))
        else:
            rng.shuffle(names)
        self.previous_files = self.files
        self.files = Files(tuple(orders), tuple(names))
        self.master.reread(self.files)

    def fail_over(self):
        """Switch to a master that has the files from before the last edit or failover."""
        self.files, self.previous_files = self.previous_files, self.files
        self.master.reread(self.files)
        self.master.restart()

    def pass_day(self):
        """Let a day pass, in which orders start and expire, and borrowed seats end."""
        if self.day == LAST_DAY - 1:
            return
        self.day += 1
        self.master.advance(DAY_S)
        self.master.reread(self.files)
        for key, app in list(self.running.items()):
            if 0 < app.borrowed_until <= self.master.now:
                self.master.checkin(key)
                del self.running[key]

    def renew(self):
        """Renew all leases. Only the end of an expiry's day of grace may revoke one."""
        for lease_id in self.list_leases():
            if not self.master.renew(lease_id):
                app = self.running.pop(lease_id)
                assert not self.is_licensed(app)
                assert any(order.last < self.day - 1 for order in self.files.orders)
                self.outcomes["revoked"] += 1
        if any(order.last == self.day - 1 for order in self.files.orders):
            return  # This is a day of grace.
        for version in VERSIONS:
            overdue = self.list_users(
                version, lambda x: x.next_cut < self.day and not x.borrowed_until
            )
            if len(self.list_users(version)) > self.files.count_names(self.day, version):
                assert all(self.files.licenses(user, self.day, version) for user in overdue)

    def reclaim(self):
        """Let the applications that gave way try to get their seats back."""
        for lease_id, app in self.displaced.items():
            holder = f"{app.user}@{app.host}"
            assert self.master.checkout(lease_id, holder, version=str(app.version)) != 201

    def play(self, steps):
        """Perform random actions."""
        weights = {
            self.start: 40,
            self.borrow: 7,
            self.close: 6,
            self.edit: 9,
            self.master.restart: 3,
            self.fail_over: 4,
            self.pass_day: 8,
            self.renew: 15,
            self.reclaim: 8,
        }
        for action in self.rng.choices(list(weights), list(weights.values()), k=steps):
            action()


@pytest.mark.long
@pytest.mark.parametrize("first_seed", [0, 40])
def test_list_decides_who_runs(first_seed):
    outcomes = Counter()
    for seed in range(first_seed, first_seed + 40):
        try:
            NamedSite(seed, outcomes).play(steps=100)
        except AssertionError as error:
            error.add_note(f"Seed: {seed}")
            raise
    assert set(+outcomes) == {"displaced", "borrowed", "blocked by a borrowed seat", "revoked"}

"""A year of a single server, with the slips of its administrator, against a model.

Use never grows above the license, nobody is refused a free seat that fits, nobody loses a seat
without cause, and a server that cannot grant says so.
"""

from collections import Counter
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import product
from math import inf
from random import Random

import pytest

from palclient.errors import ConfigError
from tests.support.simulated.server import DAY_S, HOUR_S, SimulatedServer

TTL_S = 10 * DAY_S
"""Programs renew at each step, and a step takes less than this."""

USERS, VERSIONS = ("ann", "bob", "cy"), (1, 2, 3)

STEPS = Counter(check_out=30, borrow=8, give_back=18, wait=20, renew_license=3, limit=2)
STEPS.update(slip=5, restart=4, jump=4)
"""How often each happens."""


@dataclass(frozen=True)
class Order:
    """The seats of each version, in the order of the file, and their end."""

    seats: tuple[tuple[int, int], ...]
    until_s: float

    def lines(self):
        """Return the ends of its license lines."""
        last = datetime.fromtimestamp(self.until_s - 1, UTC)
        return [f"{version}.0 {last:%d-%b-%Y} {n} BORROW=480" for version, n in self.seats]


@dataclass(frozen=True)
class Held:
    """A checkout; ``lent_until_s`` is 0 for a lease."""

    user: str
    version: int
    count: int
    lent_until_s: float
    licensed_until_s: float


class Year:
    """Each method whose name is in ``STEPS`` does one thing, and checks what the server says."""

    def __init__(self, site, rng):
        self.site, self.rng = site, rng
        self.held, self.seen, self.most = {}, Counter(), 99
        self.order = self.new_order(days=120)
        self.restore_files()
        site.start()

    def new_order(self, days):
        """Return three lines that last for these days."""
        seats = [(self.rng.choice(VERSIONS), self.rng.randint(1, 3)) for _ in range(3)]
        return Order(tuple(seats), (self.site.true_time_s // DAY_S + days) * DAY_S)

    def write_order(self, order):
        """Write its lines into one file."""
        self.site.write_license(*order.lines())

    def restore_files(self):
        """Write the files as they should be."""
        self.write_order(self.order)
        self.site.options.write_text(f"MAX {self.most} F USER ALL_USERS\n")

    def reread(self, **flags):
        """Return whether the server has taken the files."""
        try:
            self.site.run(self.site.admin.reread(**flags))
        except ConfigError:
            return False
        return True

    def seats_above(self, version):
        """Count the seats that can run a higher version at a time."""
        return sum(seats for own, seats in self.order.seats if own > version)

    def valid_lines(self):
        """Return version and seats of the lines that count, while the license lasts."""
        return self.order.seats

    def end_of_grant(self):
        """Return when the line of the last grant ends."""
        return self.order.until_s

    def is_licensed(self):
        """Whether the license lasts, by the server's clock."""
        return self.site.wall_s() < self.order.until_s

    def fits(self, asked):
        """Whether MAX allows it, and the lines have a seat for it and for all who could take it."""
        held = [*self.held.values(), asked]
        if sum(each.count for each in held if each.user == asked.user) > self.most:
            return False
        lower = [0, *(version for version, _ in self.valid_lines() if version < asked.version)]
        return self.is_licensed() and all(
            sum(each.count for each in held if each.version > above) <= self.seats_above(above)
            for above in lower
        )

    def check_out(self, for_s=0.0):
        """It is granted if and only if it fits."""
        site, rng, name = self.site, self.rng, f"id{self.rng.getrandbits(64)}"
        user, version, count = rng.choice(USERS), rng.choice(VERSIONS), rng.choice((1, 1, 1, 2))
        asked = Held(user, version, count, 0.0, 0.0)
        fits = self.fits(asked) and any(version <= each for each, _ in self.valid_lines())
        answer = site.checkout(name, user, f"{version}.0", count, for_s=for_s)
        assert (answer == 201) == fits, (asked, site.last_response, self.order, self.held)
        self.seen[answer] += 1
        if fits:
            until_s = self.end_of_grant()
            lent_until_s = for_s and site.true_time_s + min(for_s, until_s - site.wall_s())
            self.held[name] = Held(user, version, count, lent_until_s, until_s)
        else:
            assert repr(user) in site.last_response["detail"]

    def borrow(self):
        """For up to twenty days."""
        self.check_out(self.rng.randint(1, 20) * DAY_S)

    def give_back(self):
        """A lease or a loan."""
        if self.held:
            name = self.rng.choice(sorted(self.held))
            self.site.checkin(name)
            del self.held[name]

    def wait(self):
        """For up to nine days."""
        self.site.advance(self.rng.uniform(0, 9 * DAY_S))

    def renew_license(self):
        """It may have fewer seats, or other versions."""
        self.order = self.new_order(days=self.rng.randint(30, 200))
        self.restore_files()
        assert self.reread() or self.reread(force=True)

    def limit(self):
        """Change MAX."""
        self.most = self.rng.randint(2, 6)
        self.restore_files()
        assert self.reread() or self.reread(force=True)

    def slip(self):
        """The files in force stay, and a warning lasts until those on disk are right again."""
        site, kind = self.site, self.rng.choice(("empty", "cut", "typo", "old"))
        if kind == "typo":
            site.options.write_text("MAX two F USER ann\n")
        elif kind == "old" and self.held and self.is_licensed():
            self.write_order(Order(self.order.seats, site.true_time_s - 300 * DAY_S))
        else:
            site.license.write_text(site.license.read_text()[: 0 if kind == "empty" else 30])
        assert not self.reread()
        assert site.warnings("files")
        self.check_out()
        self.restore_files()
        site.run(site.admin.file_monitor.poll())
        assert not site.warnings("files")

    def restart(self):
        """The machine is down for up to an hour."""
        self.site.stop()
        self.site.true_time_s += self.rng.uniform(0, HOUR_S)
        self.site.start()

    def jump(self):
        """The clock is wrong for a while, in which the server may be restarted."""
        site = self.site
        site.set_clock_offset(self.rng.choice((-1, 1)) * self.rng.choice((3, 40, 500)) * DAY_S)
        for step in self.rng.sample((self.restart, self.give_back, self.check_out), 2):
            step()
            site.advance(self.rng.uniform(0, 5 * HOUR_S))
            assert site.warnings("clock")
            self.check()
        site.set_clock_offset(0)
        assert not site.warnings("clock")

    def check(self):
        """Renew the leases, and compare the seats with those of the model."""
        site = self.site
        leases = [name for name, each in self.held.items() if not each.lent_until_s]
        lost = set(leases) - set(site.renew(*leases))
        for name in lost:
            assert (
                min(self.held[name].licensed_until_s, self.order.until_s) + DAY_S
                <= site.true_time_s
            )
        for name, each in list(self.held.items()):
            # The program lets a loan go at its end; the server keeps it for a ttl more.
            if name in lost or 0 < each.lent_until_s < site.true_time_s:
                site.checkin(name)
                del self.held[name]
        assert site.seats_in_use() == sum(each.count for each in self.held.values())
        assert (site.health() == "master") == self.is_licensed()
        assert self.is_licensed() or site.warnings("license")

    def step(self):
        """Do one thing."""
        (name,) = self.rng.choices(list(STEPS), list(STEPS.values()))
        getattr(self, name)()
        self.check()


class YearOfRivals(Year):
    """The license is a folder. Beside the add-on, two FEATURE lines are rival orders.

    The files of earlier orders stay in the folder once they have ended.
    """

    def __init__(self, site, rng):
        site.settings = replace(site.settings, license=site.license.parent)
        super().__init__(site, rng)

    def write_order(self, order):
        """The first line is an INCREMENT, and each other one a FEATURE in a file of its own."""
        add_on, *rivals = order.lines()
        self.site.write_license(add_on)
        for number, line in enumerate(rivals):
            text = f"FEATURE F {self.site.vendor} {line} SIGN=FEA7{number:08X}\n"
            self.site.license.with_name(f"order-{number}.lic").write_text(text)

    def renew_license(self):
        """An order that has ended long ago is kept under another name."""
        if self.order.until_s < self.site.true_time_s:
            ended = replace(self.order, until_s=self.order.until_s - 600 * DAY_S).lines()[1]
            text = f"FEATURE F {self.site.vendor} {ended} SIGN=0123ABCD\n"
            self.site.license.with_name("ended.lic").write_text(text)
        super().renew_license()

    def seats_above(self, version):
        """The rivals together carry no more than the larger one."""
        add_on, *rivals = [seats * (own > version) for own, seats in self.order.seats]
        return add_on + min(sum(rivals), max(seats for _, seats in self.order.seats[1:]))


class YearOfUpgrades(YearOfRivals):
    """Permanent seats of version 1, and an upgrade for some months in a second file."""

    def write_order(self, order):
        """An order that is not the present one is a slip: then both lines have ended."""
        ended, upgrade = order.lines()
        base = f"1.0 permanent {order.seats[0][1]} BORROW=480" if order is self.order else ended
        head = f"SERVER 127.0.0.1 ANY 27000\nVENDOR {self.site.vendor}\n"
        for name, line in (("license.dat", base), ("upgrade.lic", upgrade)):
            text = f"{head}FEATURE F {self.site.vendor} {line} SIGN=0123ABCD\n"
            self.site.license.with_name(name).write_text(text)

    def new_order(self, days):
        """The upgrade may be for more or fewer seats than the permanent order."""
        seats = (1, self.rng.randint(2, 5)), (self.rng.choice((2, 3)), self.rng.randint(1, 6))
        return Order(seats, (self.site.true_time_s // DAY_S + days // 3) * DAY_S)

    def valid_lines(self):
        """After the end of the upgrade, the permanent order is left."""
        return self.order.seats if super().is_licensed() else self.order.seats[:1]

    def seats_above(self, version):
        """The orders together carry no more than the larger one."""
        total = sum(seats for own, seats in self.valid_lines() if own > version)
        return min(total, max(seats for _, seats in self.valid_lines()))

    def end_of_grant(self):
        """The answer says which line it is of."""
        return (
            inf if self.site.last_response["license_expires"] == "permanent" else self.order.until_s
        )

    def is_licensed(self):
        """The permanent order never ends."""
        return True


@pytest.mark.long
@pytest.mark.parametrize(
    "kind, seed", [*product([Year], range(4)), *product([YearOfRivals, YearOfUpgrades], range(2))]
)
def test_an_ordinary_year(tmp_path, kind, seed):
    with SimulatedServer(tmp_path, ttl_s=TTL_S) as site:
        year, began_s = kind(site, Random(seed)), site.true_time_s
        for _ in range(350):
            year.step()
        assert year.seen[201] > 20
        assert year.seen["seats-taken"] > 5
        days = (site.true_time_s - began_s) / DAY_S
        assert len(site.seat_hours_by_day()) <= days + 2
        assert max(site.seat_hours_by_day().values()) <= 9 * 25

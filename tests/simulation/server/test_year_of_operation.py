"""Simulate a year of a single server, with administrator mistakes, and compare it with a model.

Usage never grows beyond the license, no suitable free seat is denied, no seat is lost without
cause, and a server that cannot grant seats reports that.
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
"""Longer than any step, since leases are renewed only between steps."""

USERS = ("ann", "bob", "cy")
VERSIONS = (1, 2, 3)

STEP_WEIGHTS = Counter(check_out=30, borrow=8, check_in=18, wait=20, renew_license=3, change_max=2)
STEP_WEIGHTS.update(reread_bad_file=5, restart=4, jump_clock=4)
"""The relative frequency of each method of `ServerSimulation`."""


@dataclass(frozen=True)
class LicenseOrder:
    """The ``(version, seat count)`` of each license line, and the Unix time when all expire."""

    seats: tuple[tuple[int, int], ...]
    until_s: float

    def lines(self):
        """Return the version, expiry date, seat count and keywords of each license line."""
        last_day = datetime.fromtimestamp(self.until_s - 1, UTC)
        return [
            f"{version}.0 {last_day:%d-%b-%Y} {count} BORROW=480" for version, count in self.seats
        ]


@dataclass(frozen=True)
class ExpectedCheckout:
    """A checkout that the server should hold. ``borrowed_until_s`` is 0 for a lease."""

    user: str
    version: int
    count: int
    borrowed_until_s: float
    licensed_until_s: float


class ServerSimulation:
    """Applies the random actions in `STEP_WEIGHTS` to a server, and checks it against a model."""

    def __init__(self, server, rng):
        self.server = server
        self.rng = rng
        self.held = {}
        self.result_counts = Counter()
        self.max_per_user = 99
        self.order = self.new_order(days=120)
        self.restore_files()
        server.start()

    def new_order(self, days):
        """Return an order of three random license lines that expire in ``days`` days."""
        seats = [(self.rng.choice(VERSIONS), self.rng.randint(1, 3)) for _ in range(3)]
        return LicenseOrder(tuple(seats), (self.server.true_time_s // DAY_S + days) * DAY_S)

    def write_order(self, order):
        """Write all of the order's lines to one license file."""
        self.server.write_license(*order.lines())

    def restore_files(self):
        """Write valid license and options files that match the model."""
        self.write_order(self.order)
        self.server.options.write_text(f"MAX {self.max_per_user} F USER ALL_USERS\n")

    def reread(self, **flags):
        """Make the server reload its files, and return whether it accepted them."""
        try:
            self.server.run(self.server.admin.reread(**flags))
        except ConfigError:
            return False
        return True

    def seats_above(self, version):
        """Count the licensed seats for versions newer than ``version``."""
        return sum(seats for line_version, seats in self.order.seats if line_version > version)

    def valid_lines(self):
        """Return the ``(version, seat count)`` of each license line in effect."""
        return self.order.seats

    def last_grant_expiry_s(self):
        """Return when the license line of the most recent grant expires."""
        return self.order.until_s

    def is_licensed(self):
        """Whether the license is still valid according to the server's clock."""
        return self.server.wall_s() < self.order.until_s

    def should_grant(self, requested):
        """Whether a checkout is within the user's MAX quota and the licensed seats.

        A seat also covers older versions. So for each version below the requested one, the
        checkouts above that version must fit on the seats above it.
        """
        held = [*self.held.values(), requested]
        if (
            sum(checkout.count for checkout in held if checkout.user == requested.user)
            > self.max_per_user
        ):
            return False
        older_versions = [
            0,
            *(version for version, _ in self.valid_lines() if version < requested.version),
        ]
        return self.is_licensed() and all(
            sum(checkout.count for checkout in held if checkout.version > older)
            <= self.seats_above(older)
            for older in older_versions
        )

    def check_out(self, for_s=0.0):
        """Send a random checkout, and assert that it is granted exactly if the model has room."""
        server = self.server
        rng = self.rng
        lease_id = f"id{self.rng.getrandbits(64)}"
        user = rng.choice(USERS)
        version = rng.choice(VERSIONS)
        count = rng.choice((1, 1, 1, 2))
        requested = ExpectedCheckout(
            user, version, count, borrowed_until_s=0.0, licensed_until_s=0.0
        )
        fits = self.should_grant(requested) and any(
            version <= licensed for licensed, _ in self.valid_lines()
        )
        result = server.checkout(lease_id, user, f"{version}.0", count, for_s=for_s)
        assert (result == 201) == fits, (requested, server.last_response, self.order, self.held)
        self.result_counts[result] += 1
        if fits:
            until_s = self.last_grant_expiry_s()
            borrowed_until_s = 0.0
            # The seat is borrowed for `for_s` seconds, but not beyond the license's expiry.
            if for_s:
                borrowed_until_s = server.true_time_s + min(for_s, until_s - server.wall_s())
            self.held[lease_id] = ExpectedCheckout(user, version, count, borrowed_until_s, until_s)
        else:
            assert repr(user) in server.last_response["detail"]

    def borrow(self):
        """Try to borrow seats for up to twenty days."""
        self.check_out(self.rng.randint(1, 20) * DAY_S)

    def check_in(self):
        """Check in a random lease or borrowed seat."""
        if self.held:
            lease_id = self.rng.choice(sorted(self.held))
            self.server.checkin(lease_id)
            del self.held[lease_id]

    def wait(self):
        """Advance the clock by up to nine days."""
        self.server.advance(self.rng.uniform(0, 9 * DAY_S))

    def renew_license(self):
        """Install a new random license, which may have fewer seats or other versions."""
        self.order = self.new_order(days=self.rng.randint(30, 200))
        self.restore_files()
        assert self.reread() or self.reread(force=True)

    def change_max(self):
        """Apply a new random limit on the seats per user."""
        self.max_per_user = self.rng.randint(2, 6)
        self.restore_files()
        assert self.reread() or self.reread(force=True)

    def reread_bad_file(self):
        """Break a file. The server must reject it, keep serving, and warn until it is fixed."""
        server = self.server
        mistake = self.rng.choice(("empty", "cut", "typo", "old"))
        if mistake == "typo":
            server.options.write_text("MAX two F USER ann\n")
        elif mistake == "old" and self.held and self.is_licensed():
            # Install an expired license, which would revoke seats that are in use.
            self.write_order(LicenseOrder(self.order.seats, server.true_time_s - 300 * DAY_S))
        else:
            # Empty or truncate the license file.
            server.license.write_text(server.license.read_text()[: 0 if mistake == "empty" else 30])

        assert not self.reread()
        assert server.warnings("files")
        self.check_out()

        self.restore_files()
        server.run(server.admin.file_monitor.poll())
        assert not server.warnings("files")

    def restart(self):
        """Restart the server after up to an hour of downtime."""
        self.server.stop()
        self.server.true_time_s += self.rng.uniform(0, HOUR_S)
        self.server.start()

    def jump_clock(self):
        """Run two actions under a wrong clock. The server must warn until it is fixed."""
        server = self.server
        server.set_clock_offset(self.rng.choice((-1, 1)) * self.rng.choice((3, 40, 500)) * DAY_S)
        for step in self.rng.sample((self.restart, self.check_in, self.check_out), 2):
            step()
            server.advance(self.rng.uniform(0, 5 * HOUR_S))
            assert server.warnings("clock")
            self.assert_matches_model()
        server.set_clock_offset(0)
        assert not server.warnings("clock")

    def assert_matches_model(self):
        """Renew all leases, and compare the server's usage and health with the model."""
        server = self.server
        leases = [
            lease_id for lease_id, checkout in self.held.items() if not checkout.borrowed_until_s
        ]
        lost = set(leases) - set(server.renew(*leases))
        # A lease may only be lost once its license has been expired for a day.
        for lease_id in lost:
            assert (
                min(self.held[lease_id].licensed_until_s, self.order.until_s) + DAY_S
                <= server.true_time_s
            )
        for lease_id, checkout in list(self.held.items()):
            # Check in expired borrows, which the server would keep for one more TTL.
            if lease_id in lost or 0 < checkout.borrowed_until_s < server.true_time_s:
                server.checkin(lease_id)
                del self.held[lease_id]
        assert server.seats_in_use() == sum(checkout.count for checkout in self.held.values())
        assert (server.health() == "master") == self.is_licensed()
        assert self.is_licensed() or server.warnings("license")

    def step(self):
        """Run one random action, and check the server against the model."""
        (action,) = self.rng.choices(list(STEP_WEIGHTS), list(STEP_WEIGHTS.values()))
        getattr(self, action)()
        self.assert_matches_model()


class MultiLicenseServerSimulation(ServerSimulation):
    """Uses a license directory with an add-on, two overlapping orders, and expired orders."""

    def __init__(self, server, rng):
        """Configure the server to read every license file in its directory."""
        server.settings = replace(server.settings, license=server.license.parent)
        super().__init__(server, rng)

    def write_order(self, order):
        """Write the first line as an add-on, and the others as overlapping orders in new files."""
        add_on, *overlapping = order.lines()
        self.server.write_license(add_on)
        for number, line in enumerate(overlapping):
            text = f"FEATURE F {self.server.vendor} {line} SIGN=FEA7{number:08X}\n"
            self.server.license.with_name(f"order-{number}.lic").write_text(text)

    def renew_license(self):
        """Renew the license. If it had expired, leave an old order's file in the directory."""
        if self.order.until_s < self.server.true_time_s:
            expired_line = replace(self.order, until_s=self.order.until_s - 600 * DAY_S).lines()[1]
            text = f"FEATURE F {self.server.vendor} {expired_line} SIGN=0123ABCD\n"
            self.server.license.with_name("ended.lic").write_text(text)
        super().renew_license()

    def seats_above(self, version):
        """Count the seats newer than ``version``. Overlapping orders are capped at the larger."""
        add_on, *overlapping = [
            seats if line_version > version else 0 for line_version, seats in self.order.seats
        ]
        return add_on + min(sum(overlapping), max(seats for _, seats in self.order.seats[1:]))


class VersionUpgradeSimulation(MultiLicenseServerSimulation):
    """Permanent seats of version 1, and an upgrade for some months in a second file."""

    def write_order(self, order):
        """Write a purchase as two license files: a permanent base license and an expiring upgrade.

        An ``order`` other than the current one stands for outdated files, so its base expires too.
        """
        expired_base, upgrade = order.lines()
        base = (
            f"1.0 permanent {order.seats[0][1]} BORROW=480" if order is self.order else expired_base
        )
        header = f"SERVER 127.0.0.1 ANY 27000\nVENDOR {self.server.vendor}\n"
        for name, line in (("license.dat", base), ("upgrade.lic", upgrade)):
            text = f"{header}FEATURE F {self.server.vendor} {line} SIGN=0123ABCD\n"
            self.server.license.with_name(name).write_text(text)

    def new_order(self, days):
        """Return an order for version 1 and an upgrade, which may have more or fewer seats."""
        seats = (1, self.rng.randint(2, 5)), (self.rng.choice((2, 3)), self.rng.randint(1, 6))
        return LicenseOrder(seats, (self.server.true_time_s // DAY_S + days // 3) * DAY_S)

    def valid_lines(self):
        """Return both license lines, or only the permanent one once the upgrade has expired."""
        return self.order.seats if super().is_licensed() else self.order.seats[:1]

    def seats_above(self, version):
        """Count the seats newer than ``version``, capped at the size of the larger order."""
        total = sum(seats for line_version, seats in self.valid_lines() if line_version > version)
        return min(total, max(seats for _, seats in self.valid_lines()))

    def last_grant_expiry_s(self):
        """Return when the license line of the most recent grant expires, going by its response."""
        return (
            inf
            if self.server.last_response["license_expires"] == "permanent"
            else self.order.until_s
        )

    def is_licensed(self):
        """Return True, because the base license is permanent."""
        return True


@pytest.mark.long
@pytest.mark.parametrize(
    "simulation_class, seed",
    [
        *product([ServerSimulation], range(4)),
        *product([MultiLicenseServerSimulation, VersionUpgradeSimulation], range(2)),
    ],
)
def test_server_matches_model_over_year_of_random_actions(tmp_path, simulation_class, seed):
    with SimulatedServer(tmp_path, ttl_s=TTL_S) as server:
        simulation = simulation_class(server, Random(seed))
        started_s = server.true_time_s
        for _ in range(350):
            simulation.step()
        # Each step checks itself. Make sure that the run had both grants and denials.
        assert simulation.result_counts[201] > 20
        assert simulation.result_counts["seats-taken"] > 5
        # Clock jumps must not add days or hours: at most 9 seats, for at most 25 hours a day.
        days = (server.true_time_s - started_s) / DAY_S
        assert len(server.seat_hours_by_day()) <= days + 2
        assert max(server.seat_hours_by_day().values()) <= 9 * 25

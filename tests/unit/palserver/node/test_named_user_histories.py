"""Random histories of a server with named users, compared with an independent model."""

import random
from dataclasses import replace
from typing import NamedTuple

import pytest

from palserver.model.requests import Checkout
from tests.support.simulated.server import DAY_S, SimulatedServer

PEOPLE = "ann", "bob", "cy", "dee", "eli", "fay"
SPELLINGS = "{}", "{}", "{}", "FIRM\\{}", "{}@firm.example"
NOISE = "INCLUDE F USER *", "INCLUDE F HOST a", "INCLUDEALL USER gus", "# Named users"


class Order(NamedTuple):
    """A license file with one line, whose first and last day are in March 2030."""

    kind: str
    version: str
    first: int
    last: int
    seats: int


class NamedSite:
    """A server, and a model of whom it must admit."""

    def __init__(self, server, rng):
        self.server = server
        self.rng = rng
        self.day = 1
        self.held = {}
        self.shares_by_user = rng.random() < 0.3
        self.orders = []
        server.license.unlink()
        server.settings = replace(server.settings, license=server.license.parent)
        self.add_order("FEATURE", first=1, last=31)
        for kind in rng.sample(["FEATURE", "INCREMENT", "INCREMENT"], rng.randint(1, 3)):
            self.add_order(kind, first=rng.choice([1, 1, 2]), last=rng.choice([2, 3, 30]))
        self.edit_list()
        server.start()

    def add_order(self, kind, *, first, last):
        """Save another license file."""
        order = Order(kind, self.rng.choice("12"), first, last, self.rng.randint(1, 2))
        self.orders.append(order)
        vendor = self.server.vendor
        self.server.license.with_name(f"{len(self.orders)}.lic").write_text(
            f"SERVER 127.0.0.1 ANY 27000\nVENDOR {vendor}\n"
            f"{kind} F {vendor} {order.version} {last}-mar-2030 {order.seats} USER_BASED"
            f" START={first}-mar-2030{' DUP_GROUP=U' * self.shares_by_user}"
            f" VENDOR_STRING={self.rng.choice('xy')} SIGN=0{len(self.orders)}\n"
        )

    def edit_list(self):
        """Save a new list, with a repeated name and rules that name nobody."""
        rng = self.rng
        self.names = rng.sample(PEOPLE, rng.randint(0, len(PEOPLE)))
        form = rng.choice(SPELLINGS)
        words = [self.vary_case(form.format(name)) for name in self.names + self.names[:1]]
        split = rng.randint(0, len(words))
        lines = [rng.choice(NOISE), *(f"INCLUDE F USER {word}" for word in words[:split])]
        lines += [f"GROUP team x* {' '.join(words[split:])}", "INCLUDE f GROUP team"]
        self.server.options.write_text("\n".join(lines))
        # A client whose domain differs from the listed one would be somebody else.
        self.client_forms = SPELLINGS if form == "{}" else ("{}", form)

    def vary_case(self, name):
        """Sometimes spell a name in uppercase."""
        return self.rng.choice([name, name, name.upper()])

    def is_licensed(self, person, version):
        """Whether today's orders cover a person's place on the list."""
        valid = [x for x in self.orders if x.first <= self.day <= x.last and x.version >= version]
        sold = max((x.seats for x in valid if x.kind == "FEATURE"), default=0)
        sold += sum(x.seats for x in valid if x.kind == "INCREMENT")
        return person in self.names[:sold]

    def check_out(self, lease_id):
        """Request a seat, and compare the result with the model."""
        rng = self.rng
        person, host, version = rng.choice([*PEOPLE, "gus"]), rng.choice("aaab"), rng.choice("112")
        holder = {
            "user": self.vary_case(rng.choice(self.client_forms).format(person)),
            "host": host,
        }
        request = Checkout(id=lease_id, feature="F", version=version, count=1, holder=holder)
        result = self.server.request(request)
        other_hosts = {h for p, h, *_ in self.held.values() if p == person} - {host}
        # Seats that were granted under another list may be a leaver's, or have another spelling.
        has_leaver = any(
            not self.is_licensed(p, v) or form not in self.client_forms
            for p, _, v, form in self.held.values()
        )
        if not self.is_licensed(person, version):
            assert result in {"not-included", "version-not-covered", "expired", "not-started"}
        elif not has_leaver:
            assert result == ("over-max" if other_hosts and not self.shares_by_user else 201)
        if result == 201:
            form = holder["user"].lower().replace(person, "{}").replace("firm\\", "FIRM\\")
            self.held[lease_id] = person, host, version, form

    def step(self, lease_id):
        """Check out or in, force a reread, restart, or let a day pass."""
        server = self.server
        choice = self.rng.random()
        if choice < 0.6:
            self.check_out(lease_id)
        elif choice < 0.88:
            for held_id in self.rng.sample(list(self.held), min(2, len(self.held))):
                server.checkin(held_id)
                del self.held[held_id]
        elif choice < 0.92:
            self.edit_list()
            server.run(server.admin.reread(force=True))
        elif choice < 0.96:
            server.stop()
            if self.rng.random() < 0.5:
                self.edit_list()
            server.start()
        else:
            self.day += 1
            server.advance(DAY_S)
            self.held = {key: self.held[key] for key in self.held if server.renew(key)}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_licensed_users_get_their_seat_and_nobody_else_does(tmp_path, seed):
    with SimulatedServer(tmp_path, ttl_s=100 * DAY_S) as server:
        site = NamedSite(server, random.Random(seed))
        for number in range(120):
            site.step(str(number))

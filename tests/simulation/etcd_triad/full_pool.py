"""A site whose pool is always full, with the default TTL and a seeded sequence of faults.

Desktops keep a seat and never ask to queue, while batch jobs queue for theirs. One seat is
reserved for an absent user, and one job waits for every seat, which it can never get.

Later arrivals must not keep passing a client that needs one seat, no seat may stay idle while it
waits, and a client that gave up must take none.
"""

from dataclasses import dataclass, replace
from functools import partial
from math import inf

from palclient.events import Lost, Reacquired
from palserver.config.settings import DEFAULT_TTL_S
from palserver.licensing.tracking.queue import QUEUED_PREFIX
from tests.simulation.engine.history import FEATURE
from tests.simulation.etcd_triad.history import create_history
from tests.simulation.etcd_triad.profiles import PROFILES

USABLE_SEATS = 5
DESKTOPS = 2
BATCH_WORKERS = 7
PROFILE = replace(
    PROFILES["one fault"],
    ttl_s=DEFAULT_TTL_S,
    seats=USABLE_SEATS + 1,
    clients=DESKTOPS + BATCH_WORKERS + 2,
    loss_rate=0.0,
    slow_rate=0.0,
    duplicate_rate=0.0,
)
TIMEOUT_S = 600.0
# Enough to find the master, be denied and join the queue.
JOIN_S = 15.0
# Seats that are freed together are taken in the order of the polls, not that of the queue.
MAX_PASSES = USABLE_SEATS - 1
# The queue entry of a client that has vanished keeps a seat idle for most of this time.
MAX_IDLE_S = 35.0
CANCEL_S = 3.0


@dataclass
class SeatDemand:
    """A client's need for one seat, and how many later arrivals were served before it."""

    since: float
    passes: int = 0


class FullPoolSite:
    """Runs the users and the faults, and collects violations of the queue's promises."""

    def __init__(self, history):
        self.history = history
        self.world = history.world
        self.rng = history.rng
        self.violations = set()
        self.reacquisitions = 0
        self._demands = {}
        self._disconnected = set()
        # When each client was last unable to reach a master.
        self._unreachable_at = dict.fromkeys(history.clients, 0.0)
        self._full_at = 0.0
        self._canceled_ids = set()

    def run(self, server_fault, server_count):
        """Take all seats, interrupt their holders and the servers, and let the site recover."""
        history = self.history
        history.checks.allow_lease_loss()
        servers = history.nodes[:server_count]
        for server in servers:
            server.install_license(history.build_license(servers=server_count))
            options = server.state_dir.with_name("site.opt")
            options.write_text(f"RESERVE 1 {FEATURE} USER absent\n")
            server.change_settings(options=options)
            server.start()
        self.world.advance(5)

        self._start_users()
        self._observe(self.rng.randint(135, 175))
        if server_fault == "failover":
            servers = [self._find_master()]
        for server in servers:
            server.crash()
        downtime_s = int(DEFAULT_TTL_S) + 10 if server_fault == "outage" else 10
        self._observe(downtime_s)
        for server in servers:
            server.start()
        # After a long outage, the seats of jobs that finished meanwhile must expire first.
        self._observe(downtime_s + 80)
        for violation in history.checks.violations:
            # Clients retry a check-in for only one TTL, and then leave the seat to expire.
            if not (violation.checker == "abandoned" and downtime_s > DEFAULT_TTL_S):
                self.violations.add(f"{violation.checker}: {violation.detail}")

    # --- users ---

    def _start_users(self):
        """Fill the pool, and schedule the holders' absences and the jobs that replace them."""
        world = self.world
        uniform = self.rng.uniform
        workstation, greedy, *others = self.history.clients
        desktops = others[:DESKTOPS]
        workstation.checkout(FEATURE, USABLE_SEATS - DESKTOPS, TIMEOUT_S, 0.0, lambda *_: None)
        for desktop in desktops:
            desktop.on_event = self._on_desktop_event
            desktop.checkout(FEATURE, 1, TIMEOUT_S, 0.0, lambda *_: None)
        world.advance(1)
        greedy.checkout(FEATURE, PROFILE.seats, TIMEOUT_S, inf, lambda *_: None)
        for client in (workstation, *desktops):
            world.after(uniform(0, 10), partial(self._interrupt, client, uniform(130, 150)))
        for worker in others[DESKTOPS:]:
            world.after(uniform(100, 120), partial(self._start_job, worker))
        if self.rng.random() < 0.5:
            world.after(uniform(161, 170), partial(self._quit, desktops[0]))

    def _interrupt(self, client, duration_s):
        """Suspend a client, or disconnect it from the network."""
        if self.rng.random() < 0.5:
            client.sleep()
            recover = client.wake_up
        else:
            links = {(client.name, server.name) for server in self.history.nodes}
            recover = self.history.cut_links(links)
        self._disconnected.add(client)
        self.world.after(duration_s, recover)
        self.world.after(duration_s, partial(self._disconnected.remove, client))

    def _on_desktop_event(self, client, event):
        if isinstance(event, Lost):
            self._demands[client] = SeatDemand(self.world.now)
        elif isinstance(event, Reacquired) and client in self._demands:
            self.reacquisitions += 1
            self._on_served(client)

    def _quit(self, desktop):
        [lease_id] = desktop.records
        desktop.checkin(lease_id)
        self._on_gave_up(desktop, lease_id)

    def _start_job(self, worker):
        def finish(lease_id):
            worker.checkin(lease_id)
            self._start_job(worker)

        def on_checkout(lease_id, error):
            if error is None:
                self._on_served(worker)
                self.world.after(self.rng.uniform(15, 35), partial(finish, lease_id))
            else:
                self._on_gave_up(worker, lease_id)
                self.world.after(1, partial(self._start_job, worker))

        self._demands[worker] = SeatDemand(self.world.now)
        worker.checkout(FEATURE, 1, TIMEOUT_S, self.rng.choice((inf, inf, 4.0)), on_checkout)

    # --- checks ---

    def _find_master(self):
        return next((server for server in self.history.nodes if server.may_serve), None)

    def _waiting_since(self, client):
        """Return since when a client has both needed a seat and been able to request it."""
        return max(self._demands[client].since, self._unreachable_at[client])

    def _on_served(self, client):
        arrived_at = self._demands.pop(client).since
        for other, demand in self._demands.items():
            demand.passes += arrived_at > self._waiting_since(other) + JOIN_S
            if demand.passes > MAX_PASSES:
                self.violations.add(f"order: later arrivals keep passing {other.name}")

    def _on_gave_up(self, client, lease_id):
        gave_up_at = self.world.now

        def expect_canceled():
            if self._unreachable_at[client] < gave_up_at - JOIN_S:
                self._canceled_ids |= {lease_id, QUEUED_PREFIX + lease_id}

        self._demands.pop(client, None)
        self.world.after(CANCEL_S, expect_canceled)

    def _observe(self, seconds):
        """Advance the clock, and inspect the master's seats every second."""
        for _ in range(seconds):
            self.world.advance(1)
            master = self._find_master()
            unreachable = self._disconnected if master else self.history.clients
            self._unreachable_at |= dict.fromkeys(unreachable, self.world.now)
            if master:
                self._check_seats(master.table)

    def _check_seats(self, table):
        now = self.world.now
        if table.seats_in_use(FEATURE) >= USABLE_SEATS:
            self._full_at = now
        for client in self._demands:
            if now > max(self._full_at, self._waiting_since(client)) + MAX_IDLE_S:
                self.violations.add(f"idle: a seat stays free while {client.name} waits")
        for checkout_id in filter(table.first_seat, self._canceled_ids):
            self.violations.add(f"leak: the master keeps {checkout_id}, whose client gave up")


def run_full_pool(seed, server_fault, server_count):
    """Run one history with a "restart", "outage" or "failover", and return its `FullPoolSite`."""
    with create_history(seed, PROFILE) as history:
        site = FullPoolSite(history)
        site.run(server_fault, server_count)
        return site

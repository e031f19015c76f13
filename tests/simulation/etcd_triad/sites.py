"""Random sites with firewalls, faults and mixed clients, each run with and without relaying.

A site is generated from its seed before it runs, so both runs have the same users and faults.

The comparison fails if a client that could be relayed is not served, a seat leaks, a few relayed
machines cause an election, or a site with only clients that cannot be relayed changes.
"""

import random
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf
from typing import NamedTuple

from palclient.events import Lost
from tests.simulation.engine.history import FEATURE
from tests.simulation.etcd_triad.history import create_history
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.simulation.etcd_triad.servers import PORTS
from tests.simulation.etcd_triad.site_client import DROP, REFUSE, SiteClient

TTL_S = 30.0
START_S = 5.0
END_S = 95.0
TIMEOUT_S = 10.0
OUTAGE_S = 8.0
RECOVERY_S = 10.0
PROFILE = replace(
    PROFILES["one fault"],
    ttl_s=TTL_S,
    seats=100,
    clients=0,
    loss_rate=0.0,
    slow_rate=0.0,
    duplicate_rate=0.0,
)
SERVERS = tuple(PORTS)
CANDIDATES = frozenset(SERVERS[:2])


class Job(NamedTuple):
    """One use of a seat, from its checkout until its check-in."""

    start_s: float
    end_s: float
    is_borrow: bool = False


class Machine(NamedTuple):
    """A client machine. Its ``firewall`` applies from ``blocked_s`` on."""

    servers: tuple[str, ...]
    jobs: tuple[Job, ...]
    firewall: dict[str, str]
    blocked_s: float = 0.0
    has_dns_name: bool = False
    omits_relay: bool = False
    forgotten_s: float = inf  # When a NAT router drops its idle connections.

    @property
    def reachable(self):
        """The servers that it lists and can always connect to."""
        return set(self.servers) - set(self.firewall)


class Outage(NamedTuple):
    """A server that is killed, stopped or frozen for `OUTAGE_S`."""

    server: str
    method: str
    start_s: float


class Site(NamedTuple):
    """The machines and faults of a site, and the servers that have ``--no-relay``."""

    seed: int
    machines: list[Machine]
    outages: list[Outage]
    no_relay: set[str]


@dataclass
class SiteOutcome:
    """What happened at a site. ``failures`` describes each failed (machine index, job)."""

    failures: dict[tuple[int, Job], str] = field(default_factory=dict)
    masters: list[str] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)
    trace: list[str] | None = None


def generate_site(seed):
    rng = random.Random(seed)
    unrelayed_share = rng.choice((0, 0, 0, 0.3, 0.3, 0.6, 1))
    machines = [_generate_machine(rng, unrelayed_share) for _ in range(rng.randint(1, 9))]
    if rng.random() < 0.5:  # Somebody who reaches every server holds a seat throughout.
        machines.append(
            Machine(SERVERS, (Job(START_S, END_S),), {}, omits_relay=unrelayed_share == 1)
        )
    outages = [
        Outage(rng.choice(SERVERS), rng.choice(("crash", "stop", "pause")), at + rng.random() * 15)
        for at in (20, 60)
        if rng.random() < 0.35
    ]
    no_relay = {rng.choice(SERVERS)} if rng.random() < 0.15 else set()
    return Site(seed, machines, outages, no_relay)


def _generate_machine(rng, unrelayed_share):
    shuffled = tuple(rng.sample(SERVERS, 3))
    servers, has_dns_name = rng.choice(
        [
            (SERVERS, False),
            (SERVERS, False),
            (shuffled, False),
            (shuffled, True),
            (shuffled[:1], False),
        ]
    )
    blocked = rng.choice((SERVERS[:1], rng.sample(SERVERS, rng.randint(0, 2))))
    starts = [rng.uniform(START_S, END_S - 2 * TIMEOUT_S) for _ in range(rng.randint(1, 3))]
    return Machine(
        servers=servers,
        jobs=tuple(
            Job(at, rng.uniform(at + TIMEOUT_S + 1, END_S), rng.random() < 0.1) for at in starts
        ),
        firewall={name: rng.choice((DROP, REFUSE)) for name in blocked},
        blocked_s=rng.choice((0.0, rng.uniform(START_S, END_S / 2))),
        has_dns_name=has_dns_name,
        omits_relay=rng.random() < unrelayed_share,
        forgotten_s=rng.choice((inf, inf, rng.uniform(START_S, END_S))),
    )


def run_site(site, *, keep_trace=False):
    """Run a site under the invariant checker, and return its `SiteOutcome`."""
    with create_history(site.seed, PROFILE, keep_trace=keep_trace) as history:
        world = history.world
        outcome = SiteOutcome(trace=world.trace)
        history.checks.allow_lease_loss()
        servers = {server.name: server for server in history.nodes}

        def on_term(server):
            history.checks.on_term(server)
            outcome.masters.append(server.name)

        for server in history.nodes:
            server.on_term = on_term
            server.change_settings(no_relay=server.name in site.no_relay)
            server.start()
        for index, machine in enumerate(site.machines):
            _schedule_machine(history, index, machine, outcome)
        for outage in site.outages:
            server = servers[outage.server]
            world.at(outage.start_s, getattr(server, outage.method))
            recover = server.resume if outage.method == "pause" else server.start
            world.at(outage.start_s + OUTAGE_S, recover)
        world.run_until(END_S + 5)
        outcome.violations = [f"{v.checker}: {v.detail}" for v in history.checks.violations]
        outcome.violations += _find_leaks(history, site)
        return outcome


def _schedule_machine(history, index, machine, outcome):
    world = history.world
    servers = [history.nodes[SERVERS.index(name)] for name in machine.servers]
    client = SiteClient(history, servers, firewall={}, has_dns_name=machine.has_dns_name)
    history._attach_checks(client)
    for server in history.nodes if machine.omits_relay else ():
        server.unrelayed_clients.add(client.name)
    world.at(machine.blocked_s, partial(client.firewall.update, machine.firewall))
    world.at(machine.forgotten_s, client.forget_connections)
    jobs_by_id = {}

    def on_event(_client, event):
        history.checks.on_event(client, event)
        if isinstance(event, Lost):
            outcome.failures[index, jobs_by_id[event.lease_id]] = "lease"

    def on_checkout(job, lease_id, error):
        jobs_by_id[lease_id] = job
        world.at(job.end_s, partial(client.checkin, lease_id))
        if error:
            outcome.failures[index, job] = "checkout"

    def on_borrow(job, seat_id, is_granted):
        world.at(job.end_s, partial(client.return_borrowed, seat_id, TIMEOUT_S))
        if not is_granted:
            outcome.failures[index, job] = "borrow"

    client.on_event = on_event
    for job in machine.jobs:
        if job.is_borrow:
            start = partial(client.borrow, FEATURE, 3600, TIMEOUT_S, partial(on_borrow, job))
        else:
            start = partial(client.checkout, FEATURE, 1, TIMEOUT_S, 0.0, partial(on_checkout, job))
        world.at(job.start_s, start)


def _find_leaks(history, site):
    """Describe the seats that are still held, although their clients could check them in."""
    whole_run = Job(START_S, END_S)
    names = {
        client.name
        for client, machine in zip(history.clients, site.machines, strict=True)
        if _is_promised_service(site, machine, whole_run)
    }
    return [
        f"leak: {seat.grant.id} is still held"
        for server in history.nodes
        if server.may_serve
        for seat in server.table.held_checkouts()
        if seat.grant.holder["host"] in names
    ]


def _is_promised_service(site, machine, job):
    """Whether a job can reach either master, directly or through a server that stays up."""
    if machine.reachable >= CANDIDATES:
        return True
    down = {
        outage.server
        for outage in site.outages
        if job.start_s - OUTAGE_S - RECOVERY_S < outage.start_s < job.end_s
    }
    return bool(_list_relays(site, machine) - down)


def _list_relays(site, machine):
    """Return the servers through which a machine can reach either master."""
    can_relay = not machine.omits_relay and site.no_relay.isdisjoint(CANDIDATES)
    return machine.reachable - site.no_relay if can_relay else set()


def _must_be_stable(site):
    """Whether few machines are relayed, nobody is stranded, and the master has a direct user."""
    primary = SERVERS[0]
    has_user = any(
        machine.jobs == (Job(START_S, END_S),) and not machine.firewall for machine in site.machines
    )
    relayed = [
        machine
        for machine in site.machines
        if len(machine.servers) > 1 and (primary in machine.firewall or machine.forgotten_s < inf)
    ]
    can_relay = not site.no_relay and not any(machine.omits_relay for machine in relayed)
    return has_user and can_relay and len(relayed) < 5 and not site.outages


class SiteComparison(NamedTuple):
    """The effect of relaying on one site.

    Attributes:
        rescued: How many jobs are served only with relaying.
        regressions: The jobs that are served only without relaying.
        violations: The broken properties.
    """

    seed: int
    jobs: int
    rescued: int
    regressions: list[str]
    violations: list[str]


def compare_site(seed):
    """Run a site with and without relaying. Check reach, safety, compatibility and stability."""
    site = generate_site(seed)
    outcome = run_site(site)
    baseline = run_site(site._replace(no_relay=set(SERVERS)))
    violations = [*outcome.violations, *baseline.violations]
    regressions = []
    for (index, job), failure in outcome.failures.items():
        machine = site.machines[index]
        description = f"the {failure} of client{index} from {job.start_s:.1f} s"
        if _is_promised_service(site, machine, job):
            violations.append(f"reach: {description}")
        if (index, job) not in baseline.failures:
            regressions.append(f"{description}, {_explain_regression(site, machine)}")
    is_changed = (outcome.failures, outcome.masters) != (baseline.failures, baseline.masters)
    if is_changed and all(machine.omits_relay for machine in site.machines):
        violations.append("compatibility: relaying affects a site where nobody asks for it")
    if _must_be_stable(site) and len(outcome.masters) > 1:
        violations.append(f"stability: the masters were {outcome.masters}")
    jobs = sum(len(machine.jobs) for machine in site.machines)
    rescued = len(baseline.failures.keys() - outcome.failures.keys())
    return SiteComparison(seed, jobs, rescued, regressions, violations)


def _explain_regression(site, machine):
    if _list_relays(site, machine):
        return "whose only relay was down"
    if machine.has_dns_name or machine.servers == SERVERS:
        return "which cannot relay, and whose handover was refused"
    return "which can neither relay nor cause a handover"

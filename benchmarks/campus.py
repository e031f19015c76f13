"""What a server's work costs in CPU time and memory, also with many desktops. Linux only."""

import sys
import time
from contextlib import ExitStack
from functools import partial
from itertools import cycle, islice, repeat
from statistics import median

from benchmarks import load, sites
from benchmarks.pairs import Figure, Row, in_turn
from palserver.web.listener import TRANSIENT_DESCRIPTORS, raise_descriptor_limit
from tests.system.chaos.resources import read_resource_usage

TTL_S = 3_600
CONNECTIONS = 16
FEW, MANY = 1_500, 15_000
RENEWALS, PAGES, CHECKOUTS = 1_500, 48, 800
"""In each round."""


def signed_answers(rounds):
    """Measure signed renewals, full pages of the usage report, and checkouts."""
    with sites.one_server("--ttl", TTL_S) as running:
        renewals = cycle([load.renewal_request([lease_id]) for lease_id in running.fill(2_000)])
        checkouts = [load.checkouts(number, returns=True) for number in range(CONNECTIONS)]
        cases = {
            "renewal": ([renewals] * CONNECTIONS, RENEWALS, 1),
            "page of 500 holders": ([repeat(load.USAGE)] * CONNECTIONS, PAGES, 1),
            "checkout and check-in": (checkouts, CHECKOUTS, 2),
        }
        for what, case in cases.items():
            cost_s = median(_operation_s(running, *case) for _ in range(rounds))
            yield Row(what=f"CPU for a signed {what}", ours_s=cost_s)


def _operation_s(running, clients, operations, requests_per_operation):
    """Divide ``operations`` among the clients, and return the server's CPU time for each."""
    per_client = operations // len(clients)
    sign = partial(load.with_fields, fields=running.site.fields)
    limit = per_client * requests_per_operation
    signed = [map(sign, islice(requests, limit)) for requests in clients]
    before_s = running.cpu_s()
    for reply in load.answers(running.master.port, signed):
        assert b"palclient-signature" in reply
    return (running.cpu_s() - before_s) / (per_client * len(clients))


def desktops(rounds):
    """Measure renewals by TLS in a circle, each desktop with a connection of its own."""
    if raise_descriptor_limit() < MANY + TRANSIENT_DESCRIPTORS:
        print("campus is left out: it needs `ulimit -Hn` of 18,000.", file=sys.stderr)
        return []
    with ExitStack() as stack:
        few, many = Campus(stack, FEW), Campus(stack, MANY)
        rows = [
            in_turn(
                rounds,
                many.renewal_s,
                few.renewal_s,
                what=f"CPU for a renewal, {MANY:,} desktops on TLS : {FEW:,}",
                goal="<= 1.5",
            )
        ]
        each_kib = round((many.memory_kib() - few.memory_kib()) / (MANY - FEW), 1)
        rows.append(Figure(what="memory for a desktop, KiB", ours=each_kib, goal="<= 64"))
        limit = FEW * 9 // 10
        beyond = Campus(stack, FEW, "--max-connections", limit)
        what = f"the same, {FEW:,} with --max-connections {limit} : without"
        return [*rows, in_turn(rounds, beyond.renewal_s, few.renewal_s, what=what, goal="")]


class Campus:
    """A server, and desktops that each hold a seat and have renewed it once."""

    def __init__(self, stack, size, *flags):
        self._running = stack.enter_context(sites.one_server("--ttl", TTL_S, *flags, has_tls=True))
        fields = self._running.site.fields
        self._requests = [load.renewal_request([each], fields) for each in self._running.fill(size)]
        self._sockets = {}
        stack.callback(lambda: [each.close() for each in self._sockets.values()])
        self._circle = cycle(range(size))
        # The server learns that the connections of `fill` have ended.
        time.sleep(0.1)
        self._renew(size)

    def renewal_s(self):
        """Let the next desktops renew, and return the server's CPU time for each."""
        before_s = self._running.cpu_s()
        self._renew(RENEWALS)
        return (self._running.cpu_s() - before_s) / RENEWALS

    def memory_kib(self):
        """Return the server's resident memory."""
        return read_resource_usage(self._running.master.process.pid).memory_kib

    def _renew(self, desktops):
        port, trust = self._running.master.port, self._running.site.trust
        for number in islice(self._circle, desktops):
            if number not in self._sockets:
                source = f"127.1.{number // 250}.{number % 250 + 1}"
                self._sockets[number] = load.connect(port, trust, source)
            reply = load.ask(self._sockets[number], self._requests[number])
            assert b'"ttl_s"' in reply, reply
            if b"connection: close" in reply:
                self._sockets.pop(number).close()

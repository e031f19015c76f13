"""What a server's work costs in CPU time: with many desktops, and beside 0.2.0. Linux only."""

import sys
import time
from contextlib import ExitStack
from functools import partial
from itertools import cycle, islice

from benchmarks import load, sites
from benchmarks.pairs import Figure, in_turn
from palserver.web.listener import GUESTS, raise_descriptor_limit
from tests.compat.releases import released
from tests.system.chaos.gauges import reading

RELEASE = "4e4238f4"
TTL_S = 3_600
CONNECTIONS = 16
FEW, MANY = 1_500, 15_000
RENEWALS, PAGES = 1_500, 48
"""In each round."""


def signed_answers(rounds):
    """Measure signed renewals, and full pages of the usage report."""
    with ExitStack() as stack:
        servers = [
            stack.enter_context(sites.one_server("--ttl", TTL_S, source=source))
            for source in (None, released(RELEASE))
        ]
        ids, _ = (each.fill(2_000) for each in servers)
        renewals = [load.renewal_request([each]) for each in ids]
        return [
            in_turn(
                rounds,
                *(partial(_answer_s, each, cycle(requests), number) for each in servers),
                what=f"CPU for {what} : {RELEASE}",
                goal=goal,
            )
            for what, requests, number, goal in (
                ("a signed renewal", renewals, RENEWALS, ""),
                ("a signed page of 500 holders", [load.USAGE], PAGES, "<= 0.33"),
            )
        ]


def _answer_s(running, requests, number):
    signed = (load.with_fields(each, running.site.fields) for each in islice(requests, number))
    before_s = running.cpu_s()
    for reply in load.answers(running.master.port, [signed] * CONNECTIONS):
        assert b"palclient-signature" in reply
    return (running.cpu_s() - before_s) / number


def desktops(rounds):
    """Measure renewals by TLS in a circle, each desktop with a connection of its own."""
    if raise_descriptor_limit() < MANY + GUESTS:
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
        return reading(self._running.master.process.pid).memory_kib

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

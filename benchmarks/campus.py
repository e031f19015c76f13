"""Measure a server's CPU time and memory, with up to 15,000 clients. Linux only."""

import sys
import time
from contextlib import ExitStack
from functools import partial
from itertools import cycle, islice, repeat
from statistics import median

from benchmarks import load, sites
from benchmarks.pairs import TimingRow, ValueRow, measure_pairs
from benchmarks.renewal_load import RENEWAL_INTERVAL_S
from palserver.web.listener import TRANSIENT_DESCRIPTORS, raise_descriptor_limit
from tests.system.chaos.resources import read_resource_usage

TTL_S = 3_600
CONNECTIONS = 16
FEW_CLIENTS = 1_500
MANY_CLIENTS = 15_000
# Operations per round.
RENEWALS = 1_500
PAGES = 48
CHECKOUTS = 800


def measure_signed_responses(rounds):
    """Measure the server's CPU time per signed renewal, usage report page, and checkout."""
    with sites.run_single_server("--ttl", TTL_S) as deployment:
        renewals = cycle(
            [load.renewal_request([lease_id]) for lease_id in deployment.checkout_seats(2_000)]
        )
        checkouts = [
            load.checkout_requests(number, with_checkins=True) for number in range(CONNECTIONS)
        ]
        # Label: (one request stream per connection, operations, requests per operation).
        cases = {
            "renewal": ([renewals] * CONNECTIONS, RENEWALS, 1),
            "page of 500 holders": ([repeat(load.USAGE_REQUEST)] * CONNECTIONS, PAGES, 1),
            "checkout and check-in": (checkouts, CHECKOUTS, 2),
        }
        for label, case in cases.items():
            cost_s = median(_measure_operation_cpu_s(deployment, *case) for _ in range(rounds))
            yield TimingRow(label=f"CPU per signed {label}", time_s=cost_s)


def _measure_operation_cpu_s(deployment, clients, operations, requests_per_operation):
    """Divide ``operations`` among the clients, and return the server's CPU time per operation."""
    per_client = operations // len(clients)
    request_signature = partial(load.add_headers, headers=deployment.site.signature_headers)
    requests_per_client = per_client * requests_per_operation
    request_streams = [
        map(request_signature, islice(requests, requests_per_client)) for requests in clients
    ]
    before_s = deployment.cpu_s()
    for response in load.send_concurrently(deployment.master.port, request_streams):
        assert b"palclient-signature" in response
    return (deployment.cpu_s() - before_s) / (per_client * len(clients))


def measure_client_scaling(rounds):
    """Measure how renewal cost and server memory grow with the number of TLS clients."""
    if raise_descriptor_limit() < MANY_CLIENTS + TRANSIENT_DESCRIPTORS:
        print("Skipped campus: `ulimit -Hn` must be at least 18,000.", file=sys.stderr)
        return []
    with ExitStack() as stack:
        small_fleet = ClientFleet(stack, FEW_CLIENTS)
        large_fleet = ClientFleet(stack, MANY_CLIENTS)
        renewal = measure_pairs(
            rounds,
            large_fleet.measure_renewal_cpu_s,
            small_fleet.measure_renewal_cpu_s,
            label=f"CPU per renewal, {MANY_CLIENTS:,} TLS clients : {FEW_CLIENTS:,}",
            target="<= 1.5",
        )
        renewals_per_s = MANY_CLIENTS / RENEWAL_INTERVAL_S
        core_share = ValueRow(
            label=f"share of a core at the default TTL, {renewals_per_s:.0f} renewals a second",
            value=round(100 * renewals_per_s * renewal.time_s, 1),
            unit="%",
        )
        rows = [renewal, core_share]
        kib_per_client = round(
            (large_fleet.memory_kib() - small_fleet.memory_kib()) / (MANY_CLIENTS - FEW_CLIENTS), 1
        )
        rows.append(ValueRow(label="memory per client, KiB", value=kib_per_client, target="<= 64"))

        # With more clients than connections, some have to reconnect for every renewal.
        max_connections = FEW_CLIENTS * 9 // 10
        limited_fleet = ClientFleet(stack, FEW_CLIENTS, "--max-connections", max_connections)
        label = f"the same, {FEW_CLIENTS:,} with --max-connections {max_connections} : without"
        return [
            *rows,
            measure_pairs(
                rounds,
                limited_fleet.measure_renewal_cpu_s,
                small_fleet.measure_renewal_cpu_s,
                label=label,
                target="",
            ),
        ]


class ClientFleet:
    """A server and its simulated clients, each with one seat and its own TLS connection."""

    def __init__(self, stack, size, *flags):
        """Start a TLS server with ``flags``, and connect ``size`` clients with one lease each."""
        self._deployment = stack.enter_context(
            sites.run_single_server("--ttl", TTL_S, *flags, has_tls=True)
        )
        headers = self._deployment.site.signature_headers
        lease_ids = self._deployment.checkout_seats(size)
        self._requests = [load.renewal_request([lease_id], headers) for lease_id in lease_ids]
        self._sockets = {}
        stack.callback(lambda: [sock.close() for sock in self._sockets.values()])
        self._client_numbers = cycle(range(size))
        # Let the server notice that the connections used for the checkouts have closed.
        time.sleep(0.1)
        # A first round of renewals opens every client's connection.
        self._renew(range(size))

    def measure_renewal_cpu_s(self):
        """Send one round of renewals, and return the server's CPU time per renewal."""
        before_s = self._deployment.cpu_s()
        self._renew(islice(self._client_numbers, RENEWALS))
        return (self._deployment.cpu_s() - before_s) / RENEWALS

    def memory_kib(self):
        """Return the server's resident memory."""
        return read_resource_usage(self._deployment.master.process.pid).memory_kib

    def reconnect(self, numbers):
        """Close these clients' connections, and then renew their leases on new ones."""
        for number in numbers:
            self._sockets.pop(number).close()
        self._renew(numbers)

    def _renew(self, numbers):
        """Renew the leases of these clients, connecting as needed."""
        port = self._deployment.master.port
        tls_context = self._deployment.site.client_tls
        for number in numbers:
            if number not in self._sockets:
                source_address = f"127.1.{number // 250}.{number % 250 + 1}"
                self._sockets[number] = load.connect(port, tls_context, source_address)
            response = load.send_request(self._sockets[number], self._requests[number])
            assert b'"ttl_s"' in response, response
            if b"connection: close" in response:
                self._sockets.pop(number).close()

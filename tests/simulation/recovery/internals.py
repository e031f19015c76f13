"""The private names of palclient that these tests need, besides those of `ClientSimulation`."""

import importlib
import pkgutil
import sys

import palclient.transport
from palclient.client import default_clients, shared_lease
from palclient.platforms import clock, locks
from palclient.runtime import asyncio_runner
from palclient.transport.pool import ConnectionPool
from palclient.transport.workers import WorkerPool


def isolate_clients(patch):
    """Start without the clients and seats of ``checkout``, ``acheckout`` and ``seat``.

    Returns a function that closes all connections that were opened since.
    """
    for module, name in (
        (default_clients, "_default_clients"),
        (shared_lease, "_managers"),
    ):
        if hasattr(module, name):
            patch(module, name, {})
    pools, create = [], ConnectionPool.__init__

    def note_pool(pool):
        create(pool)
        pools.append(pool)

    patch(ConnectionPool, "__init__", note_pool)
    return lambda: [pool.shutdown() for pool in pools]


def list_default_clients():
    """Return the clients behind the functions of the package."""
    return list(default_clients._default_clients.values())


def replace_threads(patch, *, now, submit, run_on_loop):
    """Give the transport a clock, and replace its threads and the runner for asyncio.

    ``submit(exchange, fetch)`` gets each call in place of a worker.
    """
    for each in pkgutil.walk_packages(palclient.transport.__path__, "palclient.transport."):
        importlib.import_module(each.name)

    def run_at_once(target, _name):
        target()

    for package, real, virtual in (
        ("palclient.transport.", clock.monotonic, now),
        ("palclient.transport.", locks.start_thread, run_at_once),
        ("palclient.transport.", locks.start_worker, run_at_once),
        ("palclient.client.", asyncio_runner.run, run_on_loop),
    ):
        for module in [each for name, each in sys.modules.items() if name.startswith(package)]:
            for name in [name for name, value in vars(module).items() if value is real]:
                patch(module, name, virtual)
    patch(WorkerPool, "submit", lambda _, exchange, fetch: submit(exchange, fetch))

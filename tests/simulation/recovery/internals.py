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
    """Clear the cached clients and seats of ``checkout``, ``acheckout`` and ``seat``.

    Return a function that closes all connections opened after this call.
    """
    for module, name in (
        (default_clients, "_default_clients"),
        (shared_lease, "_managers"),
    ):
        if hasattr(module, name):
            patch(module, name, {})
    pools = []
    original_init = ConnectionPool.__init__

    def init_and_track(pool):
        original_init(pool)
        pools.append(pool)

    patch(ConnectionPool, "__init__", init_and_track)
    return lambda: [pool.shutdown() for pool in pools]


def list_default_clients():
    """Return the cached clients of top-level functions such as ``palclient.checkout``."""
    return list(default_clients._default_clients.values())


def replace_threads(patch, *, now, submit, run_on_loop):
    """Replace the transport's clock and threads, and the asyncio runner, with simulated ones.

    ``submit(exchange, fetch)`` receives each request instead of a worker thread.
    """
    for module_info in pkgutil.walk_packages(palclient.transport.__path__, "palclient.transport."):
        importlib.import_module(module_info.name)

    def run_inline(target, _name):
        target()

    transport = "palclient.transport.", "palclient.platforms.resolver"
    for package, original, replacement in (
        (transport, clock.monotonic, now),
        (transport, locks.start_thread, run_inline),
        (transport, locks.start_worker, run_inline),
        ("palclient.client.", asyncio_runner.run, run_on_loop),
    ):
        for module in [module for name, module in sys.modules.items() if name.startswith(package)]:
            for name in [name for name, value in vars(module).items() if value is original]:
                patch(module, name, replacement)
    patch(WorkerPool, "submit", lambda _, exchange, fetch: submit(exchange, fetch))

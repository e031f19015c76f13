"""Listen on addresses that are assigned after the server has started, as by DHCP at boot."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import suppress

from palclient.errors import ConfigError
from palclient.licenses.file.server_lines import ServerLine
from palserver import clock
from palserver.config.host import machine
from palserver.model.addresses import format_server_name, is_loopback

FAST_POLL_INTERVAL_S = 2.0
FAST_POLL_PERIOD_S = 300.0
"""How long after startup the fast poll interval applies."""

SLOW_POLL_INTERVAL_S = 60.0

log = logging.getLogger("palserver")


async def wait_for_address(
    server: ServerLine, listen: str | None, stop: asyncio.Event, on_wait: Callable[[], None]
) -> None:
    """Wait until the listening address is assigned, as by DHCP at boot, or until ``stop`` is set.

    ``listen`` is the value of ``--listen``. ``on_wait`` is called once if waiting is necessary.
    """
    host, _ = machine.get_listen_endpoint(server, listen)
    is_waiting = False
    while not stop.is_set():
        try:
            await asyncio.to_thread(machine.resolve_listen_addresses, server, listen)
        except ConfigError as error:
            if not is_waiting:
                is_waiting = True
                log.warning("Waiting for %s to become available. %s", host, error.message)
                on_wait()
            with suppress(TimeoutError):
                await asyncio.wait_for(stop.wait(), FAST_POLL_INTERVAL_S)
        else:
            return


async def bind_new_addresses(
    host: str, port: int, bound: Collection[str]
) -> AsyncIterator[socket.socket]:
    """Resolve ``host`` periodically, and yield a listening socket for each new local address.

    This picks up addresses that DHCP assigns after startup. Those in ``bound`` are skipped.
    """
    known = set(bound)
    started_at = clock.elapsed_s()
    # IP literals and loopback names never gain addresses.
    while host not in known and not is_loopback(host):
        is_starting = clock.elapsed_s() < started_at + FAST_POLL_PERIOD_S
        await asyncio.sleep(FAST_POLL_INTERVAL_S if is_starting else SLOW_POLL_INTERVAL_S)
        for address in await asyncio.to_thread(machine.resolve_local_addresses, host):
            try:
                sock = None if address in known else machine.bind(address, port)
            except OSError:
                # On Windows, binding fails until duplicate address detection has finished.
                continue
            if sock:
                known.add(address)
                log.info("Now also listening on %s.", format_server_name((address, port)))
                yield sock

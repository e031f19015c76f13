"""All existing connections to a server silently stop working, while new ones succeed.

This happens when a firewall loses its connection table, or a laptop changes its address.
"""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from palclient import AsyncClient, Client, Event, LeaseState, Lost
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster

TTL_S = b"4.0"


class ConnectionDroppingFirewall:
    """A stub master behind a firewall that can silently drop all established connections."""

    def __init__(self) -> None:
        self.master = StubMaster(TTL_S)
        self.first_live_connection = 0
        self.dropped_targets: list[str] = []
        self.forwarded_targets: list[str] = []

    def __call__(self, connection: faulty_servers.StubConnection) -> None:
        """Act as a license server behind a firewall, and record each request's path.

        Connections older than ``first_live_connection`` get no response, as if their packets were
        dropped. On the others, the lease TTL is shortened so that renewals come soon.
        """
        while request := connection.read_request():
            target = request.decode("ascii").split(" ", 2)[1]
            if connection.number < self.first_live_connection:
                self.dropped_targets.append(target)
                connection.wait_for_disconnect()
                return
            self.forwarded_targets.append(target)
            connection.send(
                self.master.respond(request).replace(b'"ttl_s":180', b'"ttl_s":' + TTL_S)
            )

    def drop_existing_connections(self, server: faulty_servers.StubServer) -> None:
        """Ignore all further requests on the server's current connections; new ones still work."""
        self.forwarded_targets.clear()
        self.first_live_connection = len(server.connections)


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("idle_count", [1, 8, 31])
def test_renewal_reconnects_after_one_attempt_on_dead_connection(idle_count: int) -> None:
    """Trying every dead connection in the pool could take longer than the lease lasts."""
    firewall = ConnectionDroppingFirewall()
    events: list[Event] = []
    with (
        faulty_servers.StubServer(firewall) as server,
        Client(f"{server.port}@127.0.0.1", on_event=events.append) as client,
    ):
        # Concurrent checkouts fill the connection pool.
        barrier = threading.Barrier(idle_count + 1)

        def check_out() -> object:
            barrier.wait(10)
            return client.checkout("X")

        with ThreadPoolExecutor(idle_count + 1) as executor:
            futures = [executor.submit(check_out) for _ in range(idle_count + 1)]
            leases = [future.result() for future in futures]
        lease, *other_leases = leases
        for other_lease in other_leases:
            other_lease.checkin()  # type: ignore[attr-defined]

        firewall.drop_existing_connections(server)
        wait_until(lambda: "/v1/renewals" in firewall.forwarded_targets, "the lease is renewed")
        assert firewall.dropped_targets.count("/v1/renewals") == 1
        assert lease.valid  # type: ignore[attr-defined]
        assert not [event for event in events if isinstance(event, Lost)]


@pytest.mark.long(each_python=True)
def test_status_reconnects_when_idle_connection_is_dead() -> None:
    firewall = ConnectionDroppingFirewall()
    with (
        faulty_servers.StubServer(firewall) as server,
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        assert client.status(timeout=WAIT_TIMEOUT_S).nodes[0].reachable
        firewall.drop_existing_connections(server)
        assert client.status(timeout=WAIT_TIMEOUT_S).nodes[0].reachable


@pytest.mark.long(each_python=True)
def test_async_checkout_and_checkin_recover_from_dead_connections() -> None:
    firewall = ConnectionDroppingFirewall()

    async def check_out_around_connection_loss(server: faulty_servers.StubServer) -> None:
        async with AsyncClient(f"{server.port}@127.0.0.1") as client:
            first, second = await asyncio.gather(client.checkout("X"), client.checkout("X"))
            await first.checkin()
            firewall.drop_existing_connections(server)
            third = await client.checkout("X")
            assert third.state is LeaseState.HELD
            await second.checkin()

    with faulty_servers.StubServer(firewall) as server:
        asyncio.run(check_out_around_connection_loss(server))
    # At most one wasted attempt each for the checkout and the check-in.
    assert len([target for target in firewall.dropped_targets if "checkouts" in target]) <= 2

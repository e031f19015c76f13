"""All connections to a server fall silent at once, while new ones work.

A firewall that lost its table does this, and a laptop that changed its address.
"""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from palclient import AsyncClient, Client, Event, LeaseState, Lost
from tests.support.processes.children import wait_until
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster

TTL_S = b"4.0"


class ForgetfulFirewall:
    """A master behind a firewall that drops what belongs to older connections."""

    def __init__(self) -> None:
        self.master = StubMaster(TTL_S)
        self.oldest = 0
        self.dropped: list[str] = []
        self.passed: list[str] = []

    def __call__(self, visit: faulty_servers.StubConnection) -> None:
        """Serve one connection."""
        while request := visit.read_request():
            target = request.decode("ascii").split(" ", 2)[1]
            if visit.number < self.oldest:
                self.dropped.append(target)
                visit.wait_for_disconnect()
                return
            self.passed.append(target)
            visit.send(self.master.respond(request).replace(b'"ttl_s":180', b'"ttl_s":' + TTL_S))

    def lose_table(self, server: faulty_servers.StubServer) -> None:
        """Silence every connection that exists now."""
        self.passed.clear()
        self.oldest = len(server.connections)


@pytest.mark.parametrize("idle", [1, 8, 31])
def test_a_lease_survives_with_one_attempt_lost(idle: int) -> None:
    """One attempt is lost, the next dials."""
    firewall, events = ForgetfulFirewall(), list[Event]()
    with (
        faulty_servers.StubServer(firewall) as server,
        Client(f"{server.port}@127.0.0.1", on_event=events.append) as client,
    ):
        at_once = threading.Barrier(idle + 1)

        def check_out() -> object:
            at_once.wait(10)
            return client.checkout("X")

        with ThreadPoolExecutor(idle + 1) as pool:
            leases = [each.result() for each in [pool.submit(check_out) for _ in range(idle + 1)]]
        lease, *others = leases
        for other in others:
            other.checkin()  # type: ignore[attr-defined]
        firewall.lose_table(server)
        wait_until(lambda: "/v1/renewals" in firewall.passed, "the lease is renewed")
        assert firewall.dropped.count("/v1/renewals") == 1
        assert lease.valid  # type: ignore[attr-defined]
        assert not [event for event in events if isinstance(event, Lost)]


def test_a_status_finds_the_server() -> None:
    """The same for ``Client.status``, which asks each server once: then on a new connection."""
    firewall = ForgetfulFirewall()
    with (
        faulty_servers.StubServer(firewall) as server,
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        assert client.status().nodes[0].reachable
        firewall.lose_table(server)
        assert client.status(timeout=1).nodes[0].reachable


def test_an_async_checkout_needs_one_attempt_more() -> None:
    """The same on an event loop, for a checkout and a return."""
    firewall = ForgetfulFirewall()

    async def check_out_twice(server: faulty_servers.StubServer) -> None:
        async with AsyncClient(f"{server.port}@127.0.0.1") as client:
            first, second = await asyncio.gather(client.checkout("X"), client.checkout("X"))
            await first.checkin()
            firewall.lose_table(server)
            third = await client.checkout("X")
            assert third.state is LeaseState.HELD
            await second.checkin()

    with faulty_servers.StubServer(firewall) as server:
        asyncio.run(check_out_twice(server))
    assert len([target for target in firewall.dropped if "checkouts" in target]) <= 2

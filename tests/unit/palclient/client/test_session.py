"""Sessions without a running renewal thread."""

from __future__ import annotations

from functools import partial
from threading import current_thread

import pytest

from palclient import Client, ClientClosed, LeaseState
from palclient.client.lease import Lease
from palclient.client.sessions.session import ClusterSession
from palclient.core.flow import PendingRequest
from palclient.core.lease_table import LeaseRecord
from palclient.core.topology import NodeResponded
from palclient.models import ROLES, Grant
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import Waker
from palclient.runtime.blocking_runner import run
from palclient.transport.background_request import BackgroundHttpRequest
from palclient.transport.default import DefaultTransport
from tests.support.simulated.scripted_triad import grant_body, make_checkout_request, make_node_info
from tests.support.stubs import faulty_servers


def test_leases_of_a_replaced_cluster_are_lost_at_once() -> None:
    """Protocol, Identity: they are lost when two nodes report another cluster."""
    client = Client("27000@lic1,27001@lic2,27002@lic3", reacquire="never")
    session = client._provider.open()
    record = LeaseRecord(
        Grant(**grant_body("id-1"), node="27000@lic1", role=None, cluster="old", term=7),
        make_checkout_request(),
        sent_at=monotonic(),
    )
    session.leases.add(record)
    lease = Lease(session, record)

    def hears(node: int, cluster: str) -> LeaseState:
        session.tracker.update(
            NodeResponded(
                node=node,
                port=27000,
                sender=make_node_info(role=ROLES[node], cluster=cluster),
                is_master=False,
            )
        )
        return lease.state

    assert [hears(0, "old"), hears(1, "new"), hears(2, "new")] == [
        LeaseState.HELD,
        LeaseState.HELD,
        LeaseState.LOST,
    ]
    session.leases.remove("id-1")  # there is no server to return it to


class RecordingTransport(DefaultTransport):
    """Records the calls of the test's thread; no server is reachable."""

    def __init__(self) -> None:
        super().__init__()
        self.calls: list[PendingRequest] = []
        self._thread = current_thread()

    def exchange(self, call: PendingRequest, wakeup: Waker) -> BackgroundHttpRequest:
        """Record the call. A renewal thread repeats returns, with time limits of its own."""
        if current_thread() is self._thread:
            self.calls.append(call)
        return super().exchange(call, wakeup)


def keep_granted(session: ClusterSession) -> Lease:
    """Have the session keep a lease that was granted just now."""
    own = Grant(**grant_body("id-1"), node="27000@lic1", role=None, cluster="one", term=7)
    record = LeaseRecord(own, make_checkout_request(), sent_at=monotonic())
    return session.start_lease(record, partial(Lease, session))


def test_a_grant_after_close_raises_client_closed() -> None:
    """Exactly once: ``close`` may have missed this lease, so the checkout returns it."""
    session = Client("1@127.0.0.1")._provider.open()
    run(session.close_flow(), session.transport)
    with pytest.raises(ClientClosed):
        keep_granted(session)
    assert session.leases.list_checkout_ids() == ("id-1",), (
        "in the table, from which it is given up"
    )
    assert session.counters.checkouts == 0


def test_a_blocked_renewal_thread_does_not_delay_the_last_returns() -> None:
    """At exit 1 s for each client, 2 s in all."""
    with faulty_servers.closed_port() as port:
        session = Client(f"{port}@127.0.0.1")._provider.open()
        session.route._transport = transport = RecordingTransport()
        lease = keep_granted(session)
        at: list[float] = []
        end = session.renewal_thread.stop
        # The thread ignores the request to stop.
        session.renewal_thread.stop = lambda: at.append(monotonic())  # type: ignore[method-assign]
        run(session.close_flow(0.05), session.transport)
        end()
        session.renewal_thread.join(1)
    assert transport.calls
    assert lease.state is LeaseState.RETURNED
    assert all(call.response_deadline <= at[0] + 0.05 for call in transport.calls)

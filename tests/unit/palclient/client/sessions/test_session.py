"""Sessions without a running renewal thread."""

from __future__ import annotations

from functools import partial
from threading import current_thread

import pytest

from palclient import Client, ClientClosed, LeaseState
from palclient.client.lease import Lease
from palclient.client.sessions.session import ClusterSession
from palclient.core.failover.topology import NodeResponded
from palclient.core.flow import PendingRequest
from palclient.core.leases.lease_table import LeaseRecord
from palclient.models import ROLES, Grant
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import Waker
from palclient.runtime.blocking_runner import run
from palclient.transport.background_request import BackgroundHttpRequest
from palclient.transport.default import DefaultTransport
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.simulated.scripted_triad import grant_body, make_checkout_request, make_node_info
from tests.support.stubs import faulty_servers


def test_lease_is_lost_once_two_nodes_report_new_cluster_id() -> None:
    """One node with another cluster ID may be misconfigured. Two mean the cluster was replaced."""
    client = Client("27000@lic1,27001@lic2,27002@lic3", reacquire="never")
    session = client._provider.open()
    # Give the session a lease from the cluster "old", without contacting a server.
    record = LeaseRecord(
        Grant(**grant_body("id-1"), node="27000@lic1", role=None, cluster="old", term=7),
        make_checkout_request(),
        sent_at=monotonic(),
    )
    session.leases.add(record)
    lease = Lease(session, record)

    def state_after_response(node: int, cluster: str) -> LeaseState:
        """Record a standby's response with this cluster ID, and return the lease's state."""
        session.tracker.update(
            NodeResponded(
                node=node,
                port=27000,
                sender=make_node_info(role=ROLES[node], cluster=cluster),
                is_master=False,
            )
        )
        return lease.state

    assert state_after_response(node=0, cluster="old") == LeaseState.HELD
    assert state_after_response(node=1, cluster="new") == LeaseState.HELD
    assert state_after_response(node=2, cluster="new") == LeaseState.LOST

    session.leases.remove("id-1")  # There is no server to check it in to.


class RecordingTransport(DefaultTransport):
    """Records the requests that the test's thread sends."""

    def __init__(self) -> None:
        super().__init__()
        self.requests: list[PendingRequest] = []
        self._thread = current_thread()

    def exchange(self, request: PendingRequest, wakeup: Waker) -> BackgroundHttpRequest:
        """Record the request, unless it is from the renewal thread, which has its own timeouts."""
        if current_thread() is self._thread:
            self.requests.append(request)
        return super().exchange(request, wakeup)


def start_granted_lease(session: ClusterSession) -> Lease:
    """Start a lease with the ID "id-1" in the session, as if a server had just granted it."""
    grant = Grant(**grant_body("id-1"), node="27000@lic1", role=None, cluster="one", term=7)
    record = LeaseRecord(grant, make_checkout_request(), sent_at=monotonic())
    return session.start_lease(record, partial(Lease, session))


def test_grant_after_close_raises_client_closed() -> None:
    session = Client("1@127.0.0.1")._provider.open()
    run(session.close_flow(), session.transport)
    with pytest.raises(ClientClosed):
        start_granted_lease(session)
    # The ID stays in the lease table, so that the failed checkout can check its seat in.
    assert session.leases.list_checkout_ids() == ("id-1",)
    assert session.counters.checkouts == 0


def test_stuck_renewal_thread_does_not_delay_checkin_on_close() -> None:
    """Closing with a 0.05 s timeout must check the lease in, although the thread keeps running."""
    with faulty_servers.closed_port() as port:
        session = Client(f"{port}@127.0.0.1")._provider.open()
        transport = RecordingTransport()
        session.route._transport = transport
        lease = start_granted_lease(session)
        stop_times: list[float] = []
        real_stop = session.renewal_thread.stop
        # The thread ignores the request to stop.
        session.renewal_thread.stop = lambda: stop_times.append(monotonic())  # type: ignore[method-assign]
        run(session.close_flow(0.05), session.transport)
        real_stop()
        session.renewal_thread.join(WAIT_TIMEOUT_S)
    assert transport.requests
    assert lease.state is LeaseState.RETURNED
    # Each check-in request's deadline is within the close timeout.
    assert all(request.response_deadline <= stop_times[0] + 0.05 for request in transport.requests)

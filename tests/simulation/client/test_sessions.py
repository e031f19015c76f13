"""Leases and checkouts whose cluster session is shared, replaced or retired."""

from types import SimpleNamespace

import pytest

import palclient
from palclient import TriadUnavailable
from palclient.client.sessions import session
from palclient.client.sessions.pool import MAX_IDLE_SESSIONS
from tests.support.simulated.clients import TTL_S
from tests.support.simulated.redirects import IDLE_TIMEOUT_S, ONE_SEAT, TWO_SEATS

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


def test_late_grant_in_old_session_does_not_release_moved_lease(scenario):
    """A lease moves to another session, and a grant for it then arrives in the old one.

    The old session no longer tracks the lease, but must not return its seat as unwanted.
    """
    lease = scenario.checkout()
    record = lease._record
    old_session = lease._session
    new_session = session.ClusterSession(old_session.pool, old_session.route)
    record.context.move_to_session(record, new_session)
    late_response = SimpleNamespace(now=scenario.simulation.now, sent_at=scenario.simulation.now)
    old_session.leases.on_claim_granted(record, late_response, SimpleNamespace(grant=lease.grant))

    assert scenario.stays_valid_over_time(lease) is True
    assert scenario.old_server.seats_in_use() == 1


@pytest.mark.parametrize("change", ["move", "rename"])
def test_leases_in_shared_session_follow_their_own_ini_files(scenario, change):
    """The server is replaced or renamed. Only the lease whose INI file is updated survives."""
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    other_ini = scenario.directory / "other.ini"
    other_ini.write_text(scenario.admin.ini_path.read_text())
    unredirected_lease = scenario.simulation.track_lease(
        palclient.checkout("F", ini=other_ini, publisher_keys=publisher_keys)
    )
    redirected_lease = scenario.simulation.track_lease(
        palclient.checkout("F", **scenario.admin.client_options)
    )
    assert unredirected_lease._session is redirected_lease._session

    if change == "move":
        scenario.admin.redirect_to_new_server(TWO_SEATS)
    else:
        scenario.admin.rename_server()
    scenario.old_server.is_down = change == "move"
    scenario.simulation.advance(2 * TTL_S)
    assert unredirected_lease.valid is False
    assert redirected_lease.valid is True
    assert scenario.admin.server.seats_in_use() == 1


@pytest.mark.long(each_python=True)
def test_pool_retires_idle_sessions_but_keeps_session_with_lease(scenario):
    """The client opens a session per server, and repeated redirects must not accumulate them."""
    lease = scenario.checkout()
    lease_session = scenario.client._provider.open()

    # Each iteration forces a checkout on a new server, and leaves its session idle.
    for _ in range(MAX_IDLE_SESSIONS + 3):
        scenario.old_server.is_down = True
        scenario.admin.server.is_down = True
        scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.checkout().checkin()
        scenario.old_server.is_down = False

    # Three sessions do not count as idle, because they were in use at the last cleanup: those of
    # the lease, the previous server and the newest server.
    assert len(lease_session.pool.sessions) == MAX_IDLE_SESSIONS + 3
    assert lease_session in lease_session.pool.sessions
    assert scenario.stays_valid_over_time(lease) is True


def test_close_releases_lease_whose_session_was_retired_during_checkout(scenario):
    """The pool may retire a session that a checkout is about to use. Its seat must not leak."""
    # Split the checkout in two, and retire its session before the request is sent.
    cluster_session, flow = scenario.client._begin_checkout(
        scenario.client._open(None),
        palclient.Lease,
        None,
        feature="F",
        version="0",
        count=1,
        timeout=5,
    )
    cluster_session.retire()
    scenario.simulation.track_lease(scenario.simulation.run_flow(flow, cluster_session.transport))
    scenario.client.close()
    assert scenario.old_server.seats_in_use() == 0


def test_concurrent_checkouts_in_shared_session_follow_their_own_ini_files(scenario):
    """Two checkouts wait for a server that is down. Only the redirected one may move."""
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    other_ini = scenario.directory / "other.ini"
    other_ini.write_text(scenario.admin.ini_path.read_text())
    scenario.old_server.is_down = True

    # Start a checkout in the background. Only its INI file is redirected.
    client = palclient.client.client.default_client(**scenario.admin.client_options)
    cluster_session, flow = client._begin_checkout(
        client._open(None), palclient.Lease, None, feature="F", version="0", count=1, timeout=9
    )
    scenario.simulation.add_task(
        scenario.simulation.current_process,
        flow,
        cluster_session.transport,
        lambda lease, _: scenario.simulation.track_lease(lease),
    )
    scenario.call_later(1, lambda: scenario.admin.redirect_to_new_server(TWO_SEATS))
    with pytest.raises(TriadUnavailable):
        scenario.simulation.track_lease(
            palclient.checkout("F", ini=other_ini, publisher_keys=publisher_keys)
        )
    assert scenario.admin.server.seats_in_use() == 1


@pytest.mark.parametrize("call", ["refresh", "borrow", "claim"])
def test_lease_keeps_one_seat_when_new_settings_split_shared_session(scenario, call):
    """Two leases use the same server through different INI files, and only one file changes.

    That lease moves to its own session when it next reclaims, refreshes or borrows. The server must
    still count one seat per lease.
    """
    admin = scenario.admin
    other_ini = scenario.directory / "other.ini"
    other_ini.write_text(admin.ini_path.read_text())
    scenario.simulation.track_lease(
        palclient.checkout("F", **admin.client_options | {"ini": other_ini})
    )
    lease = scenario.simulation.track_lease(palclient.checkout("F", **admin.client_options))

    if call == "claim":
        # Release the seat by idling, then reclaim it with a new access key.
        lease.touch()
        scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
        admin.secure_server(has_tls=False)
        lease.touch()
        scenario.simulation.advance(0.1)
    else:
        admin.rename_server()
        if call == "refresh":
            lease.refresh()
        else:
            lease.borrow(for_s=3600)

    assert lease.valid is True
    assert lease.is_borrowed == (call == "borrow")
    assert scenario.old_server.seats_in_use() == 2

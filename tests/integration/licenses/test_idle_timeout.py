"""A lease releases its seat while the user is idle, and reclaims it on activity."""

import threading

import pytest

from palclient import (
    Lost,
    Waiting,
    checkout,
)
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import ServerProcess, new_checkout_id

pytestmark = pytest.mark.usefixtures("private_home")

SECOND_USER_CHECKOUT_ID = new_checkout_id()
THIRD_USER_CHECKOUT_ID = new_checkout_id()


@pytest.fixture
def idle_timeout_server(tmp_path):
    """A running server with one seat of CAM, and an idle timeout of 1 s."""
    with ServerProcess(tmp_path / "idle") as server:
        server.write_license(CAM="permanent 1")
        server.options_file.write_text("TIMEOUT CAM 1\n")
        yield server.start()


@pytest.mark.long(each_python=True)
@pytest.mark.real
def test_idle_timeout_is_suspended_while_any_thread_is_busy(idle_timeout_server):
    events = []
    with checkout("CAM", servers=idle_timeout_server.servername, on_event=events.append) as lease:
        assert lease.grant.idle_s == 1
        other_busy_block = lease.busy()
        # A second thread enters a busy block that outlasts this one.
        with lease.busy():
            thread = threading.Thread(target=other_busy_block.__enter__)
            thread.start()
            thread.join()
        assert not lease.wait_lost(2.5)

        other_busy_block.__exit__(None, None, None)
        assert lease.wait_lost(WAIT_TIMEOUT_S)

        with lease.busy():
            wait_until(lambda: lease.valid, "the seat is claimed again")
    assert sum(isinstance(event, Lost) for event in events) == 1


@pytest.mark.long(each_python=True)
@pytest.mark.real
def test_idle_lease_queues_for_seat_when_user_becomes_active(idle_timeout_server):
    """A lease that lost its seat while idle queues on new activity, ahead of later requests."""
    server = idle_timeout_server
    events = []
    with checkout("CAM", servers=server.servername, on_event=events.append) as lease:
        lease.touch()
        # The lease times out, and a second user takes the only seat.
        wait_until(
            lambda: server.checkout(SECOND_USER_CHECKOUT_ID, feature="CAM").status == 201,
            "the idle seat",
        )
        with lease.busy():
            wait_until(lambda: any(isinstance(event, Waiting) for event in events), "the queue")
            assert (
                server.checkout(THIRD_USER_CHECKOUT_ID, feature="CAM", queue=True).body["position"]
                == 2
            )
            server.checkin(SECOND_USER_CHECKOUT_ID)
            wait_until(lambda: lease.valid, "the seat")
            # 202: the third user is still queued.
            assert server.checkout(THIRD_USER_CHECKOUT_ID, feature="CAM", queue=True).status == 202


@pytest.mark.long(each_python=True)
@pytest.mark.real
def test_queued_lease_leaves_queue_when_user_goes_idle_again(idle_timeout_server):
    """An idle user must not keep a place in the queue, ahead of users who need the seat."""
    server = idle_timeout_server
    with checkout("CAM", servers=server.servername) as lease:
        lease.touch()  # The first activity starts the idle timer.
        # The lease times out, and a second user takes the only seat.
        wait_until(
            lambda: server.checkout(SECOND_USER_CHECKOUT_ID, feature="CAM").status == 201,
            "the idle seat",
        )
        # The user becomes active again, so the lease queues for the seat.
        with lease.busy():
            wait_until(lambda: server.pool("CAM")["queued"], "the queue")

        # After another idle timeout, the lease cancels its request and takes a new checkout ID.
        queued_checkout_id = lease.grant.id
        wait_until(
            lambda: lease.grant.id != queued_checkout_id and not server.pool("CAM")["queued"],
            "no place",
        )

"""Stop the clients of one test module from affecting later modules."""

import threading

import pytest

from palclient.client import default_clients, shared_lease
from palclient.runtime import process_exit
from tests.support.processes.children import WAIT_TIMEOUT_S


@pytest.fixture(scope="module", autouse=True)
def _close_clients():
    """Close all clients that are still open, as happens at process exit.

    Nothing closes the default clients behind ``palclient.checkout`` and ``seat``. If their server
    stops first, they retry their check-ins for minutes. Their threads would then use the clocks,
    transports and random numbers that later tests patch in.
    """
    yield
    open_clients = [client for client in process_exit.list_seat_owners() if not client.is_closed]
    process_exit.close_each(open_clients, per_owner_s=0.01)
    for thread in threading.enumerate():
        if thread.name == "palclient-closing" and thread.is_alive():
            thread.join(WAIT_TIMEOUT_S)  # the thread times out after 2 s
    default_clients._default_clients.clear()
    shared_lease._managers.clear()

"""Keep the clients of one module's tests away from the later tests of the same process."""

import threading

import pytest

from palclient.client import default_clients, shared_lease
from palclient.runtime import process_exit
from tests.support.processes.children import WAIT_TIMEOUT_S


@pytest.fixture(scope="module", autouse=True)
def _close_clients():
    """Close all clients that are left, as the exit of the process does.

    Nobody closes the clients behind ``palclient.checkout`` and ``seat``. If their server ends
    before a seat is returned, they keep asking for it for minutes. Their threads would then run
    on the clocks, transports and random numbers that later tests put in place.
    """
    yield
    left = [each for each in process_exit.list_seat_owners() if not each.is_closed]
    process_exit.close_each(left, per_owner_s=0.01)
    for thread in threading.enumerate():
        if thread.name == "palclient-closing" and thread.is_alive():
            thread.join(WAIT_TIMEOUT_S)  # it gives up after 2 s
    default_clients._default_clients.clear()
    shared_lease._managers.clear()

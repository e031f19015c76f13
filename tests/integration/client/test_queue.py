"""Test clients that wait in palserver's queue."""

import threading
from concurrent.futures import ThreadPoolExecutor, wait

from palclient import Client
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.processes.servers import ServerProcess


def test_frequently_polling_client_does_not_overtake_in_queue(tmp_path):
    """A freed seat goes to the first waiter, even if the second one polls the server sooner.

    The first waiter polls rarely, like a client that has waited long.
    """
    with ServerProcess(tmp_path) as server, ThreadPoolExecutor() as executor:
        server.write_license(F="permanent 1")  # one seat
        server.start()
        with Client(server.servername) as client:
            holder = client.checkout("F")
            first_waiter_id = server.checkout(queue=True).body["id"]
            is_queued = threading.Event()
            second_waiter = executor.submit(
                client.checkout, "F", wait=WAIT_TIMEOUT_S, on_event=lambda _: is_queued.set()
            )
            assert is_queued.wait(WAIT_TIMEOUT_S)

            # The freed seat stays reserved until the first waiter polls again.
            holder.checkin()
            assert not wait([second_waiter], timeout=0.7).done

            assert server.checkout(first_waiter_id, queue=True).status in (200, 201)
            server.checkin(first_waiter_id)
            assert second_waiter.result(WAIT_TIMEOUT_S).valid

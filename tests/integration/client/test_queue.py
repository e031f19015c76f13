"""Clients that wait for a seat of palserver."""

import threading
from concurrent.futures import ThreadPoolExecutor, wait

from palclient import Client
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.processes.servers import ServerProcess


def test_a_client_that_polls_more_often_does_not_overtake(tmp_path):
    """The first in the queue stands for a client that has waited for long, or an older release."""
    with ServerProcess(tmp_path) as server, ThreadPoolExecutor() as pool:
        server.write_license(F="permanent 1")
        server.start()
        with Client(server.servername) as client:
            holder = client.checkout("F")
            first_id = server.checkout(queue=True).body["id"]
            is_queued = threading.Event()
            second = pool.submit(
                client.checkout, "F", wait=WAIT_TIMEOUT_S, on_event=lambda _: is_queued.set()
            )
            assert is_queued.wait(WAIT_TIMEOUT_S)
            holder.checkin()
            assert not wait([second], timeout=0.7).done
            assert server.checkout(first_id, queue=True).status in (200, 201)
            server.checkin(first_id)
            assert second.result(WAIT_TIMEOUT_S).valid

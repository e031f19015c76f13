"""A lost lease queues at a real server, with real threads, an event loop and a fork."""

import asyncio
import os
import shutil
import subprocess
import sys

import pytest

from palclient import AsyncClient, Lost, Waiting
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, new_checkout_id

pytestmark = pytest.mark.real

FORK_WHILE_QUEUED = """
import os
from palclient.client.sessions.waiting_calls import get_waiting_calls

get_waiting_calls().mark_queued("another thread's checkout", "F")
if os.fork():
    os.wait()
print(len(get_waiting_calls().queued_features))
"""


@pytest.mark.long
def test_async_lease_queues_and_makes_way_for_own_checkout(server):
    server.write_license(F="permanent 1")
    server.start("--ttl", "3")
    servername = f"{server.port}@{HOST}"
    events = []
    checkout_events = []
    rival_id = new_checkout_id()

    def is_queued_with_rival():
        server.checkout(rival_id, queue=True)
        return Waiting in map(type, events)

    def lose_seat():
        server.kill()
        shutil.rmtree(server.state_dir)
        server.options_file.write_text("RESERVE 1 F USER absent\n")
        server.start("--ttl", "3")
        wait_until(is_queued_with_rival, "the lease queues")
        server.checkin(rival_id)

    def free_seat():
        wait_until(lambda: checkout_events, "the checkout queues")
        server.options_file.write_text("# No rules.")
        server.run_command("reread")

    async def run_application():
        async with AsyncClient(servername) as client, AsyncClient(servername) as other_client:
            lost_lease = await client.checkout("F", on_event=events.append)
            await asyncio.to_thread(lose_seat)
            lease, _ = await asyncio.gather(
                other_client.checkout("F", wait=WAIT_TIMEOUT_S, on_event=checkout_events.append),
                asyncio.to_thread(free_seat),
            )
            assert lease.valid
            assert not lost_lease.valid

    asyncio.run(run_application())
    kinds = [type(event) for event in events]
    assert kinds.count(Lost) == 1
    assert kinds.index(Lost) < kinds.index(Waiting)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="POSIX only: fork")
def test_forked_child_forgets_queued_calls_of_parent():
    """Otherwise, the child's lost leases would make way for them forever."""
    command = [sys.executable, "-c", FORK_WHILE_QUEUED]
    output = subprocess.check_output(command, text=True, timeout=WAIT_TIMEOUT_S)

    assert output.split() == ["0", "1"]

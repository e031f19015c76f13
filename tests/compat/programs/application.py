"""Exercise a client against the servers in ``t.ini``, which have three seats of F.

Prints "holding", then expects its lease to survive a failover or restart. The arguments are the
publisher keys.
"""

import asyncio
import sys
import time
from pathlib import Path

import palclient

# Append, so that the current packages do not shadow the release's.
sys.path.append(str(Path(__file__).parents[3]))
from tests.support.processes.children import wait_until

key_options = {"publisher_keys": sys.argv[1:]} if sys.argv[1:] else {}
client = palclient.Client(ini="t.ini", timeout=30, reacquire="never", **key_options)


def checkout_denial(feature, **arguments):
    """Attempt a checkout, and return the denial's class and error code, or None if granted."""
    try:
        client.checkout(feature, **arguments)
    except palclient.CheckoutDenied as error:
        return type(error), error.code
    return None


async def checkout_last_seat_async():
    """Wait for the seat, because an earlier checkout that timed out may still be in the queue."""
    async with palclient.acheckout("F", ini="t.ini", timeout=30, wait=30, **key_options) as lease:
        assert lease.valid


with client:
    with client.checkout("F", count=2) as lease:
        grant = lease.grant
        (pool,) = client.usage()
        assert (pool.total, pool.in_use, [holder.count for holder in pool.holders]) == (3, 2, [2])
        assert checkout_denial("F", count=2) == (palclient.SeatsTaken, -4)
        assert checkout_denial("F", count=2, wait=0.2) == (palclient.SeatsTaken, -4)
        # With keys, only a server with a license for X may deny it.
        assert key_options or checkout_denial("X") == (palclient.CheckoutDenied, -5)
        asyncio.run(checkout_last_seat_async())
        sys.stdout.write("holding\n")
        sys.stdout.flush()
        wait_until(lambda: getattr(client.status().master, "term", 0) > grant.term, "a term", 60)
        expires_at = time.monotonic() + lease.expires_in()
        wait_until(
            lambda: time.monotonic() + lease.expires_in() > expires_at + 0.5, "a renewal", 60
        )
        assert (lease.valid, lease.grant.seq) == (True, grant.seq)
    if key_options:
        assert client.borrow("F", for_s=3600).problem == ""
        with client.checkout("F", offline="prefer") as lease:
            assert lease.is_borrowed
        client.return_borrowed("F")
    wait_until(lambda: client.usage()[0].in_use == 0, "all seats are back")

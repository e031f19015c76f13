"""Use the three seats of F at the servers of ``t.ini``. The arguments are the publisher's keys.

Prints a line while it holds seats, and then expects to keep them into a later term.
"""

import asyncio
import sys
import time
from pathlib import Path

import palclient

# At the end, where it hides no package of a release.
sys.path.append(str(Path(__file__).parents[3]))
from tests.support.processes.children import wait_until

signed = {"publisher_keys": sys.argv[1:]} if sys.argv[1:] else {}
client = palclient.Client(ini="t.ini", timeout=30, reacquire="never", **signed)


def denial(feature, **arguments):
    """Return the class and number of the error of a checkout."""
    try:
        client.checkout(feature, **arguments)
    except palclient.CheckoutDenied as error:
        return type(error), error.code
    return None


async def on_a_loop():
    """Take the last seat. The checkout that waited may not have left the queue yet."""
    async with palclient.acheckout("F", ini="t.ini", timeout=30, wait=30, **signed) as last:
        assert last.valid


with client:
    with client.checkout("F", count=2) as lease:
        grant = lease.grant
        (pool,) = client.usage()
        assert (pool.total, pool.in_use, [each.count for each in pool.holders]) == (3, 2, [2])
        assert denial("F", count=2) == (palclient.SeatsTaken, -4)
        assert denial("F", count=2, wait=0.2) == (palclient.SeatsTaken, -4)
        # With keys, only a server with a license for X may deny it.
        assert signed or denial("X") == (palclient.CheckoutDenied, -5)
        asyncio.run(on_a_loop())
        sys.stdout.write("holding\n")
        sys.stdout.flush()
        wait_until(lambda: getattr(client.status().master, "term", 0) > grant.term, "a term", 60)
        ends = time.monotonic() + lease.expires_in()
        wait_until(lambda: time.monotonic() + lease.expires_in() > ends + 0.5, "a renewal", 60)
        assert (lease.valid, lease.grant.seq) == (True, grant.seq)
    if signed:
        assert client.borrow("F", for_s=3600).problem == ""
        with client.checkout("F", offline="prefer") as lease:
            assert lease.is_borrowed
        client.return_borrowed("F")
    wait_until(lambda: client.usage()[0].in_use == 0, "all seats are back")

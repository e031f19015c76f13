"""The applications of one client machine, as a script.

Some hold every seat of POOL, one competes for them, and a new one checks out SPARE every second.
Each line of output is an event: its kind, a `time.monotonic` value, and any details.
"""

import os
import sys
import threading
import time
from contextlib import suppress

from palclient import Client, PalError
from palclient.core.wire import protocol

MAX_RUN_TIME_S = 900


def report(kind, at, detail=""):
    """Print an event in a single write, so that the lines of different threads do not mix."""
    os.write(1, f"{kind} {at:.2f} {detail!r}\n".encode())


def omit_relay_header():
    """Imitate a client that does not implement relaying, which the protocol makes optional."""
    make_request = protocol.HttpRequest

    def make_unrelayed_request(*, headers=(), **fields):
        return make_request(headers=tuple(pair for pair in headers if pair[0] != "Relay"), **fields)

    protocol.HttpRequest = make_unrelayed_request


def run_new_application(servers):
    """Check out a seat with a new client, and report the granting master or the error."""
    started_at = time.monotonic()
    try:
        with Client(servers) as client, client.checkout("SPARE") as lease:
            report("granted", time.monotonic(), (lease.master.host, lease.term))
            report("start-of-granted", started_at)
    except PalError as error:
        report("failed", time.monotonic(), str(error))
        report("start-of-failed", started_at)


def compete(servers):
    """Keep requesting a seat of the full pool, and report any grant, which exceeds the license."""
    with Client(servers) as client:
        for _ in range(MAX_RUN_TIME_S):
            with suppress(PalError), client.checkout("POOL"):
                report("overdrawn", time.monotonic())
            time.sleep(1)


def main(servers, seats):
    """Hold ``seats`` seats. Every second, try a new checkout and report the state of the leases."""
    clients = [Client(servers, reacquire="never", timeout=60) for _ in range(seats)]
    leases = [client.checkout("POOL") for client in clients]
    # Keep requesting one more seat from the full pool, to detect double grants.
    if leases:
        threading.Thread(target=compete, args=[servers], daemon=True).start()

    for _ in range(MAX_RUN_TIME_S):
        threading.Thread(target=run_new_application, args=[servers], daemon=True).start()
        now = time.monotonic()
        for lease in [lease for lease in leases if not lease.valid]:
            leases.remove(lease)
            report("lost", now)
        if leases:
            report("held-until", now + min(lease.expires_in() for lease in leases))
        time.sleep(1)


if __name__ == "__main__":
    if "--no-relay" in sys.argv:
        omit_relay_header()
    main(sys.argv[1], int(sys.argv[2]))

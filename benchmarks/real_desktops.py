"""Real clients for ``outage.py``, on today's palclient or on that of a release.

They take their seats, and print ``ready``. After a line of input they wait until each lease has
been renewed or lost, and print how many were ever lost.
"""

import sys
import time

from palclient import Client

LIMIT_S = 900


def main(servername, ca_file, publisher_key, number, pause_s):
    """Run ``number`` clients, which begin ``pause_s`` seconds apart."""
    lost, clients, leases = set(), [], []

    def note(event):
        if type(event).__name__ == "Lost":
            lost.add(event.lease_id)

    for _ in range(int(number)):
        settings = {"tls": ca_file, "publisher_keys": [publisher_key], "reacquire": "never"}
        clients.append(Client(servername, timeout=120, on_event=note, **settings))
        leases.append(clients[-1].checkout("X"))
        time.sleep(float(pause_s))
    print("ready", flush=True)
    sys.stdin.readline()
    before, deadline = [each.counters.renewals for each in clients], time.monotonic() + LIMIT_S
    for client, lease, renewals in zip(clients, leases, before, strict=True):
        while client.counters.renewals == renewals and lease.id not in lost:
            assert time.monotonic() < deadline
            time.sleep(0.5)
    print(len(lost), flush=True)
    sys.stdin.readline()


if __name__ == "__main__":
    main(*sys.argv[1:])

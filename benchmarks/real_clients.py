"""Real clients for ``outage.py``, running the current palclient or the latest release.

The process checks out its seats and prints ``ready``. After a line on stdin, it waits until every
lease has been renewed or lost, and prints the number lost.
"""

import sys
import time

from palclient import Client

RECOVERY_TIMEOUT_S = 900


def main(servername, ca_file, publisher_key, client_count, pause_s):
    """Hold one seat per client through an outage, and print how many leases were lost."""
    lost_ids = set()
    clients = []
    leases = []

    def record_loss(event):
        if type(event).__name__ == "Lost":
            lost_ids.add(event.lease_id)

    for _ in range(int(client_count)):
        settings = {"tls": ca_file, "publisher_keys": [publisher_key], "reacquire": "never"}
        clients.append(Client(servername, timeout=120, on_event=record_loss, **settings))
        leases.append(clients[-1].checkout("X"))
        time.sleep(float(pause_s))
    print("ready", flush=True)

    sys.stdin.readline()  # Wait until the master has been killed.

    # Wait until each lease has been either renewed or lost.
    renewals_before = [client.counters.renewals for client in clients]
    deadline = time.monotonic() + RECOVERY_TIMEOUT_S
    for client, lease, renewals in zip(clients, leases, renewals_before, strict=True):
        while client.counters.renewals == renewals and lease.id not in lost_ids:
            assert time.monotonic() < deadline
            time.sleep(0.5)
    print(len(lost_ids), flush=True)
    # Keep the seats until the benchmark stops this process.
    sys.stdin.readline()


if __name__ == "__main__":
    main(*sys.argv[1:])

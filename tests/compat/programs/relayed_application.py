"""Send each kind of request that a standby relays. The servers have one seat of F.

Arguments: SERVERNAME PUBLISHER_KEY
"""

import sys
from contextlib import suppress
from pathlib import Path

import palclient

# Append, so that the current packages do not shadow the release's.
sys.path.append(str(Path(__file__).parents[3]))
from tests.support.processes.children import wait_until

servername, key = sys.argv[1:]
holder = palclient.Holder(user="usér", host="pc1")
with palclient.Client(servername, publisher_keys=[key], holder=holder, timeout=60) as client:
    with client.checkout("F"):
        wait_until(lambda: client.counters.renewals, "a renewal", 60)
        assert client.usage()[0].in_use == 1
        with suppress(palclient.SeatsTaken):
            client.checkout("F")
            sys.exit("The seat was granted twice.")
    wait_until(lambda: client.usage()[0].in_use == 0, "the check-in")

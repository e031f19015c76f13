"""Repeatedly kill a server under load, and check that it preserves all acknowledged grants."""

import random
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException

from tests.support.processes.children import wait_until
from tests.support.processes.servers import new_checkout_id

SEATS = 20
CLIENTS = 8


class GrantTracker:
    """Generates load, and tracks the acknowledged grants that have not been checked in."""

    def __init__(self, server):
        self.server = server
        self.counts = Counter()
        self.held = {}  # checkout ID -> (request fields, sequence number)
        self.unacknowledged_ids = set()
        self.seen_seqs = set()
        self.lock = threading.Lock()

    def run_client(self, seed):
        """Check out, borrow and check in seats at random until the server is killed."""
        rng = random.Random(seed)
        with suppress(OSError, HTTPException):
            while True:
                fields = {"count": rng.choice([1, 1, 3])} | rng.choice([{}, {"for_s": 3600}])
                if not self._try_checkout(new_checkout_id(), fields):
                    self._checkin_random_grant(rng)

    def verify_after_restart(self):
        """Count a loss for each grant that the server forgot, and for a wrong seat total."""
        # Requests that the kill interrupted may or may not have taken effect.
        while self.unacknowledged_ids:
            assert self.server.checkin(self.unacknowledged_ids.pop()).status == 200
        for checkout_id, (fields, seq) in self.held.items():
            response = self.server.checkout(checkout_id, **fields)
            self.counts["checked"] += 1
            self.counts["lost"] += (response.status, response.body.get("seq")) != (200, seq)
        self.counts["lost"] += self.server.pool()["in_use"] != self._held_seat_count()

    def _held_seat_count(self):
        return sum(fields["count"] for fields, _ in self.held.values())

    def _try_checkout(self, checkout_id, fields):
        """Request seats, record any grant or over-issue, and return whether they were granted."""
        # If the server is killed during the request, the ID stays in this set.
        self.unacknowledged_ids.add(checkout_id)
        response = self.server.checkout(checkout_id, **fields)
        self.unacknowledged_ids.remove(checkout_id)
        assert response.status in {201, 409}, response
        if response.status == 201:
            with self.lock:
                seq = response.body["seq"]
                self.held[checkout_id] = fields, seq
                self.counts["granted"] += 1
                # A reused sequence number also counts as an over-issue.
                self.counts["over-issued"] += (
                    self._held_seat_count() > SEATS or seq in self.seen_seqs
                )
                self.seen_seqs.add(seq)
        return response.status == 201

    def _checkin_random_grant(self, rng):
        """Check in a random grant, but leave at least one held for the check after the restart."""
        with self.lock:
            if len(self.held) < 2:
                return
            checkout_id = rng.choice(list(self.held))
            del self.held[checkout_id]
        self.unacknowledged_ids.add(checkout_id)
        assert self.server.checkin(checkout_id).body["returned"]
        self.unacknowledged_ids.remove(checkout_id)


def kill_under_load(server, kill_count):
    """Repeatedly kill and restart the server while clients check seats out and in.

    Returns the grant counts ``granted``, ``checked``, ``lost`` and ``over-issued``.
    """
    server.write_license(F=f"permanent {SEATS} BORROW=24")
    tracker = GrantTracker(server.start(discard_log=True))
    rng = random.Random(kill_count)
    with ThreadPoolExecutor(CLIENTS) as pool:
        for _ in range(kill_count):
            target_grants = tracker.counts["granted"] + SEATS
            clients = [pool.submit(tracker.run_client, rng.random()) for _ in range(CLIENTS)]
            try:
                wait_until(
                    lambda target_grants=target_grants: tracker.counts["granted"] >= target_grants,
                    "the load",
                )
                time.sleep(rng.uniform(0, 0.02))
            finally:
                server.kill()
            for client in clients:
                client.result()
            server.start(discard_log=True)
            tracker.verify_after_restart()
    return tracker.counts

"""Kill a single server under load, and compare what it knows with what it has acknowledged."""

import random
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException

from tests.support.processes.children import wait_until
from tests.support.processes.servers import new_checkout_id

SEATS, CLIENTS = 20, 8


class Ledger:
    """The grants that were acknowledged, and whose return has not been sent."""

    def __init__(self, server):
        self.server, self.found = server, Counter()
        self.held, self.in_doubt, self.numbers = {}, set(), set()
        self.lock = threading.Lock()

    def work(self, seed):
        """Take and return seats until the server is gone."""
        chance = random.Random(seed)
        with suppress(OSError, HTTPException):
            while True:
                asked = {"count": chance.choice([1, 1, 3])} | chance.choice([{}, {"for_s": 3600}])
                if not self._take(new_checkout_id(), asked):
                    self._give_back(chance)

    def check(self):
        """After a restart: each grant is known with its seq, and no other seat is taken."""
        while self.in_doubt:
            assert self.server.checkin(self.in_doubt.pop()).status == 200
        for checkout_id, (asked, seq) in self.held.items():
            answer = self.server.checkout(checkout_id, **asked)
            self.found["checked"] += 1
            self.found["lost"] += (answer.status, answer.body.get("seq")) != (200, seq)
        self.found["lost"] += self.server.pool()["in_use"] != self._seats()

    def _seats(self):
        return sum(asked["count"] for asked, _ in self.held.values())

    def _take(self, checkout_id, asked):
        self.in_doubt.add(checkout_id)
        answer = self.server.checkout(checkout_id, **asked)
        self.in_doubt.remove(checkout_id)
        assert answer.status in {201, 409}, answer
        if answer.status == 201:
            with self.lock:
                seq = answer.body["seq"]
                self.held[checkout_id] = asked, seq
                self.found["granted"] += 1
                self.found["over-issued"] += self._seats() > SEATS or seq in self.numbers
                self.numbers.add(seq)
        return answer.status == 201

    def _give_back(self, chance):
        with self.lock:
            if len(self.held) < 2:
                return
            checkout_id = chance.choice(list(self.held))
            del self.held[checkout_id]
        self.in_doubt.add(checkout_id)
        assert self.server.checkin(checkout_id).body["returned"]
        self.in_doubt.remove(checkout_id)


def kill_under_load(server, kills):
    """Return how many grants were ``granted``, ``checked``, ``lost`` and ``over-issued``."""
    server.write_license(F=f"permanent {SEATS} BORROW=24")
    ledger, chance = Ledger(server.start(discard_log=True)), random.Random(kills)
    with ThreadPoolExecutor(CLIENTS) as pool:
        for _ in range(kills):
            wanted = ledger.found["granted"] + SEATS
            clients = [pool.submit(ledger.work, chance.random()) for _ in range(CLIENTS)]
            try:
                wait_until(lambda wanted=wanted: ledger.found["granted"] >= wanted, "the load")
                time.sleep(chance.uniform(0, 0.02))
            finally:
                server.kill()
            for client in clients:
                client.result()
            server.start(discard_log=True)
            ledger.check()
    return ledger.found

"""Monitor a triad from outside for two simultaneous masters and for lost grants."""

import json
import threading
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from typing import NamedTuple

from palclient.platforms.clock import monotonic
from tests.support.processes.servers import new_checkout_id
from tests.system.chaos.checkers import Violation

FEATURE = "WITNESS"
SEATS = 100_000
POLL_INTERVAL_S = 0.1
BORROW_FIELDS = {"feature": FEATURE, "for_s": 86_400}


class MasterClaim(NamedTuple):
    """A server reported being the master at some time between ``requested_at`` and ``at_s``."""

    term: int
    at_s: float
    requested_at: float
    role: str


def find_split_brain(claims):
    """Yield a violation if two servers claim one term, or one serves after a later term began."""
    first_claim_by_term = {}
    for claim in sorted(claims):
        first_claim_by_term.setdefault(claim.term, claim)
    for claim in claims:
        for other in first_claim_by_term.values():
            is_superseded = other.term > claim.term and other.at_s < claim.requested_at
            if other.role != claim.role and (is_superseded or other.term == claim.term):
                yield Violation("two masters", f"{claim} and {other}")


class TriadMonitor:
    """Polls each server's status, and keeps borrowing seats.

    Unlike held seats, borrowed seats are never reclaimed by a client, which would hide a lost
    grant.
    """

    def __init__(self, nodes):
        """Start two threads per server: one records its claims to be master, one borrows seats."""
        self.claims = []
        self._grants = []
        self._stop = threading.Event()
        self._threads = [
            threading.Thread(target=self._poll_until_stopped, args=(probe, node), daemon=True)
            for node in nodes
            for probe in (self._record_master_claim, self._borrow_seat)
        ]
        for thread in self._threads:
            thread.start()

    def close(self):
        """Stop the polling threads."""
        self._stop.set()
        for thread in self._threads:
            thread.join(60)

    def named(self, _name):
        """Return the first master claim of each term.

        `ChaosController` calls this in place of a fake triad's ``journal.named("serving")``.
        """
        return sorted({claim.term: claim for claim in reversed(self.claims[:])}.values())

    def collect_violations(self, send_to_master):
        """Yield a violation for each split brain or forgotten borrowed seat since the last call.

        Then return the seats that the monitor borrowed.
        """
        claims, self.claims = self.claims, []
        grants, self._grants = self._grants, []
        yield from find_split_brain(claims)
        for grant in grants:
            # Repeating a request that the master remembers gives the same sequence number.
            repeated = send_to_master(
                lambda master, grant=grant: master.checkout(grant["id"], **BORROW_FIELDS)
            )
            if repeated.body.get("seq") != grant["seq"]:
                yield Violation("forgotten", f"{grant} became {repeated.body}")

        # A batch check-in takes at most 1,000 IDs. An unused ID keeps it from being empty.
        ids = {"ids": [grant["id"] for grant in grants[:1000]] or [new_checkout_id()]}
        send_to_master(lambda master: master.request("POST", "/v1/returns", ids))

    def _poll_until_stopped(self, probe, node):
        while not self._stop.wait(POLL_INTERVAL_S):
            with suppress(OSError, HTTPException):
                probe(node)

    def _record_master_claim(self, node):
        # The timeout is short, so that a frozen server responds to a recent request on resuming.
        with closing(HTTPConnection(node.host, node.port, 0.5)) as connection:
            requested_at = monotonic()
            connection.request("GET", "/v1/status")
            status = json.load(connection.getresponse())
        if status["state"] == "master":
            self.claims.append(MasterClaim(status["term"], monotonic(), requested_at, node.role))

    def _borrow_seat(self, node):
        response = node.checkout(**BORROW_FIELDS)
        if response.status == 201:
            self._grants.append(response.body)

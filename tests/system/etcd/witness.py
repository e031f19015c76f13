"""Watch a triad from outside: who says that it is master, and which grants were acknowledged."""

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
PAUSE_S = 0.1
BORROW = {"feature": FEATURE, "for_s": 86_400}


class Claim(NamedTuple):
    """A server was master at some instant from ``asked_at`` to ``at_s``."""

    term: int
    at_s: float
    asked_at: float
    role: str


def two_masters(claims):
    """T7: a term has one master, which serves no more once a later one has served."""
    first = {}
    for claim in sorted(claims):
        first.setdefault(claim.term, claim)
    for claim in claims:
        for other in first.values():
            is_late = other.term > claim.term and other.at_s < claim.asked_at
            if other.role != claim.role and (is_late or other.term == claim.term):
                yield Violation("two masters", f"{claim} and {other}")


class Witness:
    """Asks each server for its status, and borrows seats: no client would claim those again."""

    def __init__(self, nodes):
        self.claims, self._grants = [], []
        self._stop = threading.Event()
        self._threads = [
            threading.Thread(target=self._repeat, args=(ask, node), daemon=True)
            for node in nodes
            for ask in (self._ask_status, self._borrow)
        ]
        for thread in self._threads:
            thread.start()

    def close(self):
        """Stop asking."""
        self._stop.set()
        for thread in self._threads:
            thread.join(60)

    def named(self, _name):
        """Return the first sign of each term, as the journal of a fake triad has ``serving``."""
        return sorted({claim.term: claim for claim in reversed(self.claims[:])}.values())

    def verdicts(self, send_to_master):
        """Judge what was seen since the last call, and return the seats."""
        claims, self.claims = self.claims, []
        grants, self._grants = self._grants, []
        yield from two_masters(claims)
        for grant in grants:
            again = send_to_master(
                lambda master, grant=grant: master.checkout(grant["id"], **BORROW)
            )
            if again.body.get("seq") != grant["seq"]:
                yield Violation("forgotten", f"{grant} became {again.body}")
        ids = {"ids": [grant["id"] for grant in grants[:1000]] or [new_checkout_id()]}
        send_to_master(lambda master: master.request("POST", "/v1/returns", ids))

    def _repeat(self, ask, node):
        while not self._stop.wait(PAUSE_S):
            with suppress(OSError, HTTPException):
                ask(node)

    def _ask_status(self, node):
        # A short timeout, so that a frozen server wakes up to a recent question.
        with closing(HTTPConnection(node.host, node.port, 0.5)) as connection:
            asked_at = monotonic()
            connection.request("GET", "/v1/status")
            status = json.load(connection.getresponse())
        if status["state"] == "master":
            self.claims.append(Claim(status["term"], monotonic(), asked_at, node.role))

    def _borrow(self, node):
        answer = node.checkout(**BORROW)
        if answer.status == 201:
            self._grants.append(answer.body)

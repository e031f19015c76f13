"""End a loan, and let the running lease keep its seats."""

from __future__ import annotations

from math import inf

from palclient import logs
from palclient.client.following import take_new_key
from palclient.client.loans.files import StoredSeat
from palclient.client.loans.lease_change import LeaseChange
from palclient.client.loans.requests import LoanServers, explain_failure
from palclient.client.origin import Move
from palclient.client.session import Session
from palclient.core.borrowing import TakeBackRequest, TakenBack
from palclient.core.flow import Flow
from palclient.core.lease_table import LeaseRecord
from palclient.core.protocol import UNAUTHORIZED, Problem
from palclient.core.server_selection import Served, Unanswered
from palclient.errors import PalError
from palclient.platforms.clock import monotonic

NOT_RETURNED = "its loan must be returned before it can ask for a seat, and no master answers"


class TakeBack:
    """Turns a loan back into ordinary seats of a running lease.

    A plain return of the loan would free the seats while the lease is still valid. So one request
    ends the loan and asks for its seats. Until the answer comes, the loan's file is unusable and
    locked, so that no other program returns the loan either.
    """

    def __init__(self, session: Session, record: LeaseRecord, stored: StoredSeat) -> None:
        self._session, self._record, self._stored = session, record, stored
        self._seat = stored.seat
        self.move: Move = Move(record, session, lambda: self._is_wanted, keeps_id=True)
        self._request = TakeBackRequest(checkout=self.move.request, replaces=self._seat.id)
        self._was_asked = self._is_suspended = self._is_done = False

    @property
    def _is_wanted(self) -> bool:
        """Whether the lease still wants the loan's seats as ordinary ones.

        It does not if it was checked in, or has got another source or checkout id meanwhile.
        """
        return self._session.leases.is_at_servers(self._record.id) and self.move.has_lease_id

    def attempt(self, servers: LoanServers) -> Flow[None]:
        """End the loan, and remove its files. Raises PalError if no master answers."""
        if self._was_asked or not self._is_wanted or not (yield from self._ask(servers)):
            try:
                yield from servers.give_back(self._seat.id, self._seat.feature)
            except PalError:
                if self._is_suspended and self._is_wanted:
                    leases, record = self._session.leases, self._record
                    leases.refuse_claim(record, NOT_RETURNED, now=monotonic(), is_final=True)
                raise
        self._is_done = True
        self._stored.remove()
        self._session.returns.requested.discard(self._seat.id)

    def _ask(self, servers: LoanServers) -> Flow[bool]:
        """Ask the master to end the loan and give its seats to the lease; True if the loan ended.

        If the result is False, the caller must give the loan back with a plain return.
        """
        leases, record = self._session.leases, self._record
        ended = yield from self.move.send(servers.ask(self._request))
        reply = ended.reply if isinstance(ended, Served) else None
        is_refused = isinstance(reply, Problem) and reply.name == UNAUTHORIZED
        if is_refused and (yield from take_new_key(record)):
            ended = yield from self.move.send(servers.ask(self._request))
        if isinstance(ended, Unanswered):
            raise explain_failure(self._request, ended)
        self._was_asked = True
        if isinstance(ended.reply, TakenBack):
            if not self.move.adopt(ended.reply.granted.grant, ended.sent_at):
                self.move.close()
            # A loan that was never confirmed may still arrive, and take the seats of the lease.
            if ended.reply.has_replaced or self._seat.answer:
                return ended.reply.has_replaced
        if self._is_wanted:
            self._is_suspended = True
            leases.suspend(record, claim_at=inf)
            logs.write(
                "warning",
                "%s: the license server has not handed the borrowed seat over to the lease, which"
                " servers older than 0.4.0 cannot do. The lease is not valid until the loan is"
                " returned and it has a seat again; another user may get that seat first.",
                self._seat.feature,
            )
        return False

    def repeat_in_background(self, change: LeaseChange) -> None:
        """Have the renewal thread repeat `attempt` until a master answers, and then call `end`."""
        # A client that closes returns these ids, after it has ended its leases.
        self._session.returns.requested.add(self._seat.id)
        change.finish_in_background(self.attempt, self.end)

    def end(self) -> None:
        """Unlock the loan's files. If the lease did not get the loan's seats, start its claim."""
        must_claim = self._is_suspended or not self._is_done
        if must_claim and not self._session.is_foreign and self._is_wanted:
            # Before the files are unlocked: another program may then return the loan.
            self._session.leases.suspend(self._record, claim_at=-inf)
        self.move.close()
        self._stored.release()

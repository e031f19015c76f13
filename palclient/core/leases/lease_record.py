"""The client-side state of one lease."""

from __future__ import annotations

from math import inf
from typing import Protocol

from palclient.core.flow import Flow
from palclient.core.lease_timing import valid_until
from palclient.core.leases.lease_states import TRANSITIONS, LeaseEvent, LeasePhase
from palclient.core.wire.protocol import CheckoutRequest
from palclient.errors import PalError
from palclient.models import Grant, LeaseState

RENEWABLE = (LeasePhase.HELD, LeasePhase.SUSPECT)


class LeaseHooks(Protocol):
    """The calls through which a lease finds another source. Make them without the table's lock."""

    def prepare_claim(self, record: LeaseRecord, now: float) -> Flow[tuple[bool, float]]:
        """Return whether to send the lease's claim now, and the current time."""

    def on_feature_unlicensed(self, record: LeaseRecord) -> None:
        """React to servers that have no license for the lease's feature. Must not block."""

    def on_borrow_expiring(self, record: LeaseRecord) -> None:
        """Unschedule the claim, and start replacing the lease's borrowed seat."""

    def switch_to_offline_source(self, record: LeaseRecord) -> None:
        """Switch the lease to a node-locked license, borrowed seat or trial, if there is one."""


class LeaseRecord:
    """The state of one lease: its grant, its deadlines, and how to reclaim its seats.

    Only `LeaseTable` modifies a record, under its lock; tests/project/test_architecture.py enforces
    this. The exceptions are ``touched_at`` and ``busy_count``, which track user activity.

    Attributes:
        id: The permanent ID seen by the application. Servers use ``grant.id``, which is replaced
            whenever the lease releases its seats.
        returned_id: The checkout ID whose seats were last released. Cleared by the next claim.
        confirmed_at: When the client sent the last checkout or renewal that a master confirmed.
        touched_at: When the user was last active; ``inf`` if activity is not reported.
        last_claim_at: When a claim last failed, or the seats were released.
        denial: Why the master denied the last claim, such as "seats-taken".
        reacquire: Whether to keep reclaiming seats after the lease is lost.
        may_borrow: Whether the lease may switch to a borrowed seat instead of being lost.
        borrow_operation: The borrow, extend or return operation in progress, if any.
        busy_count: The number of active ``lease.busy()`` blocks, which suspend the idle timeout.
        error: Why the servers last granted no seat; None once they have granted one.
        claim_pending: Whether a claim may have left seats or a queue entry on a server. If so,
            ``grant.id`` must be checked in when the lease is closed.
        is_stalled: Whether a lost lease expired because the process was not running.
        joins_queue: Whether claims always queue, as after an idle timeout.
        is_contended: Whether claims queue because others were queued; see `queue_policy`.
        context: Provides fallback sources; None if the lease can only use its servers.
    """

    # Slots save memory: a client may hold ten thousand leases.
    __slots__ = (
        "borrow_operation",
        "busy_count",
        "claim_at",
        "claim_pending",
        "confirmed_at",
        "context",
        "count",
        "denial",
        "error",
        "grant",
        "holder",
        "id",
        "is_contended",
        "is_stalled",
        "joins_queue",
        "last_claim_at",
        "lost_reason",
        "may_borrow",
        "phase",
        "reacquire",
        "renew_at",
        "requested_ttl_s",
        "returned_id",
        "suspect_at",
        "touched_at",
        "ttl_s",
        "valid_until",
        "version",
    )

    def __init__(
        self,
        grant: Grant,
        request: CheckoutRequest,
        *,
        sent_at: float,
        reacquire: bool = False,
        may_borrow: bool = False,
        lease_id: str = "",
        context: LeaseHooks | None = None,
        until: float | None = None,
        error: PalError | None = None,
    ) -> None:
        """Create the record for a newly granted lease.

        The lease is valid for the grant's TTL from ``sent_at``. A borrowed seat or node-locked
        license has a fixed expiry instead, which is passed as ``until``.
        """
        self.id = lease_id or grant.id
        self.returned_id = ""
        # Request fields that are not in the grant but are needed to reclaim the seats.
        self.version = request.version
        self.holder = request.holder
        self.count = request.count
        self.requested_ttl_s = request.ttl_s
        self.reacquire = reacquire
        self.may_borrow = may_borrow
        self.borrow_operation: object = None
        self.touched_at = inf
        self.last_claim_at = 0.0
        self.busy_count = 0
        self.claim_pending = False
        self.joins_queue = False
        self.is_contended = False
        self.is_stalled = False
        self.error = error
        self.context = context
        self.phase = LeasePhase.HELD
        self.lost_reason = ""
        self.denial = ""
        self.claim_at = 0.0
        self.renew_at = sent_at
        self.suspect_at = sent_at
        self.set_grant(grant, sent_at=sent_at)
        if until is not None:
            self.valid_until = until

    def copy_as_returned(self) -> LeaseRecord:
        """Return a copy in the RETURNED state that belongs to no lease table."""
        copy = LeaseRecord(
            self.grant, self.build_claim_request(), sent_at=self.confirmed_at, lease_id=self.id
        )
        copy.transition(LeaseEvent.RETURNED)
        return copy

    def set_grant(self, grant: Grant, *, sent_at: float) -> None:
        """Store a grant, and start its TTL from when its request was sent."""
        self.grant = grant
        self.confirm(sent_at, grant.ttl_s, grant.waited_s)

    def confirm(self, sent_at: float, ttl_s: float, waited_s: float) -> None:
        """Extend the lease after a master confirms a checkout or renewal sent at ``sent_at``.

        ``waited_s`` is how long the request waited at the server before the TTL started.
        """
        # Count from the send time: the master starts its TTL later, so the client expires first.
        self.confirmed_at = sent_at
        self.ttl_s = ttl_s
        self.valid_until = valid_until(sent_at, ttl_s, waited_s)

    def build_claim_request(self) -> CheckoutRequest:
        """Build the checkout request that reclaims this lease's seats."""
        grant = self.grant
        return CheckoutRequest(
            id=grant.id,
            feature=grant.feature,
            version=self.version,
            count=self.count,
            holder=self.holder,
            nonce=grant.nonce,
            ttl_s=self.requested_ttl_s,
            # Cite the previous grant, unless it came from a license file instead of a server.
            reclaim=None if grant.is_local else grant,
        )

    @property
    def accepts_borrowed_seat(self) -> bool:
        """Whether the checkout allowed a borrowed seat, or the lease already has one."""
        return self.may_borrow or bool(self.grant.borrowed_until)

    @property
    def is_removed(self) -> bool:
        """Whether the master has rejected the checkout ID for good, as after a removal."""
        return self.denial == "id-returned"

    @property
    def idle_at(self) -> float:
        """When the lease becomes idle without further user activity; ``inf`` for never."""
        idle_s = self.grant.idle_s
        return self.touched_at + idle_s if idle_s and not self.busy_count else inf

    def is_valid(self, now: float) -> bool:
        """Return whether the lease holds its seats at ``now``.

        The result is correct even if no background thread has marked the lease as lost yet.
        """
        return self.phase in RENEWABLE and now < self.valid_until

    def state(self, now: float) -> LeaseState:
        """Return the state shown to the application, which is LOST once the lease expires."""
        if self.phase is LeasePhase.RETURNED:
            return LeaseState.RETURNED
        if not self.is_valid(now):
            return LeaseState.LOST
        return LeaseState.SUSPECT if self.phase is LeasePhase.SUSPECT else LeaseState.HELD

    def transition(self, event: LeaseEvent) -> None:
        """Apply ``event`` to the state machine. Raises KeyError for an illegal transition."""
        self.phase = TRANSITIONS[self.phase, event]

"""Decide when a lost lease waits in the servers' queue, although its application did not ask to.

Servers give each freed seat to a queued checkout, so a lease that only retries gets none while
others are queued. Such a *contended* lease queues too, unless that would leave seats idle or make
its process wait behind itself. Leases with ``joins_queue``, such as idle ones, are not affected.

Waiting could keep a suite's seat idle if the suite's seats are shared, if the feature has a LINGER
rule, or if the suite has seats that the lease cannot use, such as those of an older version.
"""

from __future__ import annotations

from palclient.core.failover.routing import MasterResponse
from palclient.core.leases.lease_record import LeaseRecord
from palclient.core.leases.lease_states import LeasePhase
from palclient.core.wire.protocol import ErrorReply

# A session's leases poll one at a time. With more, queue entries could expire between polls: they
# would hold up other clients without ever getting a seat.
MAX_CLAIMING_LEASES = 32
# The time for all leases to poll once, in polling intervals. A queue entry expires after three.
MAX_ROUND_INTERVALS = 2.5


class WaitingCalls:
    """The calls of one process that may be waiting for seats, keyed by the object that runs each.

    All of its clients share this object, so it relies on atomic dictionary operations.

    Attributes:
        queued_features: The feature of each checkout or ``refresh()`` that is queued.
        refreshing_leases: The lease ID of each running ``refresh()``.
    """

    def __init__(self) -> None:
        self.queued_features: dict[object, str] = {}
        self.refreshing_leases: dict[object, str] = {}


def should_join_queue(
    record: LeaseRecord, response: MasterResponse, calls: WaitingCalls, claiming_count: int
) -> bool:
    """Return whether a lease should queue, given the ``response`` to its last request for seats.

    ``claiming_count`` is the number of leases that its session is trying to reclaim.
    """
    reply = response.reply
    if not (isinstance(reply, ErrorReply) and reply.queued):
        return False
    is_reclaiming = record.phase is LeasePhase.LOST and record.reacquire
    # A request for several seats would keep the free ones idle until there are enough.
    if not is_reclaiming or record.count > 1 or record.joins_queue:
        return False
    round_s = claiming_count * (response.now - response.sent_at)
    can_keep_position = round_s <= MAX_ROUND_INTERVALS * (reply.retry_after_s or 0.0)
    return can_keep_position and not _would_obstruct(record, calls, claiming_count)


def should_leave_queue(record: LeaseRecord, calls: WaitingCalls, claiming_count: int) -> bool:
    """Return whether a contended lease must give up its position.

    It stays when everybody else has been served, or the next arrival would pass it again.
    """
    # A running ``refresh()`` shares the lease's checkout ID, which leaving would cancel.
    if record.joins_queue or record.id in tuple(calls.refreshing_leases.values()):
        return False
    return _would_obstruct(record, calls, claiming_count)


def _would_obstruct(record: LeaseRecord, calls: WaitingCalls, claiming_count: int) -> bool:
    is_process_queued = record.grant.feature in tuple(calls.queued_features.values())
    return is_process_queued or claiming_count > MAX_CLAIMING_LEASES

"""Explain why a lease that is reclaiming its seats has none yet."""

from __future__ import annotations

from palclient.core.error_messages import make_checkout_error, make_denial_error
from palclient.core.failover.routing import MasterResponse, MasterUnavailableResult
from palclient.core.wire.protocol import CheckoutRequest, QueuedReply
from palclient.errors import PalError

# Applications compare this start of ``LeaseLost.reason``, so it stays even if seats are free.
QUEUED_REASON_PREFIX = "all seats are taken; "
_CAUSE_SEPARATOR = ": "


def make_claim_error(
    request: CheckoutRequest, result: MasterResponse | MasterUnavailableResult
) -> PalError:
    """Build the error for a claim. A queued one is still waiting, so it has not timed out."""
    reply = result.reply if isinstance(result, MasterResponse) else None
    if isinstance(reply, QueuedReply) and reply.denial is not None:
        return make_denial_error(request, reply.denial)
    return make_checkout_error(request, result, master_responded=False)


def describe_queued_loss(reply: QueuedReply) -> str:
    """Return a queued lease's ``LeaseLost.reason``, with the cause unless the pool is full."""
    reason = f"{QUEUED_REASON_PREFIX}it is at place {reply.position} of {reply.of} in the queue"
    if reply.denial is None or reply.denial.message_key == "seats-taken":
        return reason
    return f"{reason}{_CAUSE_SEPARATOR}{reply.denial.description}"


def format_loss_reason(reason: str) -> str:
    """Return a ``LeaseLost.reason`` for display, without a prefix that its cause contradicts."""
    return reason.removeprefix(QUEUED_REASON_PREFIX) if _CAUSE_SEPARATOR in reason else reason

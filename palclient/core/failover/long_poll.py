"""Decide how long a node may delay its response while it waits for a master to be elected.

Long polling lets the client learn of a new master immediately during a failover.
``docs/reference/protocol.md`` describes the server side.
"""

from __future__ import annotations

from math import ceil, floor

from palclient.core.failover.attempt_log import RequestAttempt
from palclient.core.wire.protocol import MAX_LONG_POLL_S, ErrorReply, LongPoll

# A node that has not responded yet must do so at least this long before the deadline. The client
# then raises NoQuorum rather than NoServerReachable. A status request would double the load.
RESPONSE_MARGIN_S = 0.25


def choose_long_poll(
    remaining_s: float, *, after_term: int, has_responded: bool
) -> LongPoll | None:
    """Return a long poll that waits for a master elected after the term ``after_term``.

    The wait is a whole number of seconds; returns None if not even one fits in ``remaining_s``.
    """
    remaining_s = min(remaining_s, MAX_LONG_POLL_S + RESPONSE_MARGIN_S)
    # If the node has not responded yet, end the wait just before the deadline, so that its response
    # arrives in time to show that it is running.
    wait_s = ceil(remaining_s) if has_responded else floor(remaining_s - RESPONSE_MARGIN_S)
    wait_s = min(MAX_LONG_POLL_S, wait_s)
    return LongPoll(wait_s=wait_s, after_term=after_term) if wait_s >= 1 else None


def should_long_poll_again(
    attempt: RequestAttempt, problem: ErrorReply, now: float, *, failed_term: int
) -> bool:
    """Return whether to resend a refused request to the same node immediately, as a long poll.

    This only helps if the node is likely to wait for a new master rather than refuse again right
    away. ``failed_term`` is the highest election term whose master has failed.
    """
    long_poll = attempt.long_poll
    if problem.name == "not-master" and problem.master is not None:
        # The node names a master. It will wait for a new one only if we know that this master has
        # failed, and our previous request did not already say so.
        named_failed_master = problem.sender.term <= failed_term
        is_failure_unreported = long_poll is None or long_poll.after_term < failed_term
        return named_failed_master and is_failure_unreported
    # The node knows of no master. Resend, unless it ended the last long poll before half its time.
    return long_poll is None or now - attempt.started_at >= long_poll.wait_s / 2

"""Decide how long a node may park a request: hold it unanswered until there is a master.

During a failover, the client thus hears of the new master at once, without polling.
``docs/reference/protocol.md`` describes the node's side. Durations are in seconds.
"""

from __future__ import annotations

from math import ceil, floor

from palclient.core.attempt_log import Attempt
from palclient.core.protocol import MAX_PARK_S, Parking, Problem

# A node that has not answered yet must answer this long before the deadline.
ANSWER_MARGIN_S = 0.25


def choose_parking(remaining_s: float, *, after_term: int, has_answered: bool) -> Parking | None:
    """Return how long a node may park a request that has ``remaining_s`` left until its deadline.

    The result is None if that is less than a second. The node waits for a master whose term is
    above ``after_term``.

    ``has_answered`` says that the node has answered earlier in this search for the master. If it
    has not, it must answer before the deadline: with 10 s left, it may wait 9 s. The client can
    then report that the node runs but has no master, instead of reporting it as dead.
    """
    remaining_s = min(remaining_s, MAX_PARK_S + ANSWER_MARGIN_S)
    wait_s = min(
        MAX_PARK_S, ceil(remaining_s) if has_answered else floor(remaining_s - ANSWER_MARGIN_S)
    )
    return Parking(wait_s=wait_s, after_term=after_term) if wait_s >= 1 else None


def may_hold_again(attempt: Attempt, problem: Problem, now: float, *, failed_term: int) -> bool:
    """Return whether to park the request again at once at a node that answered with ``problem``.

    That is useful in three cases: the node was not allowed to hold the request; it held the request
    for at least half of the allowed time; or it named a master that the client has since seen fail.
    In any other case the node would refuse again at once, in a tight loop.

    Args:
        attempt: What the node was asked.
        problem: Its answer.
        now: When it came.
        failed_term: The highest term whose master has failed.
    """
    parking = attempt.parking
    if problem.name == "not-master" and problem.master is not None:
        is_outdated = problem.sender.term <= failed_term
        return is_outdated and (parking is None or parking.after_term < failed_term)
    return parking is None or now - attempt.began >= parking.wait_s / 2

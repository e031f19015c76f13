"""Parking: for how long a node may hold a request that waits for a master.

The protocol page has the node's side of it. Durations in seconds.
"""

from __future__ import annotations

from math import ceil, floor

from palclient.core.attempt_log import Attempt
from palclient.core.protocol import MAX_PARK_S, Parking, Problem

# A node that has not answered yet must answer this long before the deadline.
ANSWER_MARGIN_S = 0.25


def choose_parking(remaining_s: float, *, after_term: int, has_answered: bool) -> Parking | None:
    """Return how long a node may hold a request that has ``remaining_s`` left; None: not at all.

    One that has not answered yet answers before the deadline, or the error could not tell a node
    without a quorum from a dead one.
    """
    remaining_s = min(remaining_s, MAX_PARK_S + ANSWER_MARGIN_S)
    wait_s = min(
        MAX_PARK_S, ceil(remaining_s) if has_answered else floor(remaining_s - ANSWER_MARGIN_S)
    )
    return Parking(wait_s=wait_s, after_term=after_term) if wait_s >= 1 else None


def may_hold_again(attempt: Attempt, problem: Problem, now: float, *, failed_term: int) -> bool:
    """Return whether a node that answered with ``problem`` may hold the request again at once.

    It may if the new request would differ from the last: the node was not allowed to hold the
    request, it held it for most of the time, or it waited for a term that has failed since.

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

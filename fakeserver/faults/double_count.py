"""``double_count``: FLEXnet's second seat after a reconnect."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior
from fakeserver.model.events import Answer
from palserver.model.requests import Checkout


@dataclass(frozen=True, slots=True, kw_only=True)
class DoubleCount:
    """Count a second seat for a client that requests its checkout again.

    Healing the fault frees the second seat.
    """

    name: str = "double_count"

    def behavior(self) -> Behavior:
        """Take a second seat after each checkout that found an existing lease."""
        return Behavior(second_seat=_is_held_already)


def _is_held_already(_request: Checkout, answer: Answer) -> bool:
    return answer.status == 200

"""``double_count``: imitate a FLEXnet bug that uses a second seat after a reconnect."""

from __future__ import annotations

from dataclasses import dataclass

from fakeserver.faults.behavior import Behavior
from fakeserver.model.events import Answer
from palserver.model.requests import Checkout


@dataclass(frozen=True, slots=True, kw_only=True)
class DoubleCount:
    """Use up a second seat when a client repeats its checkout.

    Healing the fault releases the second seat.
    """

    name: str = "double_count"

    def behavior(self) -> Behavior:
        """Take a second seat after each checkout that found an existing lease."""
        return Behavior(second_seat=_is_repeated_checkout)


def _is_repeated_checkout(_request: Checkout, response: Answer) -> bool:
    return response.status == 200  # A new checkout gets 201.

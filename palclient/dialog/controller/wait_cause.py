"""Keep the queue page steady while a seat passes to somebody else."""

from __future__ import annotations

from math import inf

from palclient.events import NO_RESPONSE
from palclient.translation.user_messages import TOO_FEW_FREE

# Waiters poll at least every 5 s. This allows for one poll of ours, and one of the waiter ahead.
MAX_HANDOVER_S = 12.0


class WaitCauseFilter:
    """Chooses the cause that the queue page displays.

    The server sets a freed seat aside until the waiter ahead polls. Meanwhile, it reports that too
    few seats are free, which would change the heading for a moment and interrupt a screen reader.
    The client repeats its ``Waiting`` event regularly, so a cause that lasts is still displayed.

    Attributes:
        message_key: The cause's key in ``DENIALS``, `NO_RESPONSE`, or empty if it is unknown.
    """

    def __init__(self) -> None:
        self.message_key = ""
        self._steady_until = -inf

    def update(self, message_key: str, *, is_anyone_ahead: bool, now: float) -> None:
        """Record the cause in the server's latest response."""
        if message_key != TOO_FEW_FREE:
            self.message_key = message_key
            self._steady_until = now + MAX_HANDOVER_S
        elif not is_anyone_ahead or now >= self._steady_until or self.message_key == NO_RESPONSE:
            self.message_key = message_key

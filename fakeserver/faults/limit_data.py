"""``limit_data``: reset the connection in the middle of a response."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Annotated

from fakeserver.faults.behavior import Behavior, Delivery, Ending
from fakeserver.faults.settings import COUNT_LIMIT, Flag, integer
from palserver.model.json_fields import or_none


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitData:
    """Reset the connection after ``after_bytes`` bytes of a response (default: half the body)."""

    after_bytes: Annotated[int | None, or_none(integer(0, COUNT_LIMIT))] = field(
        default=None, kw_only=False
    )
    clients_only: Flag = False
    name: str = "limit_data"

    def behavior(self) -> Behavior:
        """Truncate responses, and block peer messages unless ``clients_only`` is set."""
        return Behavior(deliver=self._truncate, is_isolated=not self.clients_only)

    def _truncate(self, delivery: Delivery) -> Delivery:
        head_bytes = delivery.data.find(b"\r\n\r\n") + 4
        body_midpoint = (head_bytes + len(delivery.data)) // 2
        limit = body_midpoint if self.after_bytes is None else self.after_bytes
        if len(delivery.data) < limit:
            return delivery
        return replace(delivery, data=delivery.data[:limit], ending=Ending.RESET)

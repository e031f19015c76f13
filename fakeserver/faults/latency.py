"""``latency``: delay responses and peer messages."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from fakeserver.faults.behavior import Behavior, Delay
from fakeserver.faults.settings import Flag, Seconds


@dataclass(frozen=True, slots=True, kw_only=True)
class Latency:
    """Delay responses and peer messages by ``latency_s`` plus random jitter up to ``jitter_s``."""

    latency_s: Seconds = field(kw_only=False)
    jitter_s: Seconds = field(default=0.0, kw_only=False)
    clients_only: Flag = False
    name: str = "latency"

    def behavior(self) -> Behavior:
        """Delay responses, and also peer messages unless ``clients_only`` is set."""
        delay = Delay(minimum_s=self.latency_s, jitter_s=self.jitter_s)
        return Behavior(
            deliver=lambda delivery: replace(delivery, delay=delay),
            peer_delay=None if self.clients_only else delay,
        )

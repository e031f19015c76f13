"""Extend the default TTL at large sites, so that leases do not expire while clients reconnect.

After a restart or failover, every client needs a new TLS handshake before it can renew. With
thousands of clients, the last ones would otherwise be too late.
"""

from __future__ import annotations

import logging
import math

from palserver.model.alerts import Alert
from palserver.model.timing import min_ttl_for_failover_s

MAX_ADAPTIVE_TTL_S = 600.0
"""The cap on automatic extension.

Clients renew after a third of this, and drop connections that have been idle for longer.
"""

TTL_STEP_S = 60.0
"""The TTL changes in coarse steps, because each change rewrites all held seats."""

MIN_OUTAGE_S = 10.0
"""The shortest outage to plan for."""

RECONNECT_COST_FACTOR = 5
"""The time budget per reconnecting client, as a multiple of one handshake.

Connecting and renewing cost the same with any certificate, so the ratio is highest for the cheapest
handshake: about 3.6 with ECDSA and X25519. The remainder covers attempts that time out.
"""

log = logging.getLogger("palserver")


class AdaptiveLeaseTtl:
    """Computes the lease TTL that the current number of TLS clients requires.

    If the TTL is ``fixed`` with ``--ttl``, this only warns.

    Attributes:
        extended_ttl_s: The TTL to use if it exceeds the configured one, otherwise 0.
        alerts: Contains a warning while the TTL is too short.
    """

    def __init__(self, *, fixed: bool) -> None:
        self._is_fixed = fixed
        self.extended_ttl_s = 0.0
        self.alerts: list[Alert] = []

    def update(self, handshakes_s: float, *, ttl_s: float, failover_s: float) -> None:
        """Extend the configured lease TTL so that all clients can reconnect after an outage.

        ``handshakes_s`` is the total time for one TLS handshake with every client. Sets an alert if
        the TTL cannot be extended far enough.
        """
        outage_s = max(failover_s, MIN_OUTAGE_S) + RECONNECT_COST_FACTOR * handshakes_s
        required_s = min_ttl_for_failover_s(outage_s) if handshakes_s else 0.0
        rounded_s = TTL_STEP_S * math.ceil(required_s / TTL_STEP_S)
        should_extend = not self._is_fixed and ttl_s < min(required_s, MAX_ADAPTIVE_TTL_S)
        extended_s = min(rounded_s, MAX_ADAPTIVE_TTL_S) if should_extend else 0.0
        active_s = extended_s or ttl_s
        if extended_s != self.extended_ttl_s:
            self.extended_ttl_s = extended_s
            log.info("Adjusted the TTL to %g s for the current number of TLS clients.", active_s)
        self.alerts = [self._too_short_alert(active_s, rounded_s)] if active_s < required_s else []

    def _too_short_alert(self, active_s: float, recommended_s: float) -> Alert:
        """Build the warning that the lease TTL is too short, with advice on how to fix it."""
        subject = f"--ttl {active_s:g}" if self._is_fixed else f"A TTL of {active_s:g} s"
        if recommended_s > MAX_ADAPTIVE_TTL_S:
            advice = (
                f"Use an ECDSA certificate or a faster machine, or set --ttl {recommended_s:g}."
            )
        else:
            advice = f"Remove --ttl, or set it to {recommended_s:g}."
        text = (
            f"{subject} is too short for this many clients. After a restart or failover,"
            f" leases may expire before all clients complete their TLS handshakes. {advice}"
        )
        return Alert(kind="ttl", text=text)

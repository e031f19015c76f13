"""Lengthen the default ttl on a large site, so that no lease ends while clients reconnect.

After a restart or a failover, each desktop needs a new TLS handshake before it can renew. With
thousands of desktops, the last leases would end before their turn.
"""

from __future__ import annotations

import logging
import math

from palserver.model.alerts import Alert
from palserver.model.timing import min_ttl_for_failover_s

MAX_ADAPTIVE_TTL_S = 600.0
"""The longest grown ttl.

Clients renew after a third of this, and give up a connection that was idle for longer.
"""

TTL_STEP_S = 60.0
"""The ttl grows in steps of this size, since each change writes all held seats again."""

MIN_OUTAGE_S = 10.0
"""The least outage that is allowed for."""

RECONNECT_COST_FACTOR = 5
"""The time that is allowed for each desktop, as a multiple of one handshake.

The connection and the renewal cost the same with any certificate, so the multiple is highest for
the cheapest handshake: about 3.6 with ECDSA and X25519. The rest is for attempts that time out.
"""

log = logging.getLogger("palserver")


class AdaptiveTtl:
    """Works out the ttl that a server's desktops need.

    ``is_given`` says that ``--ttl`` is set. The ttl then does not grow, and only the warning is
    left.

    Attributes:
        grown_s: The ttl of leases where it is longer than the configured one; else 0.
        alerts: A warning while the ttl is too short.
    """

    def __init__(self, *, fixed: bool) -> None:
        self._is_given = fixed
        self.extended_ttl_s = 0.0
        self.alerts: list[Alert] = []

    def update(self, handshakes_s: float, *, ttl_s: float, failover_s: float) -> None:
        """Adjust the ttl to ``handshakes_s``, the time for one handshake with every desktop.

        ``ttl_s`` is the configured ttl.
        """
        outage_s = max(failover_s, MIN_OUTAGE_S) + RECONNECT_COST_FACTOR * handshakes_s
        needed_s = min_ttl_for_failover_s(outage_s) if handshakes_s else 0.0
        enough_s = TTL_STEP_S * math.ceil(needed_s / TTL_STEP_S)
        may_grow = not self._is_given and ttl_s < min(needed_s, MAX_ADAPTIVE_TTL_S)
        grown_s = min(enough_s, MAX_ADAPTIVE_TTL_S) if may_grow else 0.0
        if grown_s != self.extended_ttl_s:
            self.extended_ttl_s = grown_s
            log.info("For this number of desktops on TLS, the ttl is %g s.", grown_s or ttl_s)
        self.alerts = []
        if needed_s > (in_force_s := grown_s or ttl_s):
            what = f"--ttl {ttl_s:g}" if self._is_given else f"A ttl of {in_force_s:g} s"
            advice = f"Remove --ttl, or set it to {enough_s:g}."
            if enough_s > MAX_ADAPTIVE_TTL_S:
                advice = f"Use an ECDSA certificate or a faster machine, or set --ttl {enough_s:g}."
            text = (
                f"{what} is too short for this many desktops: after a restart or a failover, leases"
                f" can end before each has had its TLS handshake. {advice}"
            )
            self.alerts = [Alert(kind="ttl", text=text)]

"""Keep the normal symptoms of a starting triad out of the log. The status still shows them."""

from __future__ import annotations

import logging

from palserver import clock

STARTUP_GRACE_S = 60.0
SETTLE_S = 10.0  # Health checks that began before the triad formed can still fail afterward.

log = logging.getLogger("palserver")


class StartupGracePeriod:
    """The time after startup in which etcd and the other servers may still be starting."""

    def __init__(self) -> None:
        self._deadline = clock.elapsed_s() + STARTUP_GRACE_S
        self._has_logged_wait = False

    @property
    def is_active(self) -> bool:
        """Whether warnings about unreachable peers should be withheld from the log."""
        return clock.elapsed_s() < self._deadline

    def on_waiting(self) -> None:
        """Log one informational line in place of the withheld warnings."""
        if not self._has_logged_wait:
            self._has_logged_wait = True
            log.info("Waiting for etcd and the other servers. See `palclient status` on a client.")

    def on_formed(self) -> None:
        """Shorten the grace period, now that all three servers have joined."""
        if self._has_logged_wait:
            self._has_logged_wait = False
            log.info("All three servers have joined the triad.")
        self._deadline = min(self._deadline, clock.elapsed_s() + SETTLE_S)

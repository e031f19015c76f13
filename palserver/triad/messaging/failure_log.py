"""Log why relays fail, without flooding the log or reporting an ordinary failover."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager

from palserver import clock
from palserver.model.timing import LONG_AGO
from palserver.store.base import ClusterView

LOG_INTERVAL_S = 60.0

FAILOVER_MARGIN_S = 1.0
"""Time for this server to notice that the master has failed."""

log = logging.getLogger("palserver")


class RelayFailureLog:
    """Logs each cause, which its format string identifies, at most once a minute."""

    def __init__(self) -> None:
        self._logged_at: dict[object, float] = {}
        # When each deferred cause first occurred in ``_term``, and its arguments.
        self._deferred: dict[str, tuple[float, tuple[object, ...]]] = {}
        self._term = 0

    def warn(self, template: str, *args: object) -> None:
        """Log a failure now."""
        if self._claim_turn(template):
            log.warning(template, *args)

    def warn_unless_failover(self, template: str, *args: object) -> None:
        """Log a failure once the master has outlived it by the failover time."""
        self._deferred.setdefault(template, (clock.elapsed_s(), args))

    def review(self, view: ClusterView) -> None:
        """Log the deferred failures that are due, or discard them all if the master is gone."""
        if not view.master or view.term != self._term:
            self._term = view.term
            self._deferred.clear()
        for template, (failed_at, args) in list(self._deferred.items()):
            if clock.elapsed_s() > failed_at + view.failover_s + FAILOVER_MARGIN_S:
                del self._deferred[template]
                self.warn(template, *args)

    @contextmanager
    def catch_errors(self, subject: str) -> Iterator[None]:
        """Log and suppress any exception, so that a bug in relaying cannot stop the server."""
        try:
            yield
        except Exception as error:
            if self._claim_turn((subject, type(error))):
                log.exception("Unexpected error while handling a relayed %s.", subject)

    def _claim_turn(self, cause: object) -> bool:
        now = clock.elapsed_s()
        is_due = now >= self._logged_at.get(cause, LONG_AGO) + LOG_INTERVAL_S
        if is_due:
            self._logged_at[cause] = now
        return is_due

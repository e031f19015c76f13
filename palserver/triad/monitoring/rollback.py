"""Notice that all three machines of a triad were rolled back to an earlier state. No I/O.

That happens when virtual machines are reset to snapshots of their disks. etcd and all local copies
of the seat table then agree on an old term, so no server sees a fault. But running programs
remember a higher term. They refuse the master as outdated: for ten seconds
(`palclient.core.rollback`), or indefinitely if they are older than 0.7.0.

Their requests reveal that in two ways. A program that saw the last master fail names that master's
term in the header ``After-Term``. Any other program sends the same renewal again and again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from palserver import clock
from palserver.model.requests import ClientCall, Renew
from palserver.model.timing import LONG_AGO
from palserver.triad.monitoring.alerts import ALERT_RETENTION_S
from palserver.triad.replication.lineage import SeatTableLineage

RETRY_THRESHOLD = 8
WINDOW_S = 15.0
"""A program that sends one renewal `RETRY_THRESHOLD` times within this time is refusing the master.

If it accepted the master's answer, it would not send that renewal again.
"""

MAX_TRACKED_CHECKOUTS = 20_000

_ROLLBACK_WARNING = (
    "Running programs refuse the master as outdated, or did so in the last day. That happens after"
    " all three machines were reset to snapshots. Clients from 0.7.0 on recover automatically,"
    " except behind a load balancer. For the others, stop all three servers, delete the folder etcd"
    " in each state folder (with --etcd: the triad's keys), and start them again."
)


class SnapshotRollbackDetector:
    """Notices from clients' requests that all three servers were rolled back to an earlier state.

    When the three virtual machines are reset to snapshots of their disks, the triad goes on with an
    old term. Running programs have seen a higher term, so they ignore the master's answers and keep
    asking. This class looks for such requests, and provides a warning for the status.

    ``copied`` describes the server's local copy of the seat table at startup. The detector reports
    nothing while the triad has another cluster id than that copy.
    """

    def __init__(self, local_lineage: SeatTableLineage) -> None:
        self._startup_cluster_id = local_lineage.meta.cluster
        self._renewal_counts = Counter[str]()
        self._window_started_at = LONG_AGO
        self._detected_at = LONG_AGO

    def inspect_request(
        self, call: ClientCall, lineage: SeatTableLineage, *, is_master: bool
    ) -> None:
        """Check whether a client's request shows that the client refuses the master as outdated.

        It is called for the requests of clients that search for a master although one is serving.
        There are two signs: the client names a higher term than the triad's present one, or it
        sends the same renewal again and again. ``lineage`` has the present term, and ``is_master``
        says whether this server is the master.
        """
        # The clients of an earlier triad or single server name its terms until they know this one.
        if (
            lineage.meta.cluster != self._startup_cluster_id
            or clock.wall_s() < lineage.meta.merged_s + ALERT_RETENTION_S
        ):
            return
        now = clock.elapsed_s()
        if (
            now > self._window_started_at + WINDOW_S
            or len(self._renewal_counts) > MAX_TRACKED_CHECKOUTS
        ):
            self._renewal_counts = Counter()
            self._window_started_at = now
        if call.after_term > lineage.last_write.term:
            self._detected_at = now
        # A program that cannot reach the master also asks a standby often, but names this term.
        elif isinstance(call.request, Renew) and (
            is_master or call.after_term < lineage.last_write.term
        ):
            for first in call.request.ids[:1]:
                self._renewal_counts[first] += 1
                if self._renewal_counts[first] >= RETRY_THRESHOLD:
                    self._detected_at = now

    def warnings(self) -> Iterator[str]:
        """Yield a warning if, within the last day, a client has refused the master as outdated."""
        if clock.elapsed_s() < self._detected_at + ALERT_RETENTION_S:
            yield _ROLLBACK_WARNING

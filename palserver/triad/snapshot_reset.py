"""Notice that all three machines were reset to snapshots, and warn of it. No I/O.

After such a reset, etcd and all local copies of the seat table agree, so no server notices. Only
running programs remember a higher term. They refuse the master as outdated, and go on searching.

Their requests reveal that in two ways. A program that saw the last master fail names that master's
term in the header ``After-Term``. Any other program sends the same renewal again and again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from palserver import clock
from palserver.model.requests import ClientCall, Renew
from palserver.model.timing import LONG_AGO
from palserver.triad.alerts import SHOWN_S
from palserver.triad.lineage import Lineage

REPEATS = 8
WINDOW_S = 15.0
"""A program that sends the same renewal `REPEATS` times within this time refuses the master.

A program that believes the master stops searching after its first answer.
"""

COUNTED_LIMIT = 20_000

_TEXT = (
    "Running programs refuse the master as outdated, and lose their seats. That happens after all"
    " three machines were reset to snapshots. If so, stop all three servers, delete the folder etcd"
    " in each state folder (with --etcd: the triad's keys), and start them again."
)


class SnapshotResetDetector:
    """Looks in a server's requests for programs that refuse the master as outdated.

    That happens after all three machines were reset to snapshots. ``copied`` describes the server's
    local copy of the seat table at its start, and gives the cluster id.
    """

    def __init__(self, copied: Lineage) -> None:
        self._cluster = copied.meta.cluster
        self._searches = Counter[str]()
        self._counted_since = LONG_AGO
        self._seen_at = LONG_AGO

    def note(self, call: ClientCall, lineage: Lineage, *, is_master: bool) -> None:
        """Note a request from a client that searches for a master, although a master serves.

        It is a sign of a reset if the client names a later term than the present one, which
        ``lineage`` has, or if it sends the same renewal again and again.
        """
        # The clients of an earlier triad or single server name its terms until they know this one.
        if (
            lineage.meta.cluster != self._cluster
            or clock.wall_s() < lineage.meta.merged_s + SHOWN_S
        ):
            return
        now = clock.elapsed_s()
        if now > self._counted_since + WINDOW_S or len(self._searches) > COUNTED_LIMIT:
            self._searches = Counter()
            self._counted_since = now
        if call.after_term > lineage.last_write.term:
            self._seen_at = now
        # A program that cannot reach the master also asks a standby often, but names this term.
        elif isinstance(call.request, Renew) and (
            is_master or call.after_term < lineage.last_write.term
        ):
            for first in call.request.ids[:1]:
                self._searches[first] += 1
                if self._searches[first] >= REPEATS:
                    self._seen_at = now

    def warnings(self) -> Iterator[str]:
        """Yield the warning that the machines seem reset to snapshots, for a day after any sign."""
        if clock.elapsed_s() < self._seen_at + SHOWN_S:
            yield _TEXT

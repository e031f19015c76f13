"""Notice that all three machines were reset to snapshots. No I/O.

Then etcd and all copies of the seats agree, and only running programs know of the later terms. They
refuse the master as outdated, and go on searching. One that saw the last master fail names its term
in ``After-Term``. Any other shows only by asking for the same renewal again and again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from palserver import clock
from palserver.model.requests import ClientCall, Renew
from palserver.model.timing import LONG_AGO
from palserver.triad.alerts import SHOWN_S
from palserver.triad.head import Head

REPEATS = 8
WINDOW_S = 15.0
"""A program that believes the master stops searching after its first answer."""

COUNTED_LIMIT = 20_000

_TEXT = (
    "Running programs refuse the master as outdated, and lose their seats. That happens after all"
    " three machines were reset to snapshots. If so, stop all three servers, delete the folder etcd"
    " in each state folder (with --etcd: the triad's keys), and start them again."
)


class RefusedMaster:
    """Watches the requests of one server. ``copied`` is the head of its local copy at its start."""

    def __init__(self, copied: Head) -> None:
        self._cluster = copied.meta.cluster
        self._searches = Counter[str]()
        self._counted_since = self._seen_at = LONG_AGO

    def note(self, call: ClientCall, head: Head, *, is_master: bool) -> None:
        """Note a request that may wait for a master, while the master of ``head`` serves."""
        # The clients of an earlier triad or single server name its terms until they know this one.
        if head.meta.cluster != self._cluster or clock.wall_s() < head.meta.merged_s + SHOWN_S:
            return
        now = clock.elapsed_s()
        if now > self._counted_since + WINDOW_S or len(self._searches) > COUNTED_LIMIT:
            self._searches, self._counted_since = Counter(), now
        if call.after_term > head.mark.term:
            self._seen_at = now
        # A program that cannot reach the master also asks a standby often, but names this term.
        elif isinstance(call.request, Renew) and (is_master or call.after_term < head.mark.term):
            for first in call.request.ids[:1]:
                self._searches[first] += 1
                if self._searches[first] >= REPEATS:
                    self._seen_at = now

    def warnings(self) -> Iterator[str]:
        """Warn for a day."""
        if clock.elapsed_s() < self._seen_at + SHOWN_S:
            yield _TEXT

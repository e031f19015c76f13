"""Feed the history with what a master does, outside of its requests and in short steps."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path

from palclient.licenses.options.reader import OptionsFile
from palserver import clock
from palserver.history.denials import CountedEvent
from palserver.history.file import HOSTS_FILE, HistoryDatabase
from palserver.history.groups import has_host_groups, host_key, save_groups
from palserver.history.usage_counter import ALL_USERS, UsageCounter
from palserver.model.clock_trust import ClockJumpMonitor
from palserver.model.requests import ADDRESS_KEY
from palserver.model.seats import Record, SeatRecord
from palserver.state_dir.error_suppressor import ErrorSuppressor

STEPS_PER_BATCH = 500
"""A few milliseconds of the event loop."""

Change = tuple[Record | None, int]
"""A record that left the table (-1), or entered it (1)."""


class UsageRecorder:
    """Notes events at once, and counts and writes them in `flush`.

    Use is counted from the seat table and not from the events, so shared seats count once, and
    lingering ones until they are free. Hours are elapsed time, so a jump of the clock adds none.
    """

    def __init__(self, folder: Path, trust: ClockJumpMonitor) -> None:
        self.user_history, self.host_history = (
            HistoryDatabase(folder),
            HistoryDatabase(folder, HOSTS_FILE),
        )
        self._trust, self._epoch_s = trust, trust.local.trusted_s
        # Hosts are always counted, so that a reread with the first HOST_GROUP knows their seats.
        self._by_user, self._by_host = UsageCounter(), UsageCounter()
        self._writes_hosts = False
        self._limits: Mapping[str, int] = {}
        # Each job yields after each of its steps.
        self._jobs: deque[Iterator[None]] = deque()
        self.suppress_errors = ErrorSuppressor("the usage history")

    @property
    def is_failing(self) -> bool:
        """Whether the last rows could not be written."""
        return (
            self.user_history.is_failing
            or self.host_history.is_failing
            or self.suppress_errors.has_failed_recently
        )

    def configure(self, options: OptionsFile | None) -> None:
        """Keep what a report by the groups of these options needs."""
        self._writes_hosts = has_host_groups(options)
        with self.suppress_errors:
            save_groups(self.user_history.path.parent, options)

    def close(self) -> None:
        """Close the files."""
        with self.suppress_errors:
            self.user_history.close()
            self.host_history.close()

    def begin_term(self, records: Sequence[Record]) -> None:
        """Count the seats of this table from now on."""
        self.record(((record, 1) for record in records), ())

    def record(self, changes: Iterable[Change], counts: Iterable[CountedEvent]) -> None:
        """Note what has just been stored or answered."""
        self._jobs.append(self._count(changes, counts, self._now_s()))

    def accrue_time(self, limits: Mapping[str, int], *, end_term: bool = False) -> None:
        """Count the time of held seats until now; ``is_last`` at the end of a term."""
        self._limits = limits
        self._jobs.append(self._accrue_time(limits, self._now_s(), end_term=end_term))

    def sync_clock(self) -> None:
        """Date what follows by the clock that is trusted now."""
        if abs(step_s := self._trust.local.trusted_s - self._epoch_s) > 1:
            self.accrue_time(self._limits)
            self._jobs.append(self._shift(step_s))
            self._epoch_s += step_s

    async def flush(self) -> None:
        """Count and write all that was noted before this call."""
        steps = 0
        for _ in range(len(self._jobs)):
            # Another call may work on the same jobs while this one sleeps.
            while self._jobs:
                with self.suppress_errors:
                    steps += len(list(islice(self._jobs[0], STEPS_PER_BATCH - steps)))
                if steps < STEPS_PER_BATCH:
                    self._jobs.popleft()
                    break
                steps = 0
                self._write()
                await asyncio.sleep(0)
        self._write()

    def _now_s(self) -> float:
        return self._epoch_s + clock.elapsed_s()

    def _write(self) -> None:
        wall_s = self._trust.safe_epoch_s + clock.elapsed_s()
        with self.suppress_errors:
            host_rows = self._by_host.pop_rows()
            self.user_history.add(self._by_user.pop_rows(), wall_s)
            self.host_history.add(host_rows if self._writes_hosts else (), wall_s)

    def _shift(self, seconds: float) -> Iterator[None]:
        self._by_user.shift_clock(seconds)
        self._by_host.shift_clock(seconds)
        yield

    def _count(
        self, changes: Iterable[Change], counts: Iterable[CountedEvent], at_s: float
    ) -> Iterator[None]:
        for record, seats in changes:
            # Pools with a blank in their name are not features: the wait queue, for one.
            if isinstance(record, SeatRecord) and record.grant and " " not in record.feature:
                client = record.grant.holder_with_metadata
                host = host_key(client.get(ADDRESS_KEY, ""), client.get("host", ""))
                self._by_host.adjust_seats(record.feature, host, seats, at_s)
                self._by_user.adjust_seats(record.feature, client["user"], seats, at_s)
                self._by_user.adjust_seats(record.feature, ALL_USERS, seats, at_s)
                yield
        for word, feature, user, no_seat, host in counts:
            if host:
                self._by_host.count_event(feature, host, word, at_s, no_seat=no_seat)
            for each in (ALL_USERS,) if user is None else (user, ALL_USERS):
                self._by_user.count_event(feature, each, word, at_s, no_seat=no_seat)
            yield

    def _accrue_time(
        self, limits: Mapping[str, int], at_s: float, *, end_term: bool
    ) -> Iterator[None]:
        for tally in (self._by_user, self._by_host):
            for feature, user in list(tally.held):
                tally.adjust_seats(feature, user, 0, at_s)
                yield
        self._by_user.set_limits(limits, at_s)
        if end_term:
            self._by_user.held.clear()
            self._by_host.held.clear()

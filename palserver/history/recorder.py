"""Feed the history with what a master does, outside of its requests and in short steps."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path

from palclient.licenses.options.reader import OptionsFile
from palserver import clock
from palserver.history.denials import Count
from palserver.history.file import HOSTS, HistoryFile
from palserver.history.groups import has_host_groups, host_key, remember_groups
from palserver.history.usage_counter import ALL_USERS, Tally
from palserver.model.clock_trust import ClockTrust
from palserver.model.requests import ADDRESS_MEMBER
from palserver.model.seats import Record, SeatRecord
from palserver.state_dir.error_suppressor import RecordGuard

STEPS_AT_ONCE = 500
"""A few milliseconds of the event loop."""

Change = tuple[Record | None, int]
"""A record that left the table (-1), or entered it (1)."""


class Recorder:
    """Notes events at once, and counts and writes them in `flush`.

    Use is counted from the seat table and not from the events, so shared seats count once, and
    lingering ones until they are free. Hours are elapsed time, so a jump of the clock adds none.
    """

    def __init__(self, folder: Path, trust: ClockTrust) -> None:
        self.file, self.hosts = HistoryFile(folder), HistoryFile(folder, HOSTS)
        self._trust, self._epoch_s = trust, trust.own.trusted_s
        # Hosts are always counted, so that a reread with the first HOST_GROUP knows their seats.
        self._tally, self._by_host = Tally(), Tally()
        self._writes_hosts = False
        self._limits: Mapping[str, int] = {}
        # Each job yields after each of its steps.
        self._jobs: deque[Iterator[None]] = deque()
        self.guard = RecordGuard("the usage history")

    @property
    def is_failing(self) -> bool:
        """Whether the last rows could not be written."""
        return self.file.is_failing or self.hosts.is_failing or self.guard.has_failed

    def configure(self, options: OptionsFile | None) -> None:
        """Keep what a report by the groups of these options needs."""
        self._writes_hosts = has_host_groups(options)
        with self.guard:
            remember_groups(self.file.path.parent, options)

    def close(self) -> None:
        """Close the files."""
        with self.guard:
            self.file.close()
            self.hosts.close()

    def begin_term(self, records: Sequence[Record]) -> None:
        """Count the seats of this table from now on."""
        self.note(((record, 1) for record in records), ())

    def note(self, changes: Iterable[Change], counts: Iterable[Count]) -> None:
        """Note what has just been stored or answered."""
        self._jobs.append(self._count(changes, counts, self._now_s()))

    def settle(self, limits: Mapping[str, int], *, is_last: bool = False) -> None:
        """Count the time of held seats until now; ``is_last`` at the end of a term."""
        self._limits = limits
        self._jobs.append(self._settle(limits, self._now_s(), is_last=is_last))

    def follow_clock(self) -> None:
        """Date what follows by the clock that is trusted now."""
        if abs(step_s := self._trust.own.trusted_s - self._epoch_s) > 1:
            self.settle(self._limits)
            self._jobs.append(self._shift(step_s))
            self._epoch_s += step_s

    async def flush(self) -> None:
        """Count and write all that was noted before this call."""
        steps = 0
        for _ in range(len(self._jobs)):
            # Another call may work on the same jobs while this one sleeps.
            while self._jobs:
                with self.guard:
                    steps += len(list(islice(self._jobs[0], STEPS_AT_ONCE - steps)))
                if steps < STEPS_AT_ONCE:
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
        with self.guard:
            host_rows = self._by_host.take_rows()
            self.file.add(self._tally.take_rows(), wall_s)
            self.hosts.add(host_rows if self._writes_hosts else (), wall_s)

    def _shift(self, seconds: float) -> Iterator[None]:
        self._tally.shift(seconds)
        self._by_host.shift(seconds)
        yield

    def _count(
        self, changes: Iterable[Change], counts: Iterable[Count], at_s: float
    ) -> Iterator[None]:
        for record, seats in changes:
            # Pools with a blank in their name are not features: the wait queue, for one.
            if isinstance(record, SeatRecord) and record.grant and " " not in record.feature:
                client = record.grant.client
                host = host_key(client.get(ADDRESS_MEMBER, ""), client.get("host", ""))
                self._by_host.change(record.feature, host, seats, at_s)
                self._tally.change(record.feature, client["user"], seats, at_s)
                self._tally.change(record.feature, ALL_USERS, seats, at_s)
                yield
        for word, feature, user, no_seat, host in counts:
            if host:
                self._by_host.count(feature, host, word, at_s, no_seat=no_seat)
            for each in (ALL_USERS,) if user is None else (user, ALL_USERS):
                self._tally.count(feature, each, word, at_s, no_seat=no_seat)
            yield

    def _settle(self, limits: Mapping[str, int], at_s: float, *, is_last: bool) -> Iterator[None]:
        for tally in (self._tally, self._by_host):
            for feature, user in list(tally.held):
                tally.change(feature, user, 0, at_s)
                yield
        self._tally.set_limits(limits, at_s)
        if is_last:
            self._tally.held.clear()
            self._by_host.held.clear()

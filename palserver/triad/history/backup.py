"""Copies of each server's usage history in etcd, so that a report outlives the loss of a machine.

Each server copies its history day by day, to etcd keys ``history/ID/DAY/WEIGHT/PART``. ID
identifies the history file, and PART numbers the pieces of a day that has many rows.

WEIGHT is the sum of all counters of that day, such as checkouts and denials. The counters only
grow, so each newer version of a day has a greater WEIGHT, and thus new etcd keys. A delayed write
of an older version therefore cannot overwrite a newer one. A reader that finds several versions
takes the largest value of each counter.

When all days have been copied, the server writes its name to ``history/ID/server``. Other kinds of
history, such as the usage by host, use their file's name in place of ``history``.
"""

from __future__ import annotations

import asyncio
import json
import sqlite3
import zlib
from collections import defaultdict
from collections.abc import Collection, Iterable
from contextlib import closing, suppress
from pathlib import Path

from palserver.history.file import HOSTS, NAME, RETENTION, HistoryFile
from palserver.history.usage_counter import ALL_USERS, Row
from palserver.model.timing import HOUR_S
from palserver.state_dir.error_suppressor import RecordGuard
from palserver.triad.etcd.client import Etcd, EtcdError

SERVER = "server"

PART_ROWS = 1_000
PAUSE_S = 1.0
RATE_BYTES_S = 20_000
"""The most bytes of usage history per second that a server writes to etcd, on average.

After a large write the server pauses for longer. Otherwise etcd could fill up, since it keeps each
old version of a value until it is compacted.
"""

RETRY_S = 5.0

_WEIGHTS = """
SELECT day, total(1 + peak + licensed + seat_s * 1000 + checkouts + denials + queued) FROM days
WHERE day >= ? GROUP BY day
"""


class HistoryCopies:
    """Copies one file of a server's usage history to etcd.

    ``name`` is stored in etcd beside the copy, and says whose history it is. It is normally the
    server's ``port@host``.
    """

    def __init__(self, etcd: Etcd, file: HistoryFile, name: str) -> None:
        self._etcd = etcd
        self._file = file
        self._path = file.path
        self._name = name
        self._changed = asyncio.Event()
        # The first day that may differ: "" for all of them, None for none.
        self._since: str | None = ""
        self._copying = asyncio.Lock()
        self._guard = RecordGuard("the copy of the usage history in etcd")
        file.on_add = self.note

    def note(self, day: str = "") -> None:
        """Note that the usage history has changed from ``day`` on, and must be copied to etcd.

        An empty ``day`` stands for all days.
        """
        self._mark_due(day)
        self._changed.set()

    async def keep(self) -> None:
        """Copy this server's usage history to etcd whenever it changes, until cancelled."""
        while True:
            self._changed.clear()
            written_bytes = await self.copy()
            is_due = self._since is not None and not self._changed.is_set()
            await asyncio.sleep(RETRY_S if is_due else max(PAUSE_S, written_bytes / RATE_BYTES_S))
            try:
                async with asyncio.timeout(HOUR_S):
                    if self._since is None:
                        await self._changed.wait()
            except TimeoutError:
                self.note()

    async def copy(self) -> int:
        """Copy the changed days of this server's usage history to etcd; return the bytes written.

        After a failure the result is 0, and those days stay marked for the next attempt.
        """
        async with self._copying:
            if (since := self._since) is None:
                return 0
            self._since = None
            is_done = False
            written_bytes = 0
            try:
                # The store already warns of a failing etcd, and the node of a failing history file.
                with self._guard, suppress(EtcdError, sqlite3.Error):
                    written_bytes, is_done = await self._copy(since), True
            finally:
                if not is_done:
                    self._mark_due(since)
            return written_bytes

    def _mark_due(self, day: str) -> None:
        self._since = day if self._since is None else min(self._since, day)

    async def _copy(self, since: str) -> int:
        """Copy the changed days of the usage history to etcd, and return the bytes written.

        Only days from the date ``since`` on are looked at; if it is empty, all days are. Earlier
        versions of these days are deleted from etcd, and so are days that are too old to keep.
        """
        if self._path.name != NAME and not self._path.exists():
            return 0
        etcd = self._etcd
        top = _folder_of(self._path)
        if self._path.name == HOSTS and not self._file.id:
            # The first rows by host make this file, long after the start.
            self._file.create()
        history, weights = await asyncio.to_thread(self._read_weights, since)
        if not history:
            # The file was moved away, and the new one must not pass for the old one.
            self._file.create()
            raise sqlite3.DatabaseError("the history has no id")
        own = f"{top}{history}/"
        written_bytes = 0
        folders = [f"{own}{day}/" for day in weights] if since else [top]
        keys = {key for folder in folders for key in await _keys(etcd, folder)}
        by_day = defaultdict(list)
        for key in sorted(keys):
            by_day[key.split("/")[2]].append(key)
        by_day.pop(SERVER, None)
        # Days are counted, not dated: a wrong clock must not delete anything.
        days = sorted({*by_day, *weights})
        for day in days[: -RETENTION.days - 1]:
            await self._delete(by_day[day])
        for day in filter(weights.__contains__, reversed(days[-RETENTION.days - 1 :])):
            version = f"{own}{day}/{weights[day]:020.0f}/"
            if f"{version}0" not in keys:
                written_bytes += await self._write(version, history, day)
            await self._delete([key for key in by_day[day] if own < key < version])
        if not since and own + SERVER not in keys:
            await etcd.transact([etcd.put(own + SERVER, self._name.encode())])
        return written_bytes

    async def _write(self, version: str, history: str, day: str) -> int:
        parts = await asyncio.to_thread(self._read_parts, history, day)
        # Part 0 comes last, and so says that all are there.
        for number, part in reversed(list(enumerate(parts))):
            await self._etcd.transact([self._etcd.put(f"{version}{number}", part)])
        return sum(map(len, parts))

    async def _delete(self, keys: Collection[str]) -> None:
        if keys:
            await self._etcd.transact([self._etcd.put(key, None) for key in keys])

    def _open(self) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(f"{self._path.absolute().as_uri()}?mode=rw", uri=True))

    def _read_weights(self, since: str) -> tuple[str, dict[str, float]]:
        with self._open() as db:
            return _id_of(db), dict(db.execute(_WEIGHTS, [since]))

    def _read_parts(self, history: str, day: str) -> list[bytes]:
        with self._open() as db:
            if _id_of(db) != history:
                raise sqlite3.DatabaseError("the history was replaced")
            rows = db.execute("SELECT * FROM days WHERE day = ?", [day])
            parts = iter(lambda: rows.fetchmany(PART_ROWS), [])
            return [zlib.compress(json.dumps(part).encode()) for part in parts]


async def list_copies(etcd: Etcd, file: Path) -> dict[str, str]:
    """List the servers' usage histories that have a copy in etcd. Raises EtcdError.

    The result maps the id of each history to its server's name, or to "" if the copy is incomplete.
    ``file`` is not opened: its name only selects the kind of history, such as by user or by host.
    """
    keys = await _keys(etcd, _folder_of(file))
    names = {key.split("/")[1]: "" for key in keys}
    for key in keys:
        if key.endswith(f"/{SERVER}"):
            for entry in etcd.entries(await etcd.read(etcd.keys(key))).values():
                names[key.split("/")[1]] = entry.value.decode()
    return names


async def read_copy(etcd: Etcd, file: Path, history: str, since: str, until: str) -> list[Row]:
    """Return the rows of a server's usage history from its copy in etcd. Raises EtcdError.

    Args:
        etcd: The client for etcd.
        file: The path of a history file, which is not opened. Its name selects the kind of history
            to read, such as the usage by user or the usage by host.
        history: The id of the server's history, as `list_copies` returns it.
        since: The first day to read, such as ``2026-03-01``; empty for no limit.
        until: The last day to read; empty for no limit.
    """
    days = defaultdict(list)
    async for _, page in etcd.pages(f"{_folder_of(file)}{history}/", sizes=[50]):
        for key, entry in page.items():
            day = key.split("/")[2]
            if day != SERVER and since <= day <= (until or day):
                days[day].append(entry.value)
    return await asyncio.to_thread(_combine, days.values())


def _combine(days: Iterable[list[bytes]]) -> list[Row]:
    """Decode a usage history that was read from etcd into the rows for ``palserver report``.

    ``days`` has one list for each day, with the compressed etcd values that hold the day's rows.
    The result has two kinds of rows: the use of a feature by all users on one day, and the use of a
    feature by one user over all days.
    """
    totals = []
    users = dict[tuple[str, str], Row]()
    for parts in days:
        for row in _latest(parts):
            if row.user == ALL_USERS:
                totals.append(row)
            elif known := users.get(row[1:3]):
                sums = [one + other for one, other in zip(row[5:], known[5:], strict=True)]
                users[row[1:3]] = Row._make([*row[:3], max(row.peak, known.peak), 0, *sums])
            else:
                users[row[1:3]] = row
    return [*totals, *users.values()]


def _latest(parts: Iterable[bytes]) -> Iterable[Row]:
    """Decode the stored ``parts`` of one day of a usage history, and return its rows.

    The ``parts`` may have an older and a newer version of the same row. A row's counters, such as
    its number of checkouts, only grow. So the largest value of each counter is the latest one, and
    is returned.
    """
    rows: dict[tuple[str, str], Row] = {}
    for part in parts:
        for row in map(Row._make, json.loads(zlib.decompress(part))):
            known = rows.get(row[1:3])
            rows[row[1:3]] = Row._make(map(max, row, known)) if known else row
    return rows.values()


def _folder_of(file: Path) -> str:
    return f"{file.stem}/"


async def _keys(etcd: Etcd, folder: str) -> list[str]:
    return [key async for _, page in etcd.pages(folder, keys_only=True) for key in page]


def _id_of(db: sqlite3.Connection) -> str:
    return "".join(str(each) for (each,) in db.execute("SELECT id FROM identity LIMIT 1"))

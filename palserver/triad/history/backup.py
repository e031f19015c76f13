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

from palserver.history.file import HISTORY_FILE, HOSTS_FILE, RETENTION, HistoryDatabase
from palserver.history.usage_counter import ALL_USERS, UsageRow
from palserver.model.timing import HOUR_S
from palserver.state_dir.error_suppressor import ErrorSuppressor
from palserver.triad.etcd.client import EtcdClient, EtcdError

SERVER_KEY = "server"

ROWS_PER_PART = 1_000
MIN_SYNC_INTERVAL_S = 1.0
MAX_BYTES_PER_S = 20_000
"""The most bytes of usage history per second that a server writes to etcd, on average.

After a large write the server pauses for longer. Otherwise etcd could fill up, since it keeps each
old version of a value until it is compacted.
"""

RETRY_INTERVAL_S = 5.0

_WEIGHTS = """
SELECT day, total(1 + peak + licensed + seat_s * 1000 + checkouts + denials + queued) FROM days
WHERE day >= ? GROUP BY day
"""


class HistoryBackup:
    """Copies one file of a server's usage history to etcd.

    ``name`` is stored in etcd beside the copy, and says whose history it is. It is normally the
    server's ``port@host``.
    """

    def __init__(self, etcd: EtcdClient, file: HistoryDatabase, name: str) -> None:
        self._etcd = etcd
        self._file = file
        self._path = file.path
        self._name = name
        self._changed = asyncio.Event()
        # The first day that may differ: "" for all of them, None for none.
        self._dirty_since: str | None = ""
        self._sync_lock = asyncio.Lock()
        self._suppress_errors = ErrorSuppressor("the copy of the usage history in etcd")
        file.on_add = self.on_change

    def on_change(self, day: str = "") -> None:
        """Note that the usage history has changed from ``day`` on, and must be copied to etcd.

        An empty ``day`` stands for all days.
        """
        self._mark_dirty(day)
        self._changed.set()

    async def run(self) -> None:
        """Copy this server's usage history to etcd whenever it changes, until cancelled."""
        while True:
            self._changed.clear()
            written_bytes = await self.sync()
            is_due = self._dirty_since is not None and not self._changed.is_set()
            await asyncio.sleep(
                RETRY_INTERVAL_S
                if is_due
                else max(MIN_SYNC_INTERVAL_S, written_bytes / MAX_BYTES_PER_S)
            )
            try:
                async with asyncio.timeout(HOUR_S):
                    if self._dirty_since is None:
                        await self._changed.wait()
            except TimeoutError:
                self.on_change()

    async def sync(self) -> int:
        """Copy the changed days of this server's usage history to etcd; return the bytes written.

        After a failure the result is 0, and those days stay marked for the next attempt.
        """
        async with self._sync_lock:
            if (since := self._dirty_since) is None:
                return 0
            self._dirty_since = None
            is_done = False
            written_bytes = 0
            try:
                # The store already warns of a failing etcd, and the node of a failing history file.
                with self._suppress_errors, suppress(EtcdError, sqlite3.Error):
                    written_bytes, is_done = await self._upload_changes(since), True
            finally:
                if not is_done:
                    self._mark_dirty(since)
            return written_bytes

    def _mark_dirty(self, day: str) -> None:
        self._dirty_since = day if self._dirty_since is None else min(self._dirty_since, day)

    async def _upload_changes(self, since: str) -> int:
        """Copy the changed days of the usage history to etcd, and return the bytes written.

        Only days from the date ``since`` on are looked at; if it is empty, all days are. Earlier
        versions of these days are deleted from etcd, and so are days that are too old to keep.
        """
        if self._path.name != HISTORY_FILE and not self._path.exists():
            return 0
        etcd = self._etcd
        top = _key_prefix(self._path)
        if self._path.name == HOSTS_FILE and not self._file.id:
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
        keys = {key for folder in folders for key in await _list_keys(etcd, folder)}
        by_day = defaultdict(list)
        for key in sorted(keys):
            by_day[key.split("/")[2]].append(key)
        by_day.pop(SERVER_KEY, None)
        # Days are counted, not dated: a wrong clock must not delete anything.
        days = sorted({*by_day, *weights})
        for day in days[: -RETENTION.days - 1]:
            await self._delete(by_day[day])
        for day in filter(weights.__contains__, reversed(days[-RETENTION.days - 1 :])):
            version = f"{own}{day}/{weights[day]:020.0f}/"
            if f"{version}0" not in keys:
                written_bytes += await self._upload_day(version, history, day)
            await self._delete([key for key in by_day[day] if own < key < version])
        if not since and own + SERVER_KEY not in keys:
            await etcd.transact([etcd.put_op(own + SERVER_KEY, self._name.encode())])
        return written_bytes

    async def _upload_day(self, version: str, history: str, day: str) -> int:
        parts = await asyncio.to_thread(self._read_parts, history, day)
        # Part 0 comes last, and so says that all are there.
        for number, part in reversed(list(enumerate(parts))):
            await self._etcd.transact([self._etcd.put_op(f"{version}{number}", part)])
        return sum(map(len, parts))

    async def _delete(self, keys: Collection[str]) -> None:
        if keys:
            await self._etcd.transact([self._etcd.put_op(key, None) for key in keys])

    def _open(self) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(f"{self._path.absolute().as_uri()}?mode=rw", uri=True))

    def _read_weights(self, since: str) -> tuple[str, dict[str, float]]:
        with self._open() as db:
            return _read_history_id(db), dict(db.execute(_WEIGHTS, [since]))

    def _read_parts(self, history: str, day: str) -> list[bytes]:
        with self._open() as db:
            if _read_history_id(db) != history:
                raise sqlite3.DatabaseError("the history was replaced")
            rows = db.execute("SELECT * FROM days WHERE day = ?", [day])
            parts = iter(lambda: rows.fetchmany(ROWS_PER_PART), [])
            return [zlib.compress(json.dumps(part).encode()) for part in parts]


async def list_backups(etcd: EtcdClient, file: Path) -> dict[str, str]:
    """List the servers' usage histories that have a copy in etcd. Raises EtcdError.

    The result maps the id of each history to its server's name, or to "" if the copy is incomplete.
    ``file`` is not opened: its name only selects the kind of history, such as by user or by host.
    """
    keys = await _list_keys(etcd, _key_prefix(file))
    names = {key.split("/")[1]: "" for key in keys}
    for key in keys:
        if key.endswith(f"/{SERVER_KEY}"):
            for entry in etcd.parse_entries(await etcd.read(etcd.key_range(key))).values():
                names[key.split("/")[1]] = entry.value.decode()
    return names


async def read_backup(
    etcd: EtcdClient, file: Path, history: str, since: str, until: str
) -> list[UsageRow]:
    """Return the rows of a server's usage history from its copy in etcd. Raises EtcdError.

    Args:
        etcd: The client for etcd.
        file: The path of a history file, which is not opened. Its name selects the kind of history
            to read, such as the usage by user or the usage by host.
        history: The id of the server's history, as `list_backups` returns it.
        since: The first day to read, such as ``2026-03-01``; empty for no limit.
        until: The last day to read; empty for no limit.
    """
    days = defaultdict(list)
    async for _, page in etcd.read_pages(f"{_key_prefix(file)}{history}/", sizes=[50]):
        for key, entry in page.items():
            day = key.split("/")[2]
            if day != SERVER_KEY and since <= day <= (until or day):
                days[day].append(entry.value)
    return await asyncio.to_thread(_decode_backup, days.values())


def _decode_backup(days: Iterable[list[bytes]]) -> list[UsageRow]:
    """Decode a usage history that was read from etcd into the rows for ``palserver report``.

    ``days`` has one list for each day, with the compressed etcd values that hold the day's rows.
    The result has two kinds of rows: the use of a feature by all users on one day, and the use of a
    feature by one user over all days.
    """
    totals = []
    users = dict[tuple[str, str], UsageRow]()
    for parts in days:
        for row in _decode_day(parts):
            if row.user == ALL_USERS:
                totals.append(row)
            elif known := users.get(row[1:3]):
                sums = [one + other for one, other in zip(row[5:], known[5:], strict=True)]
                users[row[1:3]] = UsageRow._make([*row[:3], max(row.peak, known.peak), 0, *sums])
            else:
                users[row[1:3]] = row
    return [*totals, *users.values()]


def _decode_day(parts: Iterable[bytes]) -> Iterable[UsageRow]:
    """Decode the stored ``parts`` of one day of a usage history, and return its rows.

    The ``parts`` may have an older and a newer version of the same row. A row's counters, such as
    its number of checkouts, only grow. So the largest value of each counter is the latest one, and
    is returned.
    """
    rows: dict[tuple[str, str], UsageRow] = {}
    for part in parts:
        for row in map(UsageRow._make, json.loads(zlib.decompress(part))):
            known = rows.get(row[1:3])
            rows[row[1:3]] = UsageRow._make(map(max, row, known)) if known else row
    return rows.values()


def _key_prefix(file: Path) -> str:
    return f"{file.stem}/"


async def _list_keys(etcd: EtcdClient, folder: str) -> list[str]:
    return [key async for _, page in etcd.read_pages(folder, keys_only=True) for key in page]


def _read_history_id(db: sqlite3.Connection) -> str:
    return "".join(str(each) for (each,) in db.execute("SELECT id FROM identity LIMIT 1"))

"""Collect the usage history of all three servers of a triad for ``palserver report``.

A running server sends its own history. When a server is down or lost, the copy of its history in
etcd is read instead.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from palserver.history.clones import STANDALONE_PREFIX, offset_duplicates, read_origin
from palserver.history.file import HISTORY_FILE, HistoryDatabase, read_first_day, read_rows
from palserver.history.usage_counter import UsageRow
from palserver.triad.etcd.client import EtcdClient, EtcdError
from palserver.triad.history.backup import HistoryBackup, list_backups, read_backup


class HistoryCollector:
    """Collects one kind of usage history, by user or by host, from all servers of a triad.

    ``file`` is this server's own history, and ``name`` is its ``port@host``.

    Attributes:
        copies: The objects that copy this server's history to etcd. There is normally one. If the
            server was a single server before, a second object copies its history from that time.
    """

    def __init__(self, etcd: EtcdClient, file: HistoryDatabase, name: str) -> None:
        self._etcd = etcd
        self._file = file
        self._name = name
        self._standalone_snapshot = HistoryDatabase(
            file.path.parent, STANDALONE_PREFIX + file.path.name
        )
        self.backups = [HistoryBackup(etcd, file, name)]
        if origin := read_origin(self._standalone_snapshot.path):
            self.backups.append(HistoryBackup(etcd, self._standalone_snapshot, origin))

    async def describe(self) -> dict[str, Any]:
        """Return the unique ``id`` of this server's usage history file, and its ``read_first_day``.

        ``read_first_day`` is the earliest day for which the file has usage. Both values are read from
        the file each time, since the administrator may have replaced it.
        """
        for past in self.backups[1:]:
            await past.sync()
        # Most sites record no hosts, and need no file for them.
        if self._file.path.name != HISTORY_FILE and not self._file.path.exists():
            return {"id": "", "first_day": ""}
        self._file.create()
        return {"id": self._file.id, "first_day": read_first_day(self._file.path)}

    async def read_local(self, since: str, until: str) -> dict[str, Any]:
        """Return this server's usage history, when another server runs ``palserver report``.

        The result has the history file's ``id`` and ``read_first_day``, and its ``rows`` from the day
        ``since`` to the day ``until``. Raises ConfigError.
        """
        described = await self.describe()
        path = self._file.path
        rows = await asyncio.to_thread(read_rows, path.parent, since, until, path.name)
        return described | {"rows": rows}

    async def collect_peer_rows(
        self, answers: Mapping[str, Mapping[str, Any]], since: str, until: str, oldest: str
    ) -> tuple[list[UsageRow], dict[str, str]]:
        """Collect the usage history of the other two servers for ``palserver report``.

        Args:
            answers: What each running server has sent, by server name: the id of its history file
                and its rows. This server's own entry has no rows.
            since: The first day of the report; empty for no limit.
            until: The last day of the report; empty for no limit.
            oldest: The earliest day that is read from a history's copy in etcd.

        Returns:
            Two values. The first is the usage rows of the other servers; for a server that has not
            answered, they come from the copy of its history in etcd. The second tells which
            histories have a complete copy in etcd. It maps the id of each to its server's name.
        """
        rows = [UsageRow._make(row) for each in answers.values() for row in each.get("rows", ())]
        found = {each["id"]: name for name, each in answers.items()}
        counted = [(e["id"], max(since, e.get("first_day", oldest))) for e in answers.values()]
        path = self._file.path
        copied = list[UsageRow]()
        try:
            copies = await list_backups(self._etcd, path)
            for history, name in copies.items():
                # A server that could not read its id may have answered with these very rows.
                is_answered = path.name == HISTORY_FILE and name == found.get("")
                if history not in found and not is_answered:
                    copied += await read_backup(
                        self._etcd, path, history, max(since, oldest), until
                    )
                    counted.append((history, max(since, oldest)))
            copied += await self._offset_cloned_usage(counted, until)
        except EtcdError:
            return rows, {}
        return rows + copied, {history: name for history, name in copies.items() if name}

    async def _offset_cloned_usage(
        self, counted: list[tuple[str, str]], until: str
    ) -> list[UsageRow]:
        """Return rows with negative numbers that correct double counting in ``palserver report``.

        A site may grow to three servers by copying the single server's state folder to each
        machine. All three then have the same old usage history, and the report would count that
        usage three times. Adding the returned rows to the report leaves it counted once.

        ``counted`` has a pair for each usage history in the report: the id of its file, and the
        first day that the report includes from that file. ``until`` is the report's last day.
        """
        path = self._standalone_snapshot.path
        clones = defaultdict(list)
        origins = await list_backups(self._etcd, path)
        for history, since in counted:
            if origin := origins.get(history):
                clones[origin].append((history, since))
        rows: list[UsageRow] = []
        for same in clones.values():
            if len(same) > 1:
                rows += offset_duplicates(
                    [await read_backup(self._etcd, path, *each, until) for each in same]
                )
        return rows

"""Collect the usage history of all servers of a triad for a report, also of lost servers.

A server that answers sends its own rows. For any other, the copy in etcd is read.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from palserver.history.clones import SINGLE, origin_of, repeated
from palserver.history.file import NAME, HistoryFile, first_day, read_rows
from palserver.history.tally import Row
from palserver.triad.etcd import Etcd, EtcdError
from palserver.triad.history_copies import HistoryCopies, list_copies, read_copy


class SharedHistory:
    """One file of the usage history, by user or by host, across the servers of a triad.

    ``file`` is this server's own, and ``name`` its ``port@host``.

    Attributes:
        copies: What copies the file to etcd. A former single server has a second entry, for the
            history from before the triad.
    """

    def __init__(self, etcd: Etcd, file: HistoryFile, name: str) -> None:
        self._etcd = etcd
        self._file = file
        self._name = name
        self._past = HistoryFile(file.path.parent, SINGLE + file.path.name)
        self.copies = [HistoryCopies(etcd, file, name)]
        if origin := origin_of(self._past.path):
            self.copies.append(HistoryCopies(etcd, self._past, origin))

    async def describe(self) -> dict[str, Any]:
        """Return the ``id`` and ``first_day`` of the file as it is now: it may have been moved."""
        for past in self.copies[1:]:
            await past.copy()
        # Most sites record no hosts, and need no file for them.
        if self._file.path.name != NAME and not self._file.path.exists():
            return {"id": "", "first_day": ""}
        self._file.create()
        return {"id": self._file.id, "first_day": first_day(self._file.path)}

    async def answer(self, since: str, until: str) -> dict[str, Any]:
        """Return `describe` and the ``rows``, for another server. Raises ConfigError."""
        described = await self.describe()
        path = self._file.path
        rows = await asyncio.to_thread(read_rows, path.parent, since, until, path.name)
        return described | {"rows": rows}

    async def complete(
        self, answers: Mapping[str, Mapping[str, Any]], since: str, until: str, oldest: str
    ) -> tuple[list[Row], dict[str, str]]:
        """Return the rows that a report must add to this server's file, and the complete copies.

        Args:
            answers: The `answer` of each server, by its name; for this server, its `describe`.
            since: The first day; empty for any.
            until: The last day; empty for any.
            oldest: No earlier day is read from the copy of a server that has not answered.
        """
        rows = [Row._make(row) for each in answers.values() for row in each.get("rows", ())]
        found = {each["id"]: name for name, each in answers.items()}
        counted = [(e["id"], max(since, e.get("first_day", oldest))) for e in answers.values()]
        path = self._file.path
        copied = list[Row]()
        try:
            copies = await list_copies(self._etcd, path)
            for history, name in copies.items():
                # A server that could not read its id may have answered with these very rows.
                is_answered = path.name == NAME and name == found.get("")
                if history not in found and not is_answered:
                    copied += await read_copy(self._etcd, path, history, max(since, oldest), until)
                    counted.append((history, max(since, oldest)))
            copied += await self._repeated_by_clones(counted, until)
        except EtcdError:
            return rows, {}
        return rows + copied, {history: name for history, name in copies.items() if name}

    async def _repeated_by_clones(self, counted: list[tuple[str, str]], until: str) -> list[Row]:
        """``counted`` has the id of each history in the report, and its first day there."""
        path = self._past.path
        clones = defaultdict(list)
        origins = await list_copies(self._etcd, path)
        for history, since in counted:
            if origin := origins.get(history):
                clones[origin].append((history, since))
        rows: list[Row] = []
        for same in clones.values():
            if len(same) > 1:
                rows += repeated([await read_copy(self._etcd, path, *each, until) for each in same])
        return rows

"""Carry an administrator's command to the other servers through etcd.

Going through etcd means that the servers need no further port or secret. The asking server writes
the etcd key ``live/asked/NAME``, which the others find when they next poll etcd. The addressed
server writes its answer in parts below ``answers/NAME/``, and then ``answers/NAME`` to say that it
is complete. All these keys are attached to an etcd lease of 30 s, so that none is left behind.
"""

from __future__ import annotations

import asyncio
import json
import logging
import secrets
import zlib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from palserver.state_dir.admin_channel import CommandHandler, execute_request
from palserver.triad.election.session import LIVE_PREFIX
from palserver.triad.etcd.client import EtcdClient, EtcdError, KeyValue
from palserver.triad.store import EtcdStore

REQUESTS_PREFIX = LIVE_PREFIX + "asked/"
RESPONSES_PREFIX = "answers/"
RELAY_TIMEOUT_S = 30
RELAY_POLL_INTERVAL_S = 0.05
CHUNK_BYTES = 400_000

log = logging.getLogger("palserver")


class AdminCommandRelay:
    """Passes an administrator's commands between the servers of a triad, through etcd.

    When a command arrives for this server, ``execute`` is called to run it.
    """

    def __init__(self, store: EtcdStore, execute: CommandHandler) -> None:
        self._store = store
        self._etcd = store.etcd
        self._execute = execute
        self._request_tasks: dict[str, asyncio.Task[None]] = {}

    @property
    def is_handling_request(self) -> bool:
        """Whether this server is busy with an administrator's command that another has passed on.

        That lasts from the start of the command until the other server has fetched the answer from
        etcd.
        """
        return bool(self._request_tasks) and self._store.view().quorum

    async def send_command(
        self, servers: Sequence[str], command: str, arguments: Mapping[str, object]
    ) -> dict[str, dict[str, Any]]:
        """Let these servers execute a command, and return the outcome from each that answers.

        The result maps each server's id to its outcome, which has the command's ``result`` or its
        ``error``.
        """
        etcd = self._etcd
        outcomes = {}
        names = {server: secrets.token_hex(8) for server in servers}
        with suppress(EtcdError):
            lease = int((await etcd.call("lease/grant", {"TTL": RELAY_TIMEOUT_S}))["ID"])
            requests = {name: [server, command, arguments] for server, name in names.items()}
            await etcd.transact(
                [
                    etcd.put_op(REQUESTS_PREFIX + name, json.dumps(r).encode(), lease)
                    for name, r in requests.items()
                ]
            )
            with suppress(TimeoutError):
                async with asyncio.timeout(RELAY_TIMEOUT_S):
                    # All servers are looked at in turn. Otherwise one that hangs would use up the
                    # time, and the answer of the other would be lost.
                    while waiting := [
                        server
                        for server in names
                        if server in self._store.cluster.other_servers and server not in outcomes
                    ]:
                        await asyncio.sleep(RELAY_POLL_INTERVAL_S)
                        for server in waiting:
                            if outcome := await self._read_response(names[server]):
                                outcomes[server] = outcome
            await etcd.call("lease/revoke", {"ID": str(lease)})
        return outcomes

    async def _read_response(self, name: str) -> Any:
        """Return the answer to a command from etcd; None if it is not complete yet.

        ``name`` is the random id under which the command was sent.
        """
        etcd = self._etcd
        if not etcd.parse_entries(
            await etcd.call("kv/range", etcd.key_range(RESPONSES_PREFIX + name))
        ):
            return None
        pages = etcd.read_pages(f"{RESPONSES_PREFIX}{name}/", sizes=[2])
        parts = [each.value async for _, page in pages for each in page.values()]
        return json.loads(zlib.decompress(b"".join(parts))) if parts else None

    def dispatch_requests(self) -> None:
        """Start a task for each new administrator's command that was passed on to this server.

        The commands are found among the etcd keys that this server has last read.
        """
        entries = self._store.session.entries
        self._request_tasks = {
            key: task
            for key, task in self._request_tasks.items()
            if key in entries or not task.done()
        }
        for key, entry in entries.items():
            if key.startswith(REQUESTS_PREFIX) and key not in self._request_tasks:
                self._request_tasks[key] = asyncio.create_task(
                    self._handle_request(self._etcd, entry)
                )

    async def _handle_request(self, etcd: EtcdClient, entry: KeyValue) -> None:
        server, *request = json.loads(entry.value)
        if server != self._store.local.server:
            return
        try:
            outcome = await execute_request(self._execute, json.dumps(request).encode())
        except Exception as error:
            # Nobody awaits this task, and the asking server would wait for its whole time limit.
            log.exception("The %s of another server has failed.", request[0])
            failure = f"The command has failed on that server: {error!r}."
            outcome = {"error": failure, "advice": "See its log.", "is_config": False}
        content = await asyncio.to_thread(zlib.compress, json.dumps(outcome).encode())
        key = RESPONSES_PREFIX + entry.key.removeprefix(REQUESTS_PREFIX)
        try:
            for start in range(0, len(content), CHUNK_BYTES):
                part = content[start : start + CHUNK_BYTES]
                await etcd.transact([etcd.put_op(f"{key}/{start:012}", part, entry.lease)])
            await etcd.transact([etcd.put_op(key, b"complete", entry.lease)])
        except EtcdError as error:
            log.warning("Cannot answer the %s of another server: %s.", request[0], error)

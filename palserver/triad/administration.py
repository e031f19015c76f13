"""An administrator's command at any server of a triad applies to all of them."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from palclient.errors import ConfigError, PalError
from palserver.history.file import read_rows
from palserver.serving.administration import Administration
from palserver.site.admin_channel import result_of
from palserver.site.license_lock import LicenseLock
from palserver.triad.node import TriadNode
from palserver.triad.relay import POLL_S, Relay

SETTLE_S = 2.0


class TriadAdministration(Administration):
    """See `Administration`."""

    _node: TriadNode

    def __init__(self, node: TriadNode, lock: LicenseLock) -> None:
        super().__init__(node, lock)
        self._relay = Relay(node.store, self._execute_for_peer)
        node.store.on_read = self._relay.answer_new

    async def execute(self, command: str, arguments: Mapping[str, Any]) -> Mapping[str, object]:
        """Run a command here, at the master, or everywhere."""
        master = self._node.store.roster.master
        if command == "remove" and self._node.state() == "standby":
            outcomes = await self._relay.ask([master], command, arguments)
            if not outcomes:
                advice = "`palclient status` shows whether the seat is free. If not, repeat this."
                raise PalError("The master has not answered.", advice=advice)
            return result_of(outcomes[master])
        own: dict[str, Any] = dict(await super().execute(command, arguments))
        if command == "reread":
            return await self._reread_others(own)
        if command == "history":
            for name, outcome in (await self._ask_others(command, arguments)).items():
                why = outcome.get("error", "It does not answer.")
                missing = [f"The history of {name} is missing. {why}"]
                for part, more in outcome.get("result", {"missing": missing}).items():
                    own[part] += more
        return own

    async def _reread_others(self, own: dict[str, Any]) -> Mapping[str, object]:
        node = self._node
        stale = {alert.text for alert in node.alerts()}
        outcomes = await self._ask_others("reread", {})
        if refusals := [f"{name}: {o['error']}" for name, o in outcomes.items() if "error" in o]:
            advice = "That server keeps its old files. Correct them, and repeat this command."
            raise ConfigError("\n".join(refusals), advice=advice)
        digests = {each["result"]["digests"] for each in outcomes.values() if each}
        with suppress(TimeoutError):
            async with asyncio.timeout(SETTLE_S):
                while digests != {each.digests for each in node.store.roster.peers}:  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)
        warnings = [text for text in own["warnings"] if text not in stale]
        warnings += [alert.text for alert in node.alerts()]
        warnings += [
            f"{name} does not answer, and has not reread." for name, o in outcomes.items() if not o
        ]
        return own | {"warnings": warnings}

    async def _ask_others(
        self, command: str, arguments: Mapping[str, Any]
    ) -> dict[str, dict[str, Any]]:
        """Return the outcomes by ``port@host``; an empty one for a server that is silent."""
        own = self._node.store.own.server
        names = {server: name for server, name in self._node.names.items() if server != own}
        outcomes = await self._relay.ask(list(names), command, arguments)
        return {name: outcomes.get(server, {}) for server, name in names.items()}

    async def _execute_for_peer(
        self, command: str, arguments: Mapping[str, Any]
    ) -> Mapping[str, object]:
        result = dict(await super().execute(command, arguments))
        if command == "reread":
            result["digests"] = self._node.digests
        elif command == "history":
            folder = self._node.settings.state_dir
            result["rows"] = await asyncio.to_thread(read_rows, folder, arguments.get("since", ""))
        return result

"""Execute an administrator's commands in a triad, where any server accepts them for all three."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from palclient.errors import ConfigError, PalError
from palserver import clock
from palserver.config.changes.comparison import ConfigComparison
from palserver.config.changes.impact import ChangeImpact
from palserver.config.files.loader import LoadedFiles
from palserver.config.host.license_lock import LicenseLock
from palserver.config.split_brain.server_history import ServerHistory
from palserver.events.event import MAX_TIMESTAMP_US, format_local_time, merge_events
from palserver.events.file import read_oldest_event_us
from palserver.history.file import RETENTION
from palserver.history.usage_counter import local_day
from palserver.model.matched_text import UNKNOWN_COMMAND
from palserver.node.admin_commands import AdminCommandHandler
from palserver.state_dir.admin_channel import unwrap_response
from palserver.triad.admin.key_rotation import (
    compare_server_keys,
    restart_etcd_on_key_change,
    wait_for_etcd_restart,
)
from palserver.triad.admin.password_sync import sync_password_to_peers
from palserver.triad.admin.relay import RELAY_POLL_INTERVAL_S, AdminCommandRelay
from palserver.triad.configuration import build_server_info, read_triad_files
from palserver.triad.managed_etcd.supervisor import EtcdSupervisor
from palserver.triad.monitoring.alerts import explain_blocked_election
from palserver.triad.node import TriadNode

DIGEST_SYNC_TIMEOUT_S = 2.0

log = logging.getLogger("palserver")


class TriadCommandHandler(AdminCommandHandler):
    """An `AdminCommandHandler` that passes commands on to the master, or to both other servers."""

    _node: TriadNode

    def __init__(
        self,
        node: TriadNode,
        lock: LicenseLock,
        servers: ServerHistory,
        member: EtcdSupervisor | None,
    ) -> None:
        super().__init__(node, lock, servers, read_triad_files)
        self._managed_etcd = member
        self._active_rereads = 0
        self._relay = AdminCommandRelay(node.store, self._execute_for_peer)
        node.store.on_read = self._relay.dispatch_requests

    async def execute(self, command: str, arguments: Mapping[str, Any]) -> Mapping[str, object]:
        """Run an administrator's command, and return its result.

        ``remove`` goes to the master. ``reread`` and ``password`` run on all three servers, and
        ``history`` and ``events`` collect the records of all three. Other commands run only here.
        """
        master = self._node.store.cluster.master
        if command == "remove" and self._node.state() in {"standby", "starting"}:
            outcomes = await self._relay.send_command([master], command, arguments)
            if not outcomes:
                advice = "`palclient status` shows whether the seat is free. If not, repeat this."
                raise PalError("The master has not answered.", advice=advice)
            return unwrap_response(outcomes[master])
        # An earlier release would take a preview for a reread.
        if command == "reread" and not arguments.get("preview"):
            return await self._reread_all(arguments)
        own: dict[str, Any] = dict(await super().execute(command, arguments))
        if command == "history":
            return await self._merge_peer_histories(own, arguments)
        if command == "events":
            return await self._merge_peer_events(own, arguments)
        if command == "password":
            outcomes = await self._run_on_peers(command, arguments)
            late = "{} gets the change later, from a server that has it. {}"
            return {"missing": [late.format(*each) for each in _iter_failures(outcomes)]}
        return own

    async def sync_peers(self) -> None:
        """Send the console's password to each other server that starts, until cancelled."""
        await sync_password_to_peers(self._node, self._relay)

    async def sync_server_keys(self) -> None:
        """Restart this machine's etcd member whenever a reread changes the servers' public keys.

        etcd's certificates are derived from those public keys, and etcd reads the certificates that
        it trusts only at its start. This runs until it is cancelled.
        """
        if self._managed_etcd and self._node.files.etcd_keys:
            await restart_etcd_on_key_change(
                self._node,
                self._managed_etcd,
                lambda: self._active_rereads > 0 or self._relay.is_handling_request,
            )

    async def _compare_server_keys(self, files: LoadedFiles) -> ConfigComparison:
        return await compare_server_keys(self._node, files)

    def _add_election_blocker(self, judged: ChangeImpact, files: LoadedFiles) -> ChangeImpact:
        store = self._node.store
        cause = explain_blocked_election(store.cluster, store.server_names, store.prober)
        awaited = {
            *(store.cluster.required_for_bootstrap or store.prober.standalone_tracker.servers)
        }
        # A license that no longer names the awaited server ends the wait.
        if not (cause and files.license.is_triad and awaited & {*build_server_info(files).servers}):
            return judged
        # A new triad waits for the old single server in the usual course of growing, so the files
        # must not fail the check for that.
        if store.cluster.required_for_bootstrap:
            return judged._replace(warnings=[*judged.warnings, cause])
        return judged._replace(blocked_reason=judged.blocked_reason or cause)

    async def _merge_peer_events(
        self, own: dict[str, Any], arguments: Mapping[str, Any]
    ) -> Mapping[str, object]:
        outcomes = await self._run_on_peers("events", arguments)
        results = [own, *(each["result"] for each in outcomes.values() if "result" in each)]
        missing = [
            f"The events of {name} are missing. {why}" for name, why in _iter_failures(outcomes)
        ]
        missing += [text for each in results for text in each["missing"]]
        events = merge_events([e for each in results for e in each["events"]], arguments["limit"])
        # A full page says nothing about the time before its oldest event.
        is_full = events and len(events) == arguments["limit"]
        since_us = events[-1]["at_us"] if is_full else arguments.get("since_us", 0)
        own_first_us = await asyncio.to_thread(read_oldest_event_us, self._node.settings.state_dir)
        first_us = {self._node.name: own_first_us}
        for name, outcome in outcomes.items():
            # A server without a result is named above already.
            first_us[name] = (
                outcome["result"].get("first_us", MAX_TIMESTAMP_US) if "result" in outcome else 0
            )
        return {
            "events": events,
            "missing": [*missing, *self._lost_event_warnings(since_us, first_us)],
        }

    def _lost_event_warnings(self, since_us: int, first_us: Mapping[str, int]) -> Iterator[str]:
        """Yield a warning for each former master whose events ``palserver events`` cannot show.

        When a machine is replaced, the events in its state folder are lost. etcd records the id of
        each master's usage history file, which is in the same folder. A master counts as replaced
        if no running server has the file with that id.

        Args:
            since_us: The start of the requested period, in microseconds since 1970. A master that
                stopped before then gets no warning.
            first_us: The time of each server's oldest event, by server name. A server that still
                has events from its time as master gets no warning.
        """
        roster = self._node.store.cluster
        lost = dict[str, float]()
        present = {each.history for each in (roster.local, *roster.peers)}
        for history, (name, ended_s) in roster.lineage.meta.masters.items():
            until_s = ended_s or clock.wall_s()
            if history not in present and since_us < until_s * 1e6 < first_us.get(
                name, MAX_TIMESTAMP_US
            ):
                lost[name] = max(until_s, lost.get(name, 0.0))
        for name, until_s in lost.items():
            yield (
                f"The events of {name} are missing up to {format_local_time(until_s)}: that machine was"
                " replaced. If its state folder survives, `palserver events --state-dir` reads it."
            )

    async def _merge_peer_histories(
        self, own: dict[str, Any], arguments: Mapping[str, Any]
    ) -> Mapping[str, object]:
        """Add the usage history of the other two servers to this server's result ``own``.

        The administrator's ``palserver report`` must cover all three servers. A server that answers
        sends its history. For any other server, the copy of its history in etcd is used.
        """
        node = self._node
        answers = {node.name: await node.user_history.describe()}
        silent = {}
        for name, outcome in (await self._run_on_peers("history", arguments)).items():
            if result := outcome.get("result"):
                answers[name] = result
                own["missing"] += result["missing"]
            else:
                silent[name] = outcome.get("error", "It does not answer.")
        now_s = clock.wall_s()
        oldest = (local_day(now_s) - RETENTION).isoformat()
        period = arguments.get("since", ""), arguments.get("until", ""), oldest
        own["rows"], copied = await node.user_history.collect_peer_rows(answers, *period)
        if arguments.get("hosts"):
            hosts = {name: each["hosts"] for name, each in answers.items() if "hosts" in each}
            hosts[node.name] = await node.host_history.describe()
            own["host_rows"], _ = await node.host_history.collect_peer_rows(hosts, *period)
        found = {each["id"] for each in answers.values()}
        since = max(period[0], oldest)
        last_days = {
            name: local_day(until_s or now_s).isoformat()
            for history, (name, until_s) in node.store.cluster.lineage.meta.masters.items()
            if history not in found and history not in copied
        }
        for name, why in silent.items():
            if name in last_days or name not in copied.values():
                own["missing"].append(f"The history of {name} is missing. {why}")
        for name, last_day in last_days.items():
            if name not in silent and last_day >= since:
                own["missing"].append(
                    f"The history of {name} is missing up to {last_day}: that machine or its"
                    " history was replaced. If its state folder survives, --state-dir reads it."
                )
        return own

    async def _reread_all(self, arguments: Mapping[str, Any]) -> Mapping[str, object]:
        """Run a reread on all three servers, and return this server's result.

        The warnings in the result are updated after the other two servers have reread. Raises
        PalError if a server rejects the changed license or settings, or does not answer. A server
        that has never run in this triad, such as a new machine, need not answer.
        """
        node = self._node
        self._active_rereads += 1
        try:
            own: dict[str, Any] = dict(await super().execute("reread", arguments))
            stale = {alert.text for alert in node.alerts()}
            # A server that has never run, such as a new machine, has no old files to replace.
            # Without a quorum, `joined` may be empty or outdated, and a server that runs with the
            # old files would pass for a new one.
            store = node.store
            new = (
                node.server_names.keys() - store.cluster.ever_joined if store.view().quorum else ()
            )
            outcomes = await self._run_on_peers("reread", {"force": bool(arguments.get("force"))})
        finally:
            self._active_rereads -= 1
        if refusals := [f"{name}: {o['error']}" for name, o in outcomes.items() if "error" in o]:
            advice = (
                "That server keeps its old files. Correct them, and repeat this command; if a loss"
                " of seats is meant, with --force."
            )
            raise ConfigError("\n".join(refusals), advice=advice)
        # Wait until etcd shows the digests of the other servers' new files, or the result would
        # warn that the files differ.
        digests = {each["result"]["digests"] for each in outcomes.values() if each}
        with suppress(TimeoutError):
            async with asyncio.timeout(DIGEST_SYNC_TIMEOUT_S):
                while digests != {each.digests for each in node.store.cluster.peers}:  # noqa: ASYNC110
                    await asyncio.sleep(RELAY_POLL_INTERVAL_S)
        if self._managed_etcd:
            await wait_for_etcd_restart(node, self._managed_etcd)
        warnings = [text for text in own["warnings"] if text not in stale]
        warnings += [alert.text for alert in node.alerts()]
        for name, outcome in outcomes.items():
            if waiting := outcome.get("result", {}).get("after_restart"):
                keys = ", ".join(waiting)
                warnings.append(f"On {name}, these settings wait for a restart: {keys}.")
        silent = [name for name, outcome in outcomes.items() if not outcome]
        if behind := [name for name in silent if name not in map(node.server_names.get, new)]:
            failures = [f"{name} does not answer, and has not reread." for name in behind]
            log.warning("%s", " ".join(failures))
            raise PalError(
                "\n".join([*failures, *(f"Warning: {text}" for text in warnings)]),
                advice="This server has reread. A stopped one reads its files when it starts."
                " If it runs, see `palclient doctor`, and repeat this command.",
            )
        return own | {"warnings": warnings}

    async def _run_on_peers(
        self, command: str, arguments: Mapping[str, Any]
    ) -> dict[str, dict[str, Any]]:
        """Run a command on the other two servers, and return the outcome of each by ``port@host``.

        An outcome has a ``result`` or an ``error``, or is empty if that server does not answer.
        """
        own = self._node.store.local.server
        names = {server: name for server, name in self._node.server_names.items() if server != own}
        outcomes = await self._relay.send_command(list(names), command, arguments)
        return {name: outcomes.get(server, {}) for server, name in names.items()}

    async def _execute_for_peer(
        self, command: str, arguments: Mapping[str, Any]
    ) -> Mapping[str, object]:
        """Run a command that another server has passed on, without passing it on again."""
        result = dict(await super().execute(command, arguments))
        if command == "reread":
            result["digests"] = self._node.store.local.digests
        elif command == "events":
            folder = self._node.settings.state_dir
            result["first_us"] = await asyncio.to_thread(read_oldest_event_us, folder)
        elif command == "history":
            period = arguments.get("since", ""), arguments.get("until", "")
            result |= await self._node.user_history.read_local(*period)
            if arguments.get("hosts"):
                result["hosts"] = await self._node.host_history.read_local(*period)
        return result


def _iter_failures(outcomes: Mapping[str, Mapping[str, Any]]) -> Iterator[tuple[str, str]]:
    """Yield the name of each server that has not executed a command, with the reason.

    ``outcomes`` has each server's answer to the administrator's command, by server name. An answer
    without a ``result`` is a failure.
    """
    for name, outcome in outcomes.items():
        if "result" not in outcome:
            why = outcome.get("error", "It does not answer.")
            yield name, "It runs an older palserver." if UNKNOWN_COMMAND in why else why

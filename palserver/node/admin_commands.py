"""What an administrator can ask of a running server. Results are JSON; refusals are PalError."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict
from typing import Any, cast

from palclient.errors import ConfigError, PalError
from palclient.text.excerpt import escape_as_word
from palserver import clock
from palserver.config.changes.comparison import (
    FORCE_ADVICE,
    ConfigComparison,
    ConfigSummary,
    summarize_checkouts,
)
from palserver.config.changes.impact import ChangeImpact, ClientUsage, assess_change
from palserver.config.changes.reread_plan import FileLoader, RereadPlan
from palserver.config.files.access_keys import check_access_key_exposure
from palserver.config.files.loader import LoadedFiles, load_files
from palserver.config.host.license_lock import LicenseLock
from palserver.config.host.machine import check_listen_after_restart, resolve_listen_addresses
from palserver.config.message_context import replace_flags_with_ini_keys, reword_errors
from palserver.config.split_brain.server_history import ServerHistory
from palserver.events.event import EventQuery
from palserver.licensing.checks.address_families import address_family_alerts
from palserver.model.alerts import Alert
from palserver.model.license_lines import count_seats, describe_seats, valid_spans
from palserver.model.matched_text import UNKNOWN_COMMAND
from palserver.node.master import NOT_COMMITTED, ResponseFuture
from palserver.node.monitors.change_warnings import ChangeWarnings
from palserver.node.monitors.config_files import DiskWatch
from palserver.node.monitors.previous_servers import FormerWatch
from palserver.node.monitors.reread_warnings import RereadWarnings
from palserver.node.node import ServerNode
from palserver.state_dir.directory import check_state_dir_writable
from palserver.state_dir.password import (
    PasswordHash,
    decode_password,
    read_password_or_default,
    write_password,
)

FILE_POLL_INTERVAL_S = 1.0

REMOVAL_BATCH_SIZE = 100
"""Checkouts in one decision, which must fit into one transaction of etcd."""

log = logging.getLogger("palserver")


class AdminCommandHandler:
    """Runs the administrator's commands on one server. The caller has checked who asks."""

    def __init__(
        self,
        node: ServerNode,
        lock: LicenseLock,
        servers: ServerHistory,
        read: FileLoader = load_files,
    ) -> None:
        self._node = node
        self._license_lock = lock
        self._port = int(node.name.partition("@")[0])
        self.file_monitor = DiskWatch(node, read)
        self.previous_servers = FormerWatch(node, servers)
        self.change_warnings = ChangeWarnings(node)
        self._reread_warnings = RereadWarnings(node)
        self._publish_warnings()
        self._reread_lock = asyncio.Lock()
        self._password_lock = asyncio.Lock()

    async def execute(self, command: str, arguments: Mapping[str, Any]) -> Mapping[str, object]:
        """Run a command by its name."""
        match command:
            case "reread":
                flags = {name: bool(arguments.get(name)) for name in ("force", "preview")}
                return await self.reread(**flags)
            case "served":
                key = self._node.settings.server_key
                held = summarize_checkouts(self._node.held_checkouts())
                served = {"served": asdict(self.file_monitor.served), "held": held}
                config = self._node.settings.config
                paths = {"key": key and str(key), "config": config and str(config)}
                return served | paths | {"port": self._port}
            case "remove":
                return await self.remove(**arguments)
            case "history":
                return await self.history()
            case "events":
                self._node.flush_repeated_denials()
                return await self._node.events.read(EventQuery(**arguments), self._node.name)
            case "password":
                return await self._store_password(decode_password(arguments))
        raise PalError(f"The running server {UNKNOWN_COMMAND} {command}.", advice="Restart it.")

    async def sync_peers(self) -> None:
        """Keep the other servers up to date, until cancelled. A single server has none."""

    async def sync_server_keys(self) -> None:
        """Let etcd trust the server keys of each new license, until cancelled. Only in a triad."""

    async def _compare_server_keys(self, files: LoadedFiles) -> ConfigComparison:  # noqa: ARG002
        """Say what the server keys of new files change for etcd. A single server has no etcd."""
        return ConfigComparison([], [])

    def _add_election_blocker(self, judged: ChangeImpact, files: LoadedFiles) -> ChangeImpact:  # noqa: ARG002
        """Add to a judgment of new files why no master would be elected. Only in a triad."""
        return judged

    async def _assess_reread(
        self, plan: RereadPlan, found: ConfigSummary, *, probe_again: bool = False
    ) -> ChangeImpact:
        """Say what a reread by this plan, which has ``found`` these files, would do."""
        keys, others = await asyncio.gather(
            self._compare_server_keys(plan.after_reread),
            self.previous_servers.try_files(plan.after_reread, asks_again=probe_again),
        )
        use = ClientUsage(
            summarize_checkouts(self._node.held_checkouts()),
            recent_triad=self.change_warnings.recent_triad(),
        )
        judged = assess_change(
            self.file_monitor.served, found, use, others, self._node.license_time_s()
        )
        judged = self._add_election_blocker(judged, plan.after_reread)
        changes = [*judged.changes, *keys.changes, *_list_settings(plan)]
        return judged._replace(changes=changes, problems=[*judged.problems, *keys.problems])

    async def _store_password(self, password: PasswordHash) -> Mapping[str, object]:
        folder = self._node.settings.state_dir
        async with self._password_lock:
            if password.serial > read_password_or_default(folder).serial:
                await asyncio.to_thread(write_password, folder, password)
                log.info("The password of the console has changed.")
        return {"missing": []}

    async def reread(self, *, force: bool = False, preview: bool = False) -> Mapping[str, object]:
        """Read the license, the options, the key and the certificates again.

        Files that would take seats or lock clients out need ``force``. The result lists the
        ``changes``, the ``problems`` that refuse the files or were overruled, and ``warnings``.
        A ``preview`` changes nothing and raises nothing; ``needs_force`` says if that would help.
        """
        node = self._node
        async with self._reread_lock:
            node.debug_log.reopen()
            try:
                files = await self.file_monitor.read()
                judged = await self._assess_reread(self.file_monitor.plan, self.file_monitor.found)
                denied = await self._reread_warnings.find_denied(files)
                if preview:
                    late = self._reread_warnings.for_result(denied, self.file_monitor.found.signers)
                    late += await self._check_restart(self.file_monitor.plan)
                    late += address_family_alerts(files.single_ip_version_rules, node.addresses)
                    alerts = [
                        *late,
                        *self.file_monitor.notes,
                        *files.alerts_at(node.license_time_s()),
                    ]
                    return build_config_report(
                        files,
                        judged,
                        alerts,
                        self.file_monitor.plan.pending_restart,
                        node.license_time_s(),
                    )
                if judged.problems and not force:
                    raise ConfigError("\n".join(judged.problems), advice=FORCE_ADVICE)
                self._license_lock.acquire(files.license, files.server)
            except PalError as error:
                if preview:
                    nothing = {"changes": [], "summary": [], "warnings": [], "needs_force": False}
                    return {**nothing, "problems": [str(error)]}
                kept = "The reread is refused, and the old files stay in force."
                log.error("%s\n%s", error, kept)  # noqa: TRY400 - not a defect
                raise ConfigError(error.message, advice=f"{error.advice} {kept}".strip()) from error
            log.info("Reread %s", ", ".join(files.license_paths))
            for change in judged.changes:
                log.info("Changed: %s", change)
            for problem in judged.problems:
                log.warning("Forced: %s", problem)
            for warning in judged.warnings if force else ():
                log.warning("Forced: %s", warning)
            before = self.file_monitor.served
            self.file_monitor.adopt(files, is_forced=force)
            node.settings = files.settings
            node.configure(files)
            self._reread_warnings.adopt(files, denied, is_forced=force)
            # These are reported with the node's alerts, unless this reread dismisses them.
            standing = {alert.text for alert in node.alerts_by_source.get("former", ())}
            warnings = [text for text in judged.warnings if text not in standing]
            judged = judged._replace(
                warnings=warnings + self.previous_servers.adopt(files, is_forced=force)
            )
            self.change_warnings.adopt(before, self.file_monitor.served, is_forced=force)
            self._publish_warnings()
        if force and not node.suspension_reason:
            judged = judged._replace(blocked_reason="")
        late = self._reread_warnings.for_result(denied, {})
        alerts = [*late, *node.alerts(), *await self._check_restart(self.file_monitor.plan)]
        return build_config_report(
            files, judged, alerts, self.file_monitor.plan.pending_restart, node.license_time_s()
        )

    async def check(self, flags: Sequence[str], read: FileLoader) -> Mapping[str, object]:
        """Judge a reread and the next start, with ``flags`` that outrank this server's own.

        The result is that of a preview. Raises PalError for files that cannot be used.
        """
        wall_s = self._node.license_time_s()
        plan, found, notes = await self.file_monitor.try_flags(flags, read)
        judged = await self._assess_reread(plan, found, probe_again=True)
        files = plan.after_restart
        settings = plan.after_restart.settings
        notes += await self._check_restart(plan)
        notes += [alert for alert in self._node.store.view().alerts if alert.kind == "store"]
        with reword_errors(settings):
            notes += await asyncio.to_thread(
                check_listen_after_restart, files.server, settings.listen, self._port
            )
            addresses = await asyncio.to_thread(
                resolve_listen_addresses, files.server, settings.listen
            )
        notes += address_family_alerts(files.single_ip_version_rules, addresses)
        late = self._reread_warnings.for_result(
            await self._reread_warnings.find_denied(files), found.signers
        )
        alerts = [*late, *check_access_key_exposure(settings), *files.alerts_at(wall_s), *notes]
        return build_config_report(files, judged, alerts, plan.pending_restart, wall_s)

    async def _check_restart(self, plan: RereadPlan) -> list[Alert]:
        """Warn of a restart that would lock clients out, or fail for its state folder."""
        node = self._node
        restart = plan.after_restart.settings
        alerts = node.plaintext_clients.check_restart(
            node.settings, restart, is_master=bool(node.master)
        )
        if "state-dir" in plan.pending_restart:
            alerts += await asyncio.to_thread(check_state_dir_writable, restart.state_dir)
        return alerts

    async def watch_files(self) -> None:
        """Keep the warnings about the files on disk current, until cancelled."""
        while True:
            await asyncio.sleep(FILE_POLL_INTERVAL_S)
            await self.refresh_warnings()

    async def refresh_warnings(self) -> None:
        """Look once at the files on disk, and at the holders whom the rules would deny."""
        async with self._reread_lock:
            self._node.debug_log.reopen()
            await self.file_monitor.look()
            await self.check_startup_config()

    async def check_startup_config(self) -> None:
        """Warn of the files of this start as a reread would, once the held seats are known."""
        self._publish_warnings()
        await self._reread_warnings.resume()
        self._reread_warnings.refresh(self.file_monitor.served.signers)

    def _publish_warnings(self) -> None:
        if self.change_warnings.refresh(self.file_monitor.served):
            self._reread_warnings.doubt_all()
        self._reread_warnings.refresh(self.file_monitor.served.signers)

    async def remove(
        self, *, feature: str, user: str, host: str | None, force: bool
    ) -> Mapping[str, object]:
        """Free the seats of a user. Returns those ``removed``, and the ``borrowed`` ones left.

        If there are none, ``similar`` has the user and host of holders who may be meant.
        """
        master = self._node.master
        advice = "`palclient doctor` says why. Then repeat this command."
        if master is None or master.is_read_only:
            raise PalError("This server cannot change seats at the moment.", advice=advice)
        found: dict[str, list[object]] = {"removed": [], "borrowed": []}
        ids = master.service.find_checkout_ids(feature, user, host)
        for start in range(0, len(ids), REMOVAL_BATCH_SIZE):
            answer: ResponseFuture = asyncio.get_running_loop().create_future()
            if master.is_serving:
                part = ids[start : start + REMOVAL_BATCH_SIZE]
                now = clock.elapsed_s()
                master.submit(master.service.remove_checkouts(part, force=force, now=now), answer)
            else:
                answer.set_result(NOT_COMMITTED)
            reply = await answer
            if reply.status != 200:
                raise PalError("The removal may not have been stored, or in part.", advice=advice)
            for name, entries in found.items():
                entries.extend(cast("list[object]", reply.body[name]))
        if any(found.values()):
            return found
        return {**found, "similar": _similar(master.holders(feature), user, host)}

    async def history(self) -> Mapping[str, object]:
        """Bring the history file up to date.

        Returns the ``rows`` of other servers, and what is ``missing`` from a report, in sentences.
        """
        self._node.update_history()
        await self._node.history.flush()
        is_behind = self._node.history.is_failing
        missing = ["The latest use is missing: the history cannot be written."] if is_behind else []
        return {"rows": [], "missing": missing}


def _similar(holders: Iterable[Mapping[str, Any]], user: str, host: str | None) -> list[list[str]]:
    """Return the user and host of each holder whom the administrator may have meant.

    Logs show a blank as ``_``, and Windows ignores the case of names.
    """

    def is_like(name: str, given: str | None) -> bool:
        return given is None or escape_as_word(name).casefold() == escape_as_word(given).casefold()

    names = {(each["user"], each.get("host") or "") for each in holders}
    return sorted([one, on] for one, on in names if is_like(one, user) and is_like(on, host))


def _list_settings(plan: RereadPlan) -> list[str]:
    return [f"The setting {key}: {change}." for key, change in plan.live_changes.items()]


def build_config_report(
    files: LoadedFiles,
    impact: ChangeImpact,
    alerts: Iterable[Alert],
    needs_restart: Mapping[str, str] | None = None,
    wall_s: float | None = None,
) -> dict[str, object]:
    """Return the result of ``reread`` and ``check``. The settings in ``waiting`` need a restart.

    The seats are counted at the time ``wall_s``, by default now by this machine's clock.
    """
    pools = files.lines.items()
    wall_s = wall_s or clock.wall_s()
    texts = [alert.text for alert in alerts]
    # A warning that stands is among the alerts too, with a further sentence.
    texts += [
        new for new in (impact.blocked_reason, *impact.warnings) if not any(new in e for e in texts)
    ]
    warnings = dict.fromkeys(
        replace_flags_with_ini_keys(text, files.settings) for text in texts if text
    )
    return {
        "license": files.license.path,
        "licenses": files.license_paths,
        "options": files.options and files.options.path,
        "features": {name: count_seats(valid_spans(each, wall_s)) for name, each in pools},
        "summary": [f"{name}: {describe_seats(each, wall_s)}" for name, each in pools],
        "changes": impact.changes,
        "after_restart": dict(needs_restart or {}),
        "problems": impact.problems,
        "needs_force": bool(impact.problems),
        "hold": impact.blocked_reason,
        "warnings": [*files.lint_messages, *files.settings.override_warnings, *warnings],
    }

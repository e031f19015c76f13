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
from palserver.config.changes.comparison import FORCE, Comparison, Served, count_held
from palserver.config.changes.impact import Judgment, Use, judge_change
from palserver.config.changes.reread_plan import Plan, Read
from palserver.config.files.access_keys import key_alerts
from palserver.config.files.loader import Files, read_files
from palserver.config.host.license_lock import LicenseLock
from palserver.config.host.machine import check_next_place, find_addresses
from palserver.config.message_context import fitting_errors, name_keys
from palserver.config.split_brain.server_history import ServerMemory
from palserver.events.event import Query
from palserver.licensing.checks.address_families import family_alerts
from palserver.model.alerts import Alert
from palserver.model.license_lines import count_seats, describe_seats, valid_spans
from palserver.model.matched_text import UNKNOWN_COMMAND
from palserver.node.master import UNSTORED, Pending
from palserver.node.monitors.change_warnings import ChangeWarnings
from palserver.node.monitors.config_files import DiskWatch
from palserver.node.monitors.previous_servers import FormerWatch
from palserver.node.monitors.reread_warnings import RereadWarnings
from palserver.node.node import Node
from palserver.state_dir.directory import try_folder
from palserver.state_dir.password import Password, decode_password, last_password, write_password

WATCH_S = 1.0

REMOVED_AT_ONCE = 100
"""Checkouts in one decision, which must fit into one transaction of etcd."""

log = logging.getLogger("palserver")


class Administration:
    """Runs the administrator's commands on one server. The caller has checked who asks."""

    def __init__(
        self, node: Node, lock: LicenseLock, servers: ServerMemory, read: Read = read_files
    ) -> None:
        self._node = node
        self._lock = lock
        self._port = int(node.name.partition("@")[0])
        self.disk = DiskWatch(node, read)
        self.former = FormerWatch(node, servers)
        self.change_warnings = ChangeWarnings(node)
        self._reread_warnings = RereadWarnings(node)
        self._publish_warnings()
        self._rereading = asyncio.Lock()
        self._setting_password = asyncio.Lock()

    async def execute(self, command: str, arguments: Mapping[str, Any]) -> Mapping[str, object]:
        """Run a command by its name."""
        match command:
            case "reread":
                flags = {name: bool(arguments.get(name)) for name in ("force", "preview")}
                return await self.reread(**flags)
            case "served":
                key = self._node.settings.server_key
                held = count_held(self._node.held())
                served = {"served": asdict(self.disk.served), "held": held}
                config = self._node.settings.config
                paths = {"key": key and str(key), "config": config and str(config)}
                return served | paths | {"port": self._port}
            case "remove":
                return await self.remove(**arguments)
            case "history":
                return await self.history()
            case "events":
                self._node.list_repeats()
                return await self._node.events.read(Query(**arguments), self._node.name)
            case "password":
                return await self._keep_password(decode_password(arguments))
        raise PalError(f"The running server {UNKNOWN_COMMAND} {command}.", advice="Restart it.")

    async def follow_others(self) -> None:
        """Keep the other servers up to date, until cancelled. A single server has none."""

    async def follow_keys(self) -> None:
        """Let etcd trust the server keys of each new license, until cancelled. Only in a triad."""

    async def _compare_keys(self, files: Files) -> Comparison:  # noqa: ARG002
        """Say what the server keys of new files change for etcd. A single server has no etcd."""
        return Comparison([], [])

    def _add_wait(self, judged: Judgment, files: Files) -> Judgment:  # noqa: ARG002
        """Add to a judgment of new files why no master would be elected. Only in a triad."""
        return judged

    async def _judge(self, plan: Plan, found: Served, *, asks_again: bool = False) -> Judgment:
        """Say what a reread by this plan, which has ``found`` these files, would do."""
        keys, others = await asyncio.gather(
            self._compare_keys(plan.reread),
            self.former.try_files(plan.reread, asks_again=asks_again),
        )
        use = Use(count_held(self._node.held()), recent_triad=self.change_warnings.recent_triad())
        judged = judge_change(self.disk.served, found, use, others, self._node.agreed_s())
        judged = self._add_wait(judged, plan.reread)
        changes = [*judged.changes, *keys.changes, *_list_settings(plan)]
        return judged._replace(changes=changes, problems=[*judged.problems, *keys.problems])

    async def _keep_password(self, password: Password) -> Mapping[str, object]:
        folder = self._node.settings.state_dir
        async with self._setting_password:
            if password.serial > last_password(folder).serial:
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
        async with self._rereading:
            node.debug_log.reopen()
            try:
                files = await self.disk.read()
                judged = await self._judge(self.disk.plan, self.disk.found)
                denied = await self._reread_warnings.find_denied(files)
                if preview:
                    late = self._reread_warnings.for_result(denied, self.disk.found.signers)
                    late += await self._foresee(self.disk.plan)
                    late += family_alerts(files.one_family, node.addresses)
                    alerts = [*late, *self.disk.notes, *files.alerts_at(node.agreed_s())]
                    return describe_files(
                        files, judged, alerts, self.disk.plan.waiting, node.agreed_s()
                    )
                if judged.problems and not force:
                    raise ConfigError("\n".join(judged.problems), advice=FORCE)
                self._lock.hold(files.license, files.server)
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
            before = self.disk.served
            self.disk.adopt(files, is_forced=force)
            node.settings = files.settings
            node.configure(files)
            self._reread_warnings.adopt(files, denied, is_forced=force)
            # These are reported with the node's alerts, unless this reread dismisses them.
            standing = {alert.text for alert in node.notices.get("former", ())}
            warnings = [text for text in judged.warnings if text not in standing]
            judged = judged._replace(warnings=warnings + self.former.adopt(files, is_forced=force))
            self.change_warnings.adopt(before, self.disk.served, is_forced=force)
            self._publish_warnings()
        if force and not node.hold_cause:
            judged = judged._replace(hold="")
        late = self._reread_warnings.for_result(denied, {})
        alerts = [*late, *node.alerts(), *await self._foresee(self.disk.plan)]
        return describe_files(files, judged, alerts, self.disk.plan.waiting, node.agreed_s())

    async def check(self, flags: Sequence[str], read: Read) -> Mapping[str, object]:
        """Judge a reread and the next start, with ``flags`` that outrank this server's own.

        The result is that of a preview. Raises PalError for files that cannot be used.
        """
        wall_s = self._node.agreed_s()
        plan, found, notes = await self.disk.try_flags(flags, read)
        judged = await self._judge(plan, found, asks_again=True)
        files = plan.restart
        settings = plan.restart.settings
        notes += await self._foresee(plan)
        notes += [alert for alert in self._node.store.view().alerts if alert.kind == "store"]
        with fitting_errors(settings):
            notes += await asyncio.to_thread(
                check_next_place, files.server, settings.listen, self._port
            )
            addresses = await asyncio.to_thread(find_addresses, files.server, settings.listen)
        notes += family_alerts(files.one_family, addresses)
        late = self._reread_warnings.for_result(
            await self._reread_warnings.find_denied(files), found.signers
        )
        alerts = [*late, *key_alerts(settings), *files.alerts_at(wall_s), *notes]
        return describe_files(files, judged, alerts, plan.waiting, wall_s)

    async def _foresee(self, plan: Plan) -> list[Alert]:
        """Warn of a restart that would lock clients out, or fail for its state folder."""
        node = self._node
        restart = plan.restart.settings
        alerts = node.plain_clients.foresee(node.settings, restart, is_master=bool(node.master))
        if "state-dir" in plan.waiting:
            alerts += await asyncio.to_thread(try_folder, restart.state_dir)
        return alerts

    async def watch_files(self) -> None:
        """Keep the warnings about the files on disk current, until cancelled."""
        while True:
            await asyncio.sleep(WATCH_S)
            await self.refresh_warnings()

    async def refresh_warnings(self) -> None:
        """Look once at the files on disk, and at the holders whom the rules would deny."""
        async with self._rereading:
            self._node.debug_log.reopen()
            await self.disk.look()
            await self.judge_start()

    async def judge_start(self) -> None:
        """Warn of the files of this start as a reread would, once the held seats are known."""
        self._publish_warnings()
        await self._reread_warnings.resume()
        self._reread_warnings.refresh(self.disk.served.signers)

    def _publish_warnings(self) -> None:
        if self.change_warnings.refresh(self.disk.served):
            self._reread_warnings.doubt_all()
        self._reread_warnings.refresh(self.disk.served.signers)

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
        ids = master.service.ids_of(feature, user, host)
        for start in range(0, len(ids), REMOVED_AT_ONCE):
            answer: Pending = asyncio.get_running_loop().create_future()
            if master.is_serving:
                part = ids[start : start + REMOVED_AT_ONCE]
                now = clock.elapsed_s()
                master.submit(master.service.remove_ids(part, force=force, now=now), answer)
            else:
                answer.set_result(UNSTORED)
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
        self._node.settle_history()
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


def _list_settings(plan: Plan) -> list[str]:
    return [f"The setting {key}: {change}." for key, change in plan.changes.items()]


def describe_files(
    files: Files,
    judged: Judgment,
    alerts: Iterable[Alert],
    waiting: Mapping[str, str] | None = None,
    wall_s: float | None = None,
) -> dict[str, object]:
    """Return the result of ``reread`` and ``check``. The settings in ``waiting`` need a restart.

    The seats are counted at the time ``wall_s``, by default now by this machine's clock.
    """
    pools = files.lines.items()
    wall_s = wall_s or clock.wall_s()
    texts = [alert.text for alert in alerts]
    # A warning that stands is among the alerts too, with a further sentence.
    texts += [new for new in (judged.hold, *judged.warnings) if not any(new in e for e in texts)]
    warnings = dict.fromkeys(name_keys(text, files.settings) for text in texts if text)
    return {
        "license": files.license.path,
        "licenses": files.license_paths,
        "options": files.options and files.options.path,
        "features": {name: count_seats(valid_spans(each, wall_s)) for name, each in pools},
        "summary": [f"{name}: {describe_seats(each, wall_s)}" for name, each in pools],
        "changes": judged.changes,
        "after_restart": dict(waiting or {}),
        "problems": judged.problems,
        "needs_force": bool(judged.problems),
        "hold": judged.hold,
        "warnings": [*files.remarks, *files.settings.remarks, *warnings],
    }

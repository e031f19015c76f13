"""Warn while the files on disk would not start the server that runs now."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress

from palclient.errors import ConfigError, PalError
from palserver import clock
from palserver.config.changes.comparison import (
    ConfigSummary,
    assume_all_in_use,
    list_reduced_features,
)
from palserver.config.changes.impact import ClientUsage, assess_change
from palserver.config.changes.reread_plan import FileLoader, RereadPlan, plan_reread
from palserver.config.files.fingerprint import fingerprint_files
from palserver.config.files.license_paths import save_license_paths
from palserver.config.files.loader import LoadedFiles, format_public_error, load_error_alerts
from palserver.config.files.options_tracker import OptionsFileTracker
from palserver.config.host.machine import (
    get_endpoint,
    get_listen_endpoint,
    resolve_listen_addresses,
)
from palserver.config.message_context import replace_flags_with_ini_keys
from palserver.config.settings import strip_directories
from palserver.config.settings_lint import lint_state_dir
from palserver.config.split_brain.startup_gate import PreviousServerGroups
from palserver.model.alerts import Alert, abbreviate_names
from palserver.model.timing import NEVER
from palserver.node.node import ServerNode

RETRY_S = 30.0
"""How often unusable files are read though they look the same: the cause may be elsewhere."""

GRACE_S = 10.0
"""How long a harmless change may wait for its reread without a warning."""

log = logging.getLogger("palserver")


class DiskWatch:
    """Compares a server's files on disk with those in force, and keeps the warnings about that.

    Otherwise a bad edit would show only at the next restart. Make one call at a time.

    Attributes:
        plan: What a reread and a restart would put in force, as of the last `read`.
        found: What the server would serve after that reread.
        notes: What the files of the last `read` would warn of, beyond their own alerts.
    """

    def __init__(self, node: ServerNode, read: FileLoader) -> None:
        self._node = node
        self._read = read
        self._place = get_listen_endpoint(node.files.server, node.settings.listen)
        self._memory = OptionsFileTracker(node.settings.state_dir)
        self._seen: object = None
        self._retry_at = NEVER
        self._etcd_member = node.files.etcd_member
        self._listen_fault = ""
        self._unread = ""
        self._unread_since = NEVER
        self._alerts: list[Alert] = []
        self.plan = RereadPlan(node.files, node.files, {}, {})
        self.notes: list[Alert] = []
        self.found = ConfigSummary.from_files(node.files)
        self._served: tuple[LoadedFiles, ConfigSummary]
        self.adopt(node.files)

    @property
    def served(self) -> ConfigSummary:
        """What the files in force serve."""
        if self._served[0] is not self._node.files:
            self._served = self._node.files, ConfigSummary.from_files(self._node.files)
        return self._served[1]

    def adopt(self, files: LoadedFiles, *, is_forced: bool = False) -> None:
        """Note that the files of the last `read` are in force."""
        self._served = (files, self.found)
        self._coming_lines = files.schedule
        # The member learns the hosts of new keys without a restart of the server.
        self._etcd_member = {**files.etcd_member, **self._etcd_member}
        self._memory.record(files, force=is_forced)
        save_license_paths(self._node.settings.state_dir, files.license_paths)
        self._lost = list(self._memory.alerts(files))
        self._publish(self._check_next_start(self.plan))

    async def look(self) -> None:
        """Read the files if they have changed."""
        is_due = clock.elapsed_s() >= self._retry_at
        has_changed = await self._fingerprint() != self._seen
        if has_changed or is_due or self._node.files.schedule is not self._coming_lines:
            with suppress(PalError):
                await self.read()
        self._publish(self._alerts, self._unread)

    async def _fingerprint(self) -> object:
        return await asyncio.to_thread(fingerprint_files, self._node.files, self.plan.after_restart)

    async def read(self) -> LoadedFiles:
        """Return the files on disk, without putting them in force. Raises PalError."""
        node = self._node
        self._seen = await self._fingerprint()
        self._retry_at = clock.elapsed_s() + RETRY_S
        self._coming_lines = node.files.schedule
        try:
            self.plan, self.found = await asyncio.to_thread(self._load, self._read)
            files = self.plan.after_reread
            _check_place(node.files, files)
            self._listen_fault = await asyncio.to_thread(self._try_next_address, self.plan)
        except PalError as error:
            self._publish([_unfit(format_public_error(error, self.plan.after_restart.settings))])
            raise
        self._retry_at = NEVER
        self.notes = self._list_notes(self.plan)
        use = ClientUsage(assume_all_in_use(self.served))
        wall_s = self._node.license_time_s()
        changes, problems, *_ = assess_change(
            self.served, self.found, use, PreviousServerGroups(), wall_s
        )
        if shrunk := list_reduced_features(self.served, self.found, wall_s):
            problems.append(f"They have fewer seats of {abbreviate_names(shrunk)}.")
        causes = [strip_directories(each, node.settings) for each in problems[:1]]
        unread = ", ".join([*["the files"] * bool(changes), *self.plan.live_changes])
        self._publish([*self.notes, *map(_unfit, causes)], "" if problems else unread)
        if files.load_error:
            raise files.load_error
        return files

    async def try_flags(
        self, flags: Sequence[str], read: FileLoader
    ) -> tuple[RereadPlan, ConfigSummary, list[Alert]]:
        """Return the ``plan``, ``found`` and ``notes`` of a `read` with further flags.

        It changes nothing. Raises PalError.
        """
        plan, found = await asyncio.to_thread(self._load, read, flags)
        if "with-etcd" not in plan.pending_restart and "etcd" not in plan.pending_restart:
            _check_place(self._node.files, plan.after_reread)
        if plan.after_reread.load_error:
            raise plan.after_reread.load_error
        notes = self._list_notes(plan)
        config = plan.after_restart.settings.config
        if config != self._node.settings.config:
            text = (
                f"The running server does not read {config}, nor would it after a restart. Start it"
                " with this --config, or give that to `palserver service --install`."
            )
            notes.append(Alert(kind="flags", text=text))
        return plan, found, notes

    def _load(
        self, read: FileLoader, flags: Sequence[str] = ()
    ) -> tuple[RereadPlan, ConfigSummary]:
        try:
            plan = plan_reread(self._node.files, read, flags)
            return plan, ConfigSummary.from_files(plan.after_reread)
        except PalError:
            raise
        except Exception as error:
            # Whatever somebody has put on the disk must not end a server that runs.
            log.exception("The files cannot be read.")
            what = f"The files cannot be read: {type(error).__name__}."
            raise ConfigError(what, advice="See the server's log.") from error

    def _try_next_address(self, plan: RereadPlan) -> str:
        """Return why the next start could not listen on the host of a changed SERVER line. Blocks.

        Releases accept such a line in a reread. A wrong ``listen`` in the settings file raises
        ConfigError instead. No port is tried, since a `check` may be trying it at this moment.
        """
        settings = plan.after_restart.settings
        try:
            host, _ = get_listen_endpoint(plan.after_restart.server, settings.listen)
            if host != self._place[0]:
                resolve_listen_addresses(plan.after_restart.server, settings.listen)
        except ConfigError as error:
            if settings.config and settings.listen and "listen" in plan.pending_restart:
                form = replace_flags_with_ini_keys(error.advice, settings)
                advice = f"Correct the setting listen in {settings.config}. {form}"
                raise ConfigError(error.message, advice=advice) from error
            return f"The next start would fail. {error.message} {error.advice}"
        return ""

    def _list_notes(self, plan: RereadPlan) -> list[Alert]:
        return [*self._check_next_start(plan), *self._memory.alerts(plan.after_reread)]

    def _check_next_start(self, plan: RereadPlan) -> list[Alert]:
        """Return a warning for each change that only a restart applies, or that would fail it."""
        files = plan.after_restart
        settings = plan.after_restart.settings
        texts = []
        if self._listen_fault and plan is self.plan:
            texts.append(self._listen_fault)
        elif (
            place := get_listen_endpoint(files.server, self._node.settings.listen)
        ) != self._place:
            texts.append(
                f"The new host or port of the SERVER line, {place[1] or ''}@{place[0]}, applies"
                " after a restart. Change the clients' SERVERNAME then, or write the old one back."
            )
        if settings.node not in {None, files.role.value}:
            texts.append(f"The next start of this server needs --node {files.role.value}.")
        if plan.pending_restart:
            texts.append(
                f"These settings wait for a restart: {', '.join(plan.pending_restart)}. Restart the server,"
                " or change them back."
            )
        if "state-dir" in plan.pending_restart:
            texts.append(
                "The seats and the history do not follow to the new state-dir. To keep them, stop"
                " the server and move the folder before the next start. For a service, then repeat"
                " `palserver service --install`."
            )
        if any(self._etcd_member.get(k, v) != v for k, v in plan.after_reread.etcd_member.items()):
            texts.append(
                "This server's member of etcd gets the new hosts or HEARTBEAT_INTERVAL of the"
                " SERVER lines at a restart. When all three servers run, restart one at a time."
            )
        alerts = [Alert(kind="files", text=text) for text in texts]
        return [*alerts, *lint_state_dir(settings), *load_error_alerts(files, settings)]

    def _publish(self, alerts: list[Alert], unread: str = "") -> None:
        """Set the notices. ``unread`` names what has changed on disk without harm."""
        now = clock.elapsed_s()
        self._alerts = alerts
        self._unread = unread
        self._unread_since = min(self._unread_since, now) if unread else NEVER
        if now >= self._unread_since + GRACE_S:
            text = (
                f"A change on disk is not in force, but would be after a restart: {unread}."
                " `palserver check` shows it. Run `palserver reread`, or undo it."
            )
            alerts = [*alerts, Alert(kind="files", text=text)]
        self._node.alerts_by_source["files"] = list(dict.fromkeys([*self._lost, *alerts]))


def _unfit(cause: str) -> Alert:
    """Return the warning that the files on disk are unusable or harmful, for this cause."""
    text = (
        f"The files on disk would not start the same server. {cause} The old files are still in"
        " force; `palserver reread` has the details."
    )
    return Alert(kind="files", text=text)


def _check_place(old: LoadedFiles, new: LoadedFiles) -> None:
    """Raise ConfigError for a change of the triad that a running server cannot follow."""
    has_moved = get_endpoint(old.server) != get_endpoint(new.server)
    if old.license.is_triad != new.license.is_triad or (has_moved and old.role != new.role):
        raise ConfigError(
            f"{new.license.path} changes the number of servers, or the line of this one.",
            advice="Restart the server for that. Before, see what `palserver check` says.",
        )
    if old.etcd_keys and not new.etcd_keys:
        raise ConfigError(
            "There are certificate files for etcd now, but this server runs without them.",
            advice="To use them, give each server its files, and restart all three.",
        )
    if new.etcd_keys and not old.etcd_keys:
        raise ConfigError(
            "The certificate files for etcd, with which this server runs, are missing.",
            advice="Put them back. To do without them, remove them on all three servers, and"
            " restart all three.",
        )

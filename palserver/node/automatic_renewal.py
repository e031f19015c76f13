"""Apply a renewal that was copied to the server, if nobody has run ``reread``.

This happens only while a feature has no valid line, so it cannot make things worse for that
feature. Only the license files are read. Staged options, keys and settings wait for ``reread``,
because nobody is watching, and they could lock everyone out.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import dataclass, replace

from palclient.errors import PalError
from palclient.licenses.options.reader import OptionsFile
from palserver import clock
from palserver.background import run_in_background
from palserver.config.changes.comparison import ConfigSummary, get_public_text, summarize_checkouts
from palserver.config.changes.impact import ChangeImpact, ClientUsage, assess_change
from palserver.config.files.fingerprint import fingerprint_licenses
from palserver.config.files.license_paths import save_license_paths
from palserver.config.files.loader import LoadedConfigFiles, format_public_error, reload_licenses
from palserver.config.host.license_lock import LicenseLock
from palserver.config.settings import strip_directories
from palserver.config.split_brain.startup_gate import PreviousServerGroups
from palserver.events.event import AuditEvent
from palserver.model.alerts import Alert, abbreviate_names, has_valid_line
from palserver.model.timing import DAY_S, LONG_AGO, NEVER, to_day_number
from palserver.node.audit import describe_reread
from palserver.node.license_switch import PreparedFiles
from palserver.node.monitors.config_files import RETRY_INTERVAL_S, ConfigFileMonitor
from palserver.node.node import LicenseServerNode
from palserver.task_errors import TaskErrorLog

POLL_INTERVAL_S = 1.0

SETTLE_S = 2.0
"""How long the files must stay unchanged, so that half a copy is not applied."""

REVIEW_INTERVAL_S = 10.0
"""How often a decision is reviewed, since it depends on the held seats."""

MAX_UNDECIDED_S = 30.0
"""How long a hung disk can postpone the denial of a feature that has expired."""

log = logging.getLogger("palserver")


@dataclass(frozen=True, slots=True, kw_only=True)
class _Decision:
    """What to do on one day about the license files on disk.

    Attributes:
        features: The features that have no valid line on that day.
        renewal: The files on disk as of that day, if they are usable and differ from those in use.
        obstacle: Why they are not applied.
        changes: How they differ from the active files.
    """

    features: Sequence[str] = ()
    renewal: PreparedFiles | None = None
    obstacle: str = ""
    changes: Sequence[str] = ()
    review_at: float = NEVER


class AutomaticRenewal:
    """Decides for today and tomorrow, so that a renewal can take over exactly at midnight."""

    def __init__(
        self, node: LicenseServerNode, license_lock: LicenseLock, monitor: ConfigFileMonitor
    ) -> None:
        self._monitor = monitor
        self._node = node
        self._license_lock = license_lock
        self._errors = TaskErrorLog()
        # The decisions, by day number, hold for these active files and this state of the disk.
        self._decisions: dict[int, _Decision] = {}
        self._sources = node.files.sources
        self._fingerprint: object = None
        self._changed_at = LONG_AGO
        self._polled_at = LONG_AGO
        node.apply_due_renewal = self._apply_if_due
        node.is_renewal_pending = self._is_pending

    async def watch(self) -> None:
        """Call `poll` periodically until canceled."""
        while True:
            await self.poll()
            await asyncio.sleep(POLL_INTERVAL_S)

    async def poll(self) -> None:
        """Check the license files, apply a renewal that is due, and publish why one must wait."""
        node = self._node
        self._polled_at = clock.elapsed_s()
        await self._detect_changes()
        if clock.elapsed_s() < self._changed_at + SETTLE_S:
            return
        today = to_day_number(node.license_time_s())
        days = today, today + 1
        self._decisions = {day: self._decisions[day] for day in days if day in self._decisions}
        for day in days:
            await self._review(day)
            node.update_active_license_lines()
        self.publish_alert()

    def publish_alert(self) -> None:
        """Say why the files on disk do not renew a feature today, or else tomorrow."""
        wall_s = self._node.license_time_s()
        decisions = map(self._find_decision, (wall_s, wall_s + DAY_S))
        alerts = [
            _build_alert(decision) for decision in decisions if decision and decision.obstacle
        ]
        self._node.alerts_by_source["renewal"] = alerts[:1]

    async def _detect_changes(self) -> bool:
        """Discard the decisions if the files on disk or in use have changed, and say so."""
        node = self._node
        fingerprint = await asyncio.to_thread(fingerprint_licenses, node.settings.licenses)
        if fingerprint == self._fingerprint and node.files.sources is self._sources:
            return False
        if self._fingerprint not in (None, fingerprint):
            self._changed_at = clock.elapsed_s()
        self._fingerprint = fingerprint
        self._sources = node.files.sources
        self._decisions.clear()
        return True

    async def _review(self, day: int) -> None:
        """Make the decision for ``day`` if it is missing or due for review."""
        previous = self._decisions.get(day)
        if previous and clock.elapsed_s() < previous.review_at:
            return
        wall_s = day * DAY_S
        active = self._find_active_files(wall_s)
        if active is None or active.files.sources is not self._sources:
            return
        lines = active.files.lines
        features = [name for name in lines if not has_valid_line({name: lines[name]}, wall_s)]
        decision = _Decision(features=features, renewal=previous.renewal if previous else None)
        if features:
            decision = await self._assess(decision, active, wall_s)
        if not await self._detect_changes():
            self._decisions[day] = decision

    def _find_active_files(self, wall_s: float) -> PreparedFiles | None:
        """Return the files in use as of ``wall_s``, or None if they are still being prepared."""
        files = self._node.files
        if files.schedule.covers(wall_s):
            return PreparedFiles(files, self._monitor.active_config)
        return self._node.license_switch.find_prepared(files, wall_s)

    async def _assess(self, decision: _Decision, active: PreparedFiles, wall_s: float) -> _Decision:
        """Complete ``decision`` from the files on disk, and the seats that are held now."""
        try:
            renewal = decision.renewal or await run_in_background(
                _load_renewal, active.files, wall_s
            )
            if renewal is None:
                return decision
            impact = await self._predict_impact(active, renewal, wall_s)
        except PalError as error:
            obstacle = format_public_error(error, active.files.settings)
        except Exception as error:  # noqa: BLE001 - a malformed file must not end the server
            self._errors.report("reading a renewal", error)
            obstacle = "They cannot be read. See the server's log."
        else:
            return replace(
                decision,
                renewal=renewal,
                obstacle=_find_obstacle(decision.features, renewal, impact, wall_s),
                changes=impact.changes,
                review_at=clock.elapsed_s() + REVIEW_INTERVAL_S,
            )
        return replace(decision, obstacle=obstacle, review_at=clock.elapsed_s() + RETRY_INTERVAL_S)

    async def _predict_impact(
        self, active: PreparedFiles, renewal: PreparedFiles, wall_s: float
    ) -> ChangeImpact:
        held = await run_in_background(summarize_checkouts, list(self._node.held_checkouts()))
        now_s = self._node.license_time_s()
        dropped = {checkouts.feature for checkouts in held} - renewal.files.lines.keys()
        if dropped and now_s < wall_s:
            # A reread today needs no --force for a drop that only starts at midnight.
            today = await run_in_background(renewal.files.as_of, now_s)
            scheduled = dropped & today.lines.keys()
            held = [checkouts for checkouts in held if checkouts.feature not in scheduled]
        # Clients can read the problems in the status, so they must not name holders.
        usage = ClientUsage([checkouts._replace(checkouts=0, holders=()) for checkouts in held])
        return await run_in_background(
            assess_change, active.summary, renewal.summary, usage, PreviousServerGroups(), wall_s
        )

    def _find_decision(self, wall_s: float) -> _Decision | None:
        is_current = self._node.files.sources is self._sources
        return self._decisions.get(to_day_number(wall_s)) if is_current else None

    def _is_pending(self, wall_s: float) -> bool:
        """Whether new files on disk may be about to renew a feature at ``wall_s``."""
        if decision := self._find_decision(wall_s):
            return decision.renewal is not None and not decision.obstacle
        has_changed = self._changed_at != LONG_AGO
        return has_changed and clock.elapsed_s() < self._polled_at + MAX_UNDECIDED_S

    def _apply_if_due(self, wall_s: float) -> None:
        """Switch to the renewal that was approved for the day of ``wall_s``, if there is one."""
        decision = self._find_decision(wall_s)
        if decision is None or decision.renewal is None or decision.obstacle:
            return
        node = self._node
        files = decision.renewal.files
        try:
            self._license_lock.acquire(files.license, files.server)
        except PalError as error:
            obstacle = format_public_error(error, node.settings)
            self._decisions[to_day_number(wall_s)] = replace(decision, obstacle=obstacle)
            return
        names = abbreviate_names(decision.features)
        reason = f"The license files were reread automatically, because {names} had no valid line."
        log.info("%s Now serving %s", reason, ", ".join(files.license_paths))
        detail = describe_reread(reason, decision.changes)
        node.events.record([AuditEvent(0, "reread", detail=detail)])
        save_license_paths(node.settings.state_dir, files.license_paths)
        self._changed_at = LONG_AGO
        node.alerts_by_source["renewal"] = []  # Before the switch logs the alerts again.
        node.switch_files(decision.renewal)


def _load_renewal(active: LoadedConfigFiles, wall_s: float) -> PreparedFiles | None:
    files = reload_licenses(active, wall_s)
    return PreparedFiles(files, ConfigSummary.from_files(files)) if files else None


def _find_obstacle(
    features: Sequence[str], renewal: PreparedFiles, impact: ChangeImpact, wall_s: float
) -> str:
    """Return why usable files must not renew ``features`` automatically, or "" if they may."""
    if not any(renewal.summary.valid_lines(name, wall_s) for name in features):
        return "They have no valid line either."
    if not _allows_automatic_reread(renewal.files.options):
        return "The options file has AUTOMATIC_REREAD OFF."
    if impact.problems:
        problem = strip_directories(get_public_text(impact.problems[0]), renewal.files.settings)
        return f"They need `palserver reread --force`. {problem}"
    return ""


def _allows_automatic_reread(options: OptionsFile | None) -> bool:
    settings = [
        option.arguments[0].upper()
        for option in (options.others if options else ())
        if option.keyword == "AUTOMATIC_REREAD"
    ]
    return settings[-1:] != ["OFF"]


def _build_alert(decision: _Decision) -> Alert:
    text = (
        f"The license files on disk cannot renew {abbreviate_names(decision.features)}"
        f" automatically. {decision.obstacle} Review them with `palserver check`, then run"
        " `palserver reread`."
    )
    return Alert(kind="license", text=text)

"""Judge the files of a start as a reread would, and keep the warnings about changed files."""

from __future__ import annotations

import logging
from dataclasses import replace

from palserver.config.changes.comparison import ConfigSummary, summarize_checkouts
from palserver.config.changes.config_history import DISMISS_ADVICE, ConfigHistory, ConfigSnapshot
from palserver.config.changes.impact import ClientUsage, assess_change
from palserver.config.split_brain.startup_gate import PreviousServerGroups
from palserver.node.node import ServerNode

log = logging.getLogger("palserver")


class ChangeWarnings:
    """Keeps `ConfigHistory` up to date for a running server, and publishes its warnings.

    The files of a start are noted as served only when the server is master or standby. Before that
    it does not know the held seats; and files with which it never gets that far were never served.
    """

    def __init__(self, node: ServerNode) -> None:
        self._node = node
        self._memory = ConfigHistory(node.settings.state_dir)
        last = self._memory.last
        self._before_start = last and last._replace(until_s=self._node.license_time_s())
        self._noted: ConfigSummary | None = None
        self._names_at_start = ""

    def use(self) -> ClientUsage:
        """Return how the server is used now."""
        return ClientUsage(
            summarize_checkouts(self._node.held_checkouts()),
            self._node.plaintext_clients.has_connections,
        )

    def recent_triad(self) -> str:
        """Return the names of the triad in which this server has lately served; empty if none."""
        return self._memory.recent_triad(self._node.license_time_s())

    def refresh(self, served: ConfigSummary) -> bool:
        """Bring the warnings up to date for the files in force.

        Returns True once after a start whose license or options differ from those of the last run.
        """
        node = self._node
        self._names_at_start = self._names_at_start or served.servers
        has_new_rules = False
        if self._noted is None and node.state() in {"master", "standby"}:
            has_new_rules = self._judge_start(served)
        elif self._noted is not None and self._noted is not served:
            self._note(None, served)
        served = self._with_real_name(served)
        alerts = self._memory.alerts(
            self._before_start, served, node.settings, self._node.license_time_s()
        )
        if node.suspension_reason:
            # A forced reread would also end the wait, and seats would be granted twice.
            alerts = [replace(e, text=e.text.removesuffix(f" {DISMISS_ADVICE}")) for e in alerts]
        node.alerts_by_source["change"] = alerts
        return has_new_rules

    def adopt(self, before: ConfigSummary, served: ConfigSummary, *, is_forced: bool) -> None:
        """Note that a reread has put other files in force. Call `refresh` next."""
        before = self._with_real_name(before)
        if is_forced:
            self._memory.unconfirmed = []
            self._before_start = None
            self._note(None, served)
        elif self._noted is not None:
            self._note(ConfigSnapshot(before, ClientUsage(), self._node.license_time_s()), served)
        elif self._before_start is None:
            self._before_start = ConfigSnapshot(before, ClientUsage(), self._node.license_time_s())

    def note_stop(self) -> None:
        """Store what is held, for ``check`` while the server is stopped, and for the next start."""
        if self._noted is not None:
            served = self._with_real_name(self._noted)
            self._memory.record(None, served, self.use(), self._node.license_time_s())

    def _judge_start(self, served: ConfigSummary) -> bool:
        before, self._before_start = self._before_start, None
        if before is None:
            self._note(None, served)
            return False
        # Programs may have lost their seats to the new files already, so those of the stop count.
        held = {each[:2]: each for each in (*before.usage.held, *self.use().held)}
        before = before._replace(usage=before.usage._replace(held=[*held.values()]))
        found = assess_change(
            before.config, served, before.usage, PreviousServerGroups(), self._node.license_time_s()
        )
        for change in found.changes:
            log.info("Changed since the last run: %s", change)
        for problem in found.problems:
            log.warning("A reread would have refused this: %s", problem)
        self._note(before, served)
        return ([*before.config.rules], before.config.terms) != (served.rules, served.terms)

    def _note(self, change: ConfigSnapshot | None, served: ConfigSummary) -> None:
        self._noted = served
        self._memory.record(
            change, self._with_real_name(served), ClientUsage(), self._node.license_time_s()
        )

    def _with_real_name(self, served: ConfigSummary) -> ConfigSummary:
        """Undo a new host or port that a single server has reread. Only its restart applies it."""
        is_triad = self._node.files.license.is_triad
        return served if is_triad else replace(served, servers=self._names_at_start)

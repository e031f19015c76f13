"""Decide when ``keep-names`` may delete old names, and run each pass."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from datetime import date
from functools import partial

from palclient.errors import explain
from palserver import clock
from palserver.background import run_in_background
from palserver.events.file import EVENTS_FILE
from palserver.history.clones import STANDALONE_PREFIX
from palserver.history.file import HISTORY_FILE, HOSTS_FILE
from palserver.model.alerts import Alert
from palserver.model.timing import HOUR_S, LONG_AGO, NEVER
from palserver.node.node import LicenseServerNode
from palserver.retention.databases import anonymize_history, delete_old_events
from palserver.retention.debug_logs import trim_debug_logs
from palserver.retention.policy import get_first_kept_day

POLL_INTERVAL_S = 60.0

GRACE_PERIOD_S = HOUR_S
"""How long a value must be undisputed first, so that a typo or a wrong clock can be corrected."""

RETRY_INTERVAL_S = HOUR_S

Step = Callable[[], Awaitable[None]]

log = logging.getLogger("palserver")


class NameRetentionTask:
    """Deletes old names once a day. A failure raises a warning, and never stops the server."""

    def __init__(self, node: LicenseServerNode) -> None:
        self._node = node
        self._started_at = clock.elapsed_s()
        self._agreed_days: int | None = None
        self._agreed_since = NEVER
        self._completed_day: date | None = None
        self._completed_day_by_step: dict[str, date] = {}
        self._retry_at = LONG_AGO
        self._pass_started_at = NEVER
        self._failed_steps: list[str] = []

    async def run(self) -> None:
        """Call `poll` regularly, until canceled."""
        while True:
            await self.poll()
            await asyncio.sleep(POLL_INTERVAL_S)

    async def poll(self) -> None:
        """Run a pass if one is due."""
        now = clock.elapsed_s()
        days = self._get_agreed_days()
        if days != self._agreed_days:
            self._agreed_days = days
            self._agreed_since = now
        if not days or now < max(self._agreed_since + GRACE_PERIOD_S, self._retry_at):
            return
        self._node.poll_clock()
        first_day = get_first_kept_day(days, self._node.clock_monitor.safe_epoch_s + now)
        if first_day != self._completed_day:
            self._pass_started_at = now
            await self._run_pass(days, first_day)
            self._pass_started_at = NEVER
            self._retry_at = now + RETRY_INTERVAL_S if self._failed_steps else LONG_AGO
            self.publish_alerts()

    def publish_alerts(self) -> None:
        """Warn in the status about anything that keeps old names from being deleted."""
        node = self._node
        now = clock.elapsed_s()
        texts = node.list_retention_mismatches()
        if not node.settings.keep_names:
            self._failed_steps = []
        # A triad's servers need a moment to find each other.
        elif now >= self._started_at + POLL_INTERVAL_S:
            texts += node.list_retention_obstacles()
        if self._failed_steps:
            texts.append(
                f"Old names remain in {', '.join(self._failed_steps)}, although keep-names is set."
                " The server retries every hour. See its log for the cause."
            )
        if now >= self._pass_started_at + RETRY_INTERVAL_S:
            texts.append("Deleting old names for keep-names has stalled. Check the disk.")
        node.alerts_by_source["names"] = [Alert(kind="names", text=text) for text in texts]

    def _get_agreed_days(self) -> int | None:
        """Return the value of ``keep-names``, or None if it is unset or must not be applied."""
        node = self._node
        is_disputed = node.list_retention_mismatches() or node.list_retention_obstacles()
        return None if is_disputed else node.settings.keep_names

    async def _run_pass(self, days: int, first_day: date) -> None:
        node = self._node
        # Store what is still in memory, which can be old after the machine has slept.
        node.update_history()
        await node.history.sync()
        await node.events.flush()
        # A server that has lost etcd still lists its last known peers. Only this step shows that it
        # is not alone, and it keeps a backup from bringing back what the files have lost.
        if not await self._try_step("etcd", partial(node.anonymize_backups, first_day)):
            self._failed_steps = ["etcd and the state directory"]
            return
        failed_steps = []
        for name, step in self._list_file_steps(first_day).items():
            if self._get_agreed_days() != days:  # The value was corrected during the pass.
                return
            # Otherwise, one failing file would have every database rewritten each hour.
            if self._completed_day_by_step.get(name) == first_day:
                continue
            if await self._try_step(name, step):
                self._completed_day_by_step[name] = first_day
            else:
                failed_steps.append(name)
        self._failed_steps = failed_steps
        if not failed_steps:
            self._completed_day = first_day
            log.info("Deleted the names before %s, because keep-names is %d.", first_day, days)

    def _list_file_steps(self, first_day: date) -> dict[str, Step]:
        """Return the step for each file. The logs are first, because they can free disk space."""
        node = self._node
        state_dir = node.settings.state_dir
        delete_events = partial(delete_old_events, state_dir / EVENTS_FILE, first_day)
        steps: dict[str, Step] = {
            "debug.log": partial(trim_debug_logs, node.debug_log, first_day),
            EVENTS_FILE: partial(run_in_background, node.events.call_exclusively, delete_events),
        }
        for name in (HISTORY_FILE, HOSTS_FILE):
            for file_name in (name, STANDALONE_PREFIX + name):
                anonymize = partial(anonymize_history, state_dir / file_name, first_day)
                steps[file_name] = partial(node.history.run_exclusively, anonymize)
        return steps

    async def _try_step(self, name: str, step: Step) -> bool:
        try:
            await step()
        except Exception as error:  # noqa: BLE001 - no failure may stop licensing
            log.warning("Cannot delete old names in %s: %s.", name, explain(error))
            return False
        return True

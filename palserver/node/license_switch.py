"""Select the license lines of another day off the event loop.

Validating a large license takes longer than a master's etcd lease lasts, and all three servers
reach midnight together. The next change is therefore prepared in advance.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from palserver.background import run_in_background
from palserver.config.changes.comparison import ConfigSummary
from palserver.config.files.license_sources import LicenseSources
from palserver.config.files.loader import LoadedConfigFiles
from palserver.model.timing import NEVER, to_day_number
from palserver.task_errors import TaskErrorLog


class PreparedFiles(NamedTuple):
    """A configuration that is ready to apply, and its summary, which is also slow to build."""

    files: LoadedConfigFiles
    summary: ConfigSummary


class LicenseSwitch:
    """Prepares the active files for their next change, or for the current day after a clock jump.

    Attributes:
        task: The latest preparation.
    """

    def __init__(self) -> None:
        self.task: asyncio.Task[None] | None = None
        self._target: tuple[LicenseSources, int] | None = None
        self._prepared: PreparedFiles | None = None
        self._errors = TaskErrorLog()

    def find_prepared(self, active: LoadedConfigFiles, wall_s: float) -> PreparedFiles | None:
        """Return the ``active`` files as of ``wall_s``, if they have been prepared."""
        prepared = self._prepared
        if prepared and prepared.files.sources is active.sources:
            return prepared if prepared.files.schedule.covers(wall_s) else None
        return None

    def prepare(self, active: LoadedConfigFiles, wall_s: float) -> None:
        """Start preparing what follows the ``active`` files at ``wall_s``, unless it has begun."""
        target_s = active.schedule.until_s if active.schedule.covers(wall_s) else wall_s
        if target_s == NEVER:
            return
        day = to_day_number(target_s)
        if self._target and self._target[0] is active.sources and self._target[1] == day:
            return
        self._target = active.sources, day
        if self.task:
            self.task.cancel()

        async def select_lines() -> None:
            self._prepared = await run_in_background(_select_lines, active, target_s)

        self.task = asyncio.create_task(
            self._errors.keep_running("selecting the license lines", select_lines)
        )


def _select_lines(active: LoadedConfigFiles, wall_s: float) -> PreparedFiles:
    files = active.as_of(wall_s)
    return PreparedFiles(files, ConfigSummary.from_files(files))

"""``served.json``: a summary of the files that a server last served, kept in its state folder.

At a start, the server compares its present files with that summary, and warns if the change takes
seats away or locks clients out. While such a warning lasts, the summary from before the change is
kept too. Otherwise a second restart would find no change, and end the warning.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any, NamedTuple

from palserver.config.changes.comparison import ConfigSummary, FeatureCheckouts
from palserver.config.changes.impact import ClientUsage, assess_change
from palserver.config.settings import Settings, strip_directories
from palserver.config.split_brain.startup_gate import PreviousServerGroups
from palserver.model.alerts import Alert
from palserver.model.timing import HOUR_S
from palserver.state_dir.json_file import read_json, write_json

CONFIG_HISTORY_FILE = "served.json"
FORMAT_VERSION = 1

WARNING_DURATION_S = 24 * HOUR_S
"""How long a server warns that clients must be changed, for example after it got a new name.

The warning ends by time, since the server cannot see whether the clients were changed.
"""

MAX_UNCONFIRMED = 3

DISMISS_ADVICE = "If this is meant, `palserver reread --force` ends this warning."

_DAMAGE = (OSError, ValueError, LookupError, TypeError, AttributeError, OverflowError)


class ConfigSnapshot(NamedTuple):
    """A summary of the files that a server served until ``until_s``, and of who held seats then."""

    config: ConfigSummary
    usage: ClientUsage
    until_s: float = 0.0


class ConfigHistory:
    """Reads and writes ``served.json``, the summary of the files that a server last served. Blocks.

    Attributes:
        last: A summary of the files that the server last served. None if ``served.json`` is damaged
            or missing, as in a new state folder or after an upgrade from release 0.5.0.
        unconfirmed: Summaries of still earlier files. When a server starts with changed files that
            take seats away, it warns, and keeps the summary from before that change here. So the
            warning outlasts a restart, until the files are corrected or ``reread --force`` confirms
            them.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / CONFIG_HISTORY_FILE
        self._stored = ""
        self.last: ConfigSnapshot | None = None
        self.unconfirmed: list[ConfigSnapshot] = []
        self._triad = ""
        self._alone_since_s = 0.0
        with suppress(*_DAMAGE):
            stored = read_json(self._path)
            self.last = _read_earlier(stored["last"])
            self.unconfirmed = list(map(_read_earlier, stored["unconfirmed"]))
            self._alone_since_s = float(stored["alone_since_s"])
            self._triad = str(stored["triad"])
            self._stored = json.dumps(stored)

    def recent_triad(self, wall_s: float) -> str:
        """Return the SERVERNAME of the triad in which this server last served; empty if none.

        The result is also empty once the server has run as a single server for a day. By then its
        clients are assumed to have been redirected from the triad's names.
        """
        if self.last and _is_triad(self.last.config):
            return self.last.config.servers
        return self._triad if wall_s < self._alone_since_s + WARNING_DURATION_S else ""

    def alerts(
        self,
        change: ConfigSnapshot | None,
        served: ConfigSummary,
        settings: Settings,
        wall_s: float,
    ) -> list[Alert]:
        """Return warnings if a change of the server's files has cost seats or locked out clients.

        Every client can read the warnings, so they name neither holders nor folders.

        Args:
            change: A summary of the files that were just replaced. None if there are none, or if
                `note` has stored it already.
            served: A summary of the present files.
            settings: The server's settings, whose folders are removed from the warnings.
            wall_s: The present time, in seconds since 1970.
        """
        texts = [
            f"{strip_directories(text, settings)} {DISMISS_ADVICE}"
            for each in self._with(change, served, wall_s)
            for text in _list_warnings(each, served, wall_s)
        ]
        return [Alert(kind="files", text=text) for text in dict.fromkeys(texts)]

    def record(
        self, change: ConfigSnapshot | None, served: ConfigSummary, use: ClientUsage, wall_s: float
    ) -> None:
        """Write to ``served.json`` a summary of the ``served`` files, and of their present ``use``.

        If the server's files were just replaced, ``change`` is a summary of the old files. That
        summary is stored too if the replacement causes a warning, for example about lost seats. The
        warning can then be repeated after a restart. A failed write is ignored.
        """
        earlier = self._with(change, served, wall_s)
        warned = [each for each in earlier if _list_warnings(each, served, wall_s)]
        self.unconfirmed = warned[-MAX_UNCONFIRMED:]
        if self.last and _is_triad(self.last.config) and not _is_triad(served):
            self._triad = self.last.config.servers
            self._alone_since_s = wall_s
        self.last = ConfigSnapshot(served, use)
        members = {
            "version": FORMAT_VERSION,
            "last": _as_json(self.last),
            "unconfirmed": list(map(_as_json, self.unconfirmed)),
            "triad": self._triad,
            "alone_since_s": self._alone_since_s,
        }
        if (text := json.dumps(members)) != self._stored:
            with suppress(OSError):
                write_json(self._path, members)
                self._stored = text

    def _with(
        self, change: ConfigSnapshot | None, served: ConfigSummary, wall_s: float
    ) -> list[ConfigSnapshot]:
        """Return the summaries of earlier files to compare with the ``served`` files, for warnings.

        The list has the stored summaries that caused a warning before. It ends with ``change``, the
        summary of the files that were just replaced, unless that is None.
        """
        if change is None:
            return self.unconfirmed
        change = change._replace(
            usage=change.usage._replace(recent_triad=self.recent_triad(wall_s))
        )
        recent = [each for each in self.unconfirmed if wall_s < each.until_s + WARNING_DURATION_S]
        if any(_is_same(each.config, served, wall_s) for each in recent):
            # The administrator has put the earlier files back. The clients still fit those.
            change = change._replace(until_s=0.0)
        return [*self.unconfirmed, change]


def _is_triad(served: ConfigSummary) -> bool:
    return "," in served.servers


def _is_same(one: ConfigSummary, other: ConfigSummary, wall_s: float) -> bool:
    return not any(assess_change(one, other, ClientUsage(), PreviousServerGroups(), wall_s))


def _list_warnings(earlier: ConfigSnapshot, served: ConfigSummary, wall_s: float) -> list[str]:
    nameless = [FeatureCheckouts(each.feature, each.version) for each in earlier.usage.held]
    use = earlier.usage._replace(held=nameless)
    found = assess_change(earlier.config, served, use, PreviousServerGroups(), wall_s)
    texts = [
        f"A reread would refuse the files of this start. {problem}" for problem in found.problems
    ]
    return texts + (found.warnings if wall_s < earlier.until_s + WARNING_DURATION_S else [])


def _as_json(earlier: ConfigSnapshot) -> dict[str, object]:
    return {"served": asdict(earlier.config), **earlier.usage._asdict(), "until_s": earlier.until_s}


def _read_earlier(members: Mapping[str, Any]) -> ConfigSnapshot:
    served = ConfigSummary.from_json(members["served"])
    held = list(map(FeatureCheckouts._make, members["held"]))
    use = ClientUsage(
        held, bool(members["has_plain_clients"]), str(members.get("recent_triad", ""))
    )
    # A value of a wrong type must raise here, where it cannot keep the server from starting.
    assess_change(served, served, use, PreviousServerGroups(), 0.0)
    return ConfigSnapshot(served, use, float(members["until_s"]))

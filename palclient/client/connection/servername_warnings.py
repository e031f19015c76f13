"""Warn about incorrect SERVERNAME entries."""

from __future__ import annotations

from collections.abc import Iterable

from palclient.core.failover.servername_check import MismatchKind, ServerNameFinding, check_topology
from palclient.core.failover.topology import Topology
from palclient.messages import logs


class ServerNameWarningLogger:
    """Logs one warning for each incorrect SERVERNAME entry."""

    def __init__(self) -> None:
        self._logged: set[str] = set()

    def check(self, topology: Topology) -> None:
        """Warn about entries that lead to the wrong server, such as a member of another triad."""
        if not topology.is_in_order:
            self._log_once(check_topology(topology))

    def check_unreachable(self, findings: Iterable[ServerNameFinding]) -> None:
        """Warn about unreachable entries that are probably misspelled or outdated.

        ``findings`` are the differences between SERVERNAME and what the servers report. One is
        logged only if the reachable servers list the missing server under another name.
        """
        self._log_once(
            finding for finding in findings if finding.mismatch is MismatchKind.OTHER_NAME
        )

    def _log_once(self, findings: Iterable[ServerNameFinding]) -> None:
        for finding in findings:
            if finding.message not in self._logged:
                self._logged.add(finding.message)
                logs.write("warning", "SERVERNAME: %s", finding.message)

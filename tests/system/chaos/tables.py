"""Summarize the results by kind of episode, for table and JSON output."""

from __future__ import annotations

import statistics
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from tests.system.chaos.controller import EpisodeResult
from tests.system.chaos.episodes import DOUBLE_FAULT_KINDS, KINDS

FAILOVER_KINDS = ("kill", "freeze", "isolate", "stop", "handover")
"""The ways in which a master loses its role.

``isolate`` is the only partition that always deposes the master.
"""

TABLE_HEADER = (
    f"{'episode':<24} {'n':>3} {'election':>9} {'client delay: n':>20} {'median':>8}"
    f" {'99 %':>8} {'worst':>8} {'requests':>9} {'checkouts':>10} {'errors':>7} {'lost':>5}"
    f" {'over-issued':>12} {'orphaned':>9}"
)
TABLE_FOOTER = (
    "times in ms; election: median; client delay: from the end of the election (or the checkout"
    " call, if later) to each client's first seat; requests: median sent meanwhile; *: two nodes"
    " fail, so errors and lost leases are not violations"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultStatisticsRow:
    """The results of all episodes of one kind. The field names are the keys of the JSON output.

    ``beyond_*`` is the time that clients took to get a seat after the election. None means that
    nothing was measured.
    """

    kind: str
    episodes: int
    election_s: float | None
    waiting: int  # clients that got a seat after the election
    beyond_median_s: float | None
    beyond_99_s: float | None
    beyond_worst_s: float | None
    requests_median: float | None
    requests_most: int | None
    checkouts: int
    errors: int
    lost: int
    over_issued: int
    orphaned: int

    def format(self) -> str:
        """Return this row as aligned text. An asterisk marks episodes in which two nodes fail."""
        name = f"{self.kind}{' *' if self.kind in DOUBLE_FAULT_KINDS else ''}"
        requests = "-" if self.requests_median is None else f"{self.requests_median:g}"
        return (
            f"{name:<24} {self.episodes:>3} {_format_ms(self.election_s):>9} {self.waiting:>20}"
            f" {_format_ms(self.beyond_median_s):>8} {_format_ms(self.beyond_99_s):>8}"
            f" {_format_ms(self.beyond_worst_s):>8} {requests:>9} {self.checkouts:>10}"
            f" {self.errors:>7}"
            f" {self.lost:>5} {self.over_issued:>12} {self.orphaned:>9}"
        )


def summarize_by_kind(results: Sequence[EpisodeResult]) -> Iterator[FaultStatisticsRow]:
    """Yield a summary row for each kind of episode that was run."""
    for kind in KINDS:
        matching = [result for result in results if result.kind == kind]
        if matching:
            yield _summarize(kind, matching)


def _summarize(kind: str, results: Sequence[EpisodeResult]) -> FaultStatisticsRow:
    """Aggregate episodes of one kind. ``beyond_*`` are the clients' delays after the election."""
    elections = [result.election_s for result in results if result.election_s is not None]
    delays = sorted(delay for result in results for delay in result.client_delays_s)
    requests = [count for result in results for count in result.request_counts]
    return FaultStatisticsRow(
        kind=kind,
        episodes=len(results),
        election_s=statistics.median(elections) if elections else None,
        waiting=len(delays),
        beyond_median_s=statistics.median(delays) if delays else None,
        beyond_99_s=delays[-(len(delays) // 100) - 1] if delays else None,
        beyond_worst_s=delays[-1] if delays else None,
        requests_median=statistics.median(requests) if requests else None,
        requests_most=max(requests, default=None),
        checkouts=sum(result.checkouts for result in results),
        errors=sum(result.errors for result in results),
        lost=sum(result.lost for result in results),
        over_issued=sum(
            violation.checker == "over-issued"
            for result in results
            for violation in result.violations
        ),
        orphaned=sum(result.orphaned for result in results),
    )


def _format_ms(seconds: float | None) -> str:
    return "-" if seconds is None else f"{seconds * 1000:.1f}"

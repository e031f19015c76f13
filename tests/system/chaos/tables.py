"""One row per kind of episode, for the table and for JSON."""

from __future__ import annotations

import statistics
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from tests.system.chaos.controller import EpisodeResult
from tests.system.chaos.episodes import DOUBLE_FAULT_KINDS, KINDS

FAILOVER_KINDS = ("kill", "freeze", "isolate", "stop", "handover")
"""The ways in which a master loses its role.

Of the partitions, this is the one that always deposes the master.
"""

TABLE_HEADER = (
    f"{'episode':<24} {'n':>3} {'election':>9} {'client beyond it: n':>20} {'median':>8}"
    f" {'99 %':>8} {'worst':>8} {'requests':>9} {'checkouts':>10} {'errors':>7} {'lost':>5}"
    f" {'over-issued':>12} {'orphaned':>9}"
)
TABLE_FOOTER = (
    "times in ms, elections are medians; beyond it: from its end to each client's first seat (from"
    " its asking, where that is later); requests: all that the client sent meanwhile, the median; *"
    " two nodes are lost, and errors and losses are no violation"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class SummaryRow:
    """The results of the episodes of one kind.

    Times in seconds; None where nothing was measured.
    """

    kind: str
    episodes: int
    election_s: float | None
    waiting: int  # clients that got a seat after it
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

    def line(self) -> str:
        """Return the row of the table."""
        name = f"{self.kind}{' *' if self.kind in DOUBLE_FAULT_KINDS else ''}"
        requests = "-" if self.requests_median is None else f"{self.requests_median:g}"
        return (
            f"{name:<24} {self.episodes:>3} {_ms(self.election_s):>9} {self.waiting:>20}"
            f" {_ms(self.beyond_median_s):>8} {_ms(self.beyond_99_s):>8}"
            f" {_ms(self.beyond_worst_s):>8} {requests:>9} {self.checkouts:>10} {self.errors:>7}"
            f" {self.lost:>5} {self.over_issued:>12} {self.orphaned:>9}"
        )


def summarize_by_kind(results: Sequence[EpisodeResult]) -> Iterator[SummaryRow]:
    """Return the figures of each kind that was run."""
    for kind in KINDS:
        rows = [result for result in results if result.kind == kind]
        if rows:
            yield _of_kind(kind, rows)


def _of_kind(kind: str, rows: Sequence[EpisodeResult]) -> SummaryRow:
    elections = [result.election_s for result in rows if result.election_s is not None]
    shares = sorted(share for result in rows for share in result.client_delays_s)
    requests = [each for result in rows for each in result.requests]
    return SummaryRow(
        kind=kind,
        episodes=len(rows),
        election_s=statistics.median(elections) if elections else None,
        waiting=len(shares),
        beyond_median_s=statistics.median(shares) if shares else None,
        beyond_99_s=shares[-(len(shares) // 100) - 1] if shares else None,
        beyond_worst_s=shares[-1] if shares else None,
        requests_median=statistics.median(requests) if requests else None,
        requests_most=max(requests, default=None),
        checkouts=sum(result.checkouts for result in rows),
        errors=sum(result.errors for result in rows),
        lost=sum(result.lost for result in rows),
        over_issued=sum(
            violation.checker == "over-issued" for result in rows for violation in result.violations
        ),
        orphaned=sum(result.orphaned for result in rows),
    )


def _ms(seconds: float | None) -> str:
    return "-" if seconds is None else f"{seconds * 1000:.1f}"

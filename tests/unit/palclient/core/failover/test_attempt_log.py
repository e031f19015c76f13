"""The log of attempts is complete and bounded, however long the call takes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from palclient.core.failover.attempt_log import (
    MAX_MERGED_ATTEMPTS,
    MAX_RECENT_ATTEMPTS,
    FailedAttemptLog,
)
from tests.support.core_factories import checkout_expecting_unavailable, make_probe, make_triad
from tests.support.simulated.scripted_triad import ScriptedTriad, down


def log_refused_connections(
    count: int, existing_log: FailedAttemptLog | None = None
) -> FailedAttemptLog:
    """Add ``count`` refused connections, one per second, to a new or existing attempt log.

    Each entry's detail is its index.
    """
    log = existing_log or FailedAttemptLog()
    for second in range(count):
        log.add(replace(make_probe("lic1", "refused", f"{second}"), began_s=float(second)))
    return log


def test_recent_attempts_have_one_entry_each() -> None:
    assert [
        (probe.detail, probe.times)
        for probe in log_refused_connections(MAX_RECENT_ATTEMPTS).probes()
    ] == [(f"{second}", 1) for second in range(MAX_RECENT_ATTEMPTS)]


def test_older_attempts_with_same_outcome_are_merged() -> None:
    """A merged entry has the first attempt's start time, the last one's detail, and a count."""
    log = FailedAttemptLog()
    log.add(make_probe("lic2", "timed out"))
    oldest, merged, *recent = log_refused_connections(MAX_RECENT_ATTEMPTS + 40, log).probes()

    assert oldest == make_probe("lic2", "timed out")
    assert merged == replace(make_probe("lic1", "refused", "39"), times=40)
    assert [probe.detail for probe in recent] == [
        f"{second}" for second in range(40, MAX_RECENT_ATTEMPTS + 40)
    ]


def test_log_drops_oldest_entries_when_all_outcomes_differ() -> None:
    log = FailedAttemptLog()
    for number in range(2 * MAX_MERGED_ATTEMPTS):
        log.add(make_probe("lic1", f"problem-{number}"))
    assert [probe.outcome for probe in log.probes()] == [
        f"problem-{number}"
        for number in range(MAX_MERGED_ATTEMPTS - MAX_RECENT_ATTEMPTS, 2 * MAX_MERGED_ATTEMPTS)
    ]


@pytest.mark.long
def test_error_after_15_minutes_of_retries_counts_every_request() -> None:
    triad: ScriptedTriad = make_triad(down(), down(), down())
    error = checkout_expecting_unavailable(triad, timeout_s=900.0)
    request_count = sum(
        len(triad.request_times(role)) for role in ("primary", "secondary", "tertiary")
    )

    assert request_count > 1000
    assert sum(probe.times for probe in error.probes) == request_count
    # Older attempts are merged into one entry per node.
    assert len(error.probes) == MAX_RECENT_ATTEMPTS + 3
    assert error.probes[0].began_s == 0.0
    assert all(
        f"asked {len(triad.request_times(role))} times" in str(error)
        for role in ("primary", "secondary", "tertiary")
    )


@pytest.mark.parametrize("durations_s", [(1.0, 5.0), (5.0, 1.0)])
def test_merged_entry_keeps_longest_duration(durations_s):
    log = FailedAttemptLog()
    for took_s in durations_s:
        log.add(make_probe("lic2", "timed out", took_s=took_s))
    merged, *_ = log_refused_connections(MAX_RECENT_ATTEMPTS, log).probes()
    assert merged.took_s == max(durations_s)

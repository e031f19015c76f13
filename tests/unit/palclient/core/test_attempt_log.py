"""The log of attempts is complete and bounded, however long the call takes."""

from __future__ import annotations

from dataclasses import replace

from palclient.core.attempt_log import MAX_MERGED_ATTEMPTS, MAX_RECENT_ATTEMPTS, FailedAttemptLog
from tests.support.core_factories import checkout_expecting_unavailable, make_probe, make_triad
from tests.support.simulated.scripted_triad import ScriptedTriad, down


def refusals(count: int, one: FailedAttemptLog | None = None) -> FailedAttemptLog:
    """Return this many refusals, one per second."""
    log = one or FailedAttemptLog()
    for second in range(count):
        log.add(replace(make_probe("lic1", "refused", f"{second}"), began_s=float(second)))
    return log


def test_a_few_attempts_have_one_entry_each() -> None:
    """api, Errors: ``.probes`` has each request, its duration and its outcome."""
    assert [(each.detail, each.times) for each in refusals(MAX_RECENT_ATTEMPTS).probes()] == [
        (f"{second}", 1) for second in range(MAX_RECENT_ATTEMPTS)
    ]


def test_older_attempts_with_equal_outcomes_share_an_entry() -> None:
    """api, Errors: an entry has the start of its first, the end of its last, and their number."""
    probes = FailedAttemptLog()
    probes.add(make_probe("lic2", "timed out"))
    oldest, alike, *newest = refusals(MAX_RECENT_ATTEMPTS + 40, probes).probes()
    assert oldest == make_probe("lic2", "timed out")
    assert alike == replace(make_probe("lic1", "refused", "39"), times=40)
    assert [each.detail for each in newest] == [
        f"{second}" for second in range(40, MAX_RECENT_ATTEMPTS + 40)
    ]


def test_the_log_is_bounded_if_every_answer_differs() -> None:
    """Every number from outside is bounded."""
    probes = FailedAttemptLog()
    for number in range(2 * MAX_MERGED_ATTEMPTS):
        probes.add(make_probe("lic1", f"problem-{number}"))
    assert [each.outcome for each in probes.probes()] == [
        f"problem-{number}"
        for number in range(MAX_MERGED_ATTEMPTS - MAX_RECENT_ATTEMPTS, 2 * MAX_MERGED_ATTEMPTS)
    ]


def test_the_log_of_a_call_of_15_minutes_counts_every_request() -> None:
    """``.probes`` is complete."""
    one: ScriptedTriad = make_triad(down(), down(), down())
    error = checkout_expecting_unavailable(one, timeout_s=900.0)
    asked = sum(len(one.request_times(role)) for role in ("primary", "secondary", "tertiary"))
    assert asked > 1000
    assert sum(each.times for each in error.probes) == asked
    assert len(error.probes) == MAX_RECENT_ATTEMPTS + 3
    assert error.probes[0].began_s == 0.0
    assert all(
        f"asked {len(one.request_times(role))} times" in str(error)
        for role in ("primary", "secondary", "tertiary")
    )

"""How many files are processed at a time, by the speed that is measured; no time passes here."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from palclient.redirect.job_limit import MAX_JOBS, JobLimit


def chosen(speed: Callable[[int], float], *, fixed: int | None = None, seconds: int) -> list[int]:
    """Return the limits in order, when ``speed(jobs)`` results come in a second."""
    limit, ended, found = JobLimit(fixed, 0.0), 0.0, list[int]()
    for tick in range(1, seconds * 100):
        ended += speed(limit.current) / 100
        limit.note(int(ended), tick / 100, is_used=True)
        ended %= 1
        if limit.current not in found[-1:]:
            found.append(limit.current)
    return found


def test_a_slow_share_gets_as_many_jobs_as_possible() -> None:
    """R8: it takes half a second for each file, however many are asked for."""
    assert chosen(lambda jobs: 2 * jobs, seconds=60) == [8, 16, 32, MAX_JOBS]


def test_a_disk_that_is_busy_gets_no_more_jobs() -> None:
    """R8: more are tried, bring nothing, and are tried again much later."""
    assert chosen(lambda _: 1000, seconds=4) == [8, 16, 8]
    assert chosen(lambda _: 1000, seconds=9) == [8, 16, 8, 16, 8]


def test_a_number_that_the_user_has_chosen_stays() -> None:
    """R8."""
    assert chosen(lambda jobs: 2 * jobs, fixed=3, seconds=60) == [3]


@pytest.mark.parametrize("is_used", [True, False])
def test_a_speed_counts_only_while_all_jobs_run(*, is_used: bool) -> None:
    """Else the files were the limit, and not the jobs."""
    limit = JobLimit(None, 0.0)
    for second in range(1, 9):
        limit.note(1000 * second, second, is_used=is_used)
    assert (limit.current > 8) is is_used

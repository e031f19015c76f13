"""Long-running tasks log an unexpected error, and resume."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from palserver import task_errors
from palserver.model.timing import HOUR_S
from palserver.task_errors import RESUME_DELAY_S, TaskErrorLog
from tests.support.virtual_time import virtual_loop

__all__ = ["virtual_loop"]


def logged_types(caplog):
    return [record.exc_info[0] for record in caplog.records]


def test_job_resumes_after_delay_until_it_returns(virtual_loop, caplog):
    on_error = Mock()
    job = AsyncMock(side_effect=[KeyError, KeyError, OSError, None])
    started_at = virtual_loop.time()
    virtual_loop.run(TaskErrorLog(on_error).keep_running("testing", job))
    assert virtual_loop.time() - started_at == pytest.approx(3 * RESUME_DELAY_S)
    assert on_error.call_count == 3
    assert logged_types(caplog) == [KeyError, OSError]


def test_lasting_error_is_logged_hourly_for_each_activity(virtual_loop, caplog):
    errors = TaskErrorLog()
    for delay_s in (HOUR_S - 1, 2, 0):
        for activity in ("reading", "writing"):
            errors.report(activity, KeyError())
        virtual_loop.advance(delay_s)
    assert caplog.text.count("Unexpected error while reading") == 2
    assert caplog.text.count("Unexpected error while writing") == 2


def test_job_resumes_even_if_logging_runs_out_of_memory(virtual_loop, monkeypatch):
    monkeypatch.setattr(task_errors.log, "error", log_error := Mock(side_effect=MemoryError))
    job = AsyncMock(side_effect=[MemoryError, MemoryError, None])
    virtual_loop.run(TaskErrorLog().keep_running("testing", job))
    assert log_error.call_count == 2


def test_cancellation_ends_job_without_log_line(virtual_loop, caplog):
    async def run_briefly():
        async with asyncio.timeout(60):
            await TaskErrorLog().keep_running("testing", asyncio.Event().wait)

    with pytest.raises(TimeoutError):
        virtual_loop.run(run_briefly())
    assert caplog.records == []

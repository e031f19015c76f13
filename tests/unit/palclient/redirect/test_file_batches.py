"""The limits on parallel file access, and the outcome of a file that times out."""

from unittest.mock import Mock

import pytest

from palclient.errors import ConfigError
from palclient.redirect import file_batches
from palclient.redirect.file_batches import MAX_JOBS, BatchLimits, run_changes
from palclient.redirect.results import Status, Why
from palclient.redirect.worker_pool import TimeoutResult
from tests.support.redirect_api import plan_change, write_ini


@pytest.mark.parametrize(
    "jobs, path_timeout, expected_jobs", [(1, 0.5, 1), (64, 3600, 64), (None, 1, MAX_JOBS)]
)
def test_valid_limits_are_passed_to_worker_pool(monkeypatch, jobs, path_timeout, expected_jobs):
    pool_class = Mock()
    monkeypatch.setattr(file_batches, "TimeoutWorkerPool", pool_class)
    BatchLimits(jobs=jobs, path_timeout=path_timeout).pool(work=Mock(), path_of=str)
    assert pool_class.call_args.kwargs["jobs"] == expected_jobs
    assert pool_class.call_args.kwargs["timeout_s"] == path_timeout


@pytest.mark.parametrize(
    "name, value", [("jobs", -1), ("path_timeout", -1), ("path_timeout", 3601)]
)
def test_out_of_range_limit_is_rejected(name, value):
    with pytest.raises(ConfigError, match=f"{name} .* {value}"):
        BatchLimits(**{name: value})


@pytest.mark.parametrize("was_attempted, why", [(True, Why.SILENT), (False, Why.UNTRIED)])
def test_timeout_becomes_failed_outcome_of_its_file(tmp_path, was_attempted, why):
    change = plan_change(write_ini(tmp_path))
    timeout = TimeoutResult(was_attempted=was_attempted)
    outcomes = dict(run_changes([(7, change)], work=lambda *_: timeout, limits=BatchLimits()))
    assert outcomes[7].path == change.path
    assert outcomes[7].status == Status.FAILED
    assert outcomes[7].why == why

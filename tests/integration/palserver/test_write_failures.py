"""A bug in writing the events, history or log causes a warning, and the server keeps serving."""

import pytest

from tests.support.processes.servers import ServerProcess

pytestmark = pytest.mark.real

WRITE_ERROR_WARNING = "WARNING: Unexpected error while writing"


@pytest.fixture
def server(tmp_path):
    """Unlike the shared fixture, this one allows a traceback in the log."""
    with ServerProcess(tmp_path) as server:
        yield server


@pytest.mark.parametrize(
    "owner, function",
    [
        ("events.file:EventDatabase", "add"),
        ("events.log", "_choose_timestamp"),
        ("history.denials:DenialAggregator", "aggregate"),
        ("history.denials:DenialAggregator", "pop_summaries"),
        ("history.file:HistoryDatabase", "add"),
        ("history.usage_counter:UsageCounter", "count_event"),
        ("state_dir.debug_log:DebugLog", "_append"),
    ],
)
def test_exception_in_log_or_history_writer_does_not_block_checkouts(server, owner, function):
    server.start(clock_offset_s=0)  # Any offset enables `exec_python`.
    # Make the given function raise inside the server process.
    target = f"__import__('pkgutil').resolve_name('palserver.{owner}')"
    server.exec_python(f"{target}.{function} = lambda *_, **__: 1 / 0")
    assert server.checkout().status == 201

    server.wait_for_log("ZeroDivisionError")
    # The pool has three seats.
    assert [server.checkout().status for _ in range(3)] == [201, 201, 409]

    # Failures to write the history or the events also appear as a status warning.
    if "debug_log" not in owner:
        assert "history" in [warning["kind"] for warning in server.status()["warnings"]]
    assert server.log.count(WRITE_ERROR_WARNING) == 1

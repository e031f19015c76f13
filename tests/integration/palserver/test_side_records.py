"""A bug in the events, the history or the log is a warning, and the server keeps serving."""

import pytest

from tests.support.processes.servers import ServerProcess

pytestmark = pytest.mark.real

WARNING = "WARNING: Unexpected error while writing"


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
def test_seats_are_served_while_a_record_fails(server, owner, function):
    server.start(clock_offset_s=0)
    target = f"__import__('pkgutil').resolve_name('palserver.{owner}')"
    server.exec_python(f"{target}.{function} = lambda *_, **__: 1 / 0")
    assert server.checkout().status == 201
    server.wait_for_log("ZeroDivisionError")
    assert [server.checkout().status for _ in range(3)] == [201, 201, 409]
    if "debug_log" not in owner:
        assert "history" in [each["kind"] for each in server.status()["warnings"]]
    assert server.log.count(WARNING) == 1

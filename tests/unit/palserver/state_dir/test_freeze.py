"""The history and the event log wait for a frozen file system before SQLite touches their files."""

import os
from contextlib import closing

import pytest

from palserver.events.event import AuditEvent
from palserver.events.file import EventDatabase
from palserver.history.file import HistoryDatabase
from palserver.history.usage_counter import UsageRow
from tests.support.systems import needs_linux

USAGE_ROW = UsageRow("2030-03-01", "F", "ann", *[1] * 7)


@needs_linux("waiting for a thaw")
@pytest.mark.parametrize(
    "database_class, arguments",
    [
        pytest.param(HistoryDatabase, ([USAGE_ROW], 0.0), id="history"),
        pytest.param(EventDatabase, ([AuditEvent(1, "checkout")],), id="events"),
    ],
)
def test_write_sets_file_time_before_first_statement(
    tmp_path, monkeypatch, database_class, arguments
):
    """Setting the time is the call that blocks until the thaw."""
    steps = []
    with closing(database_class(tmp_path)) as database:
        database.add(*arguments)  # This opens the connection.
        database._db.set_trace_callback(steps.append)
        monkeypatch.setattr(os, "utime", steps.append)
        database.add(*arguments)
    assert steps[0] == database.path
    assert any("INSERT" in statement for statement in steps[1:])

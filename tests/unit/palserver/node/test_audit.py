"""Which admin commands are recorded in the event log, and with which details."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from palclient.errors import PalError
from palserver.node.audit import MAX_DETAIL_LENGTH, with_audit_log

ADMIN = {"user": "eve", "host": "desk", "address": "192.0.2.1"}


def audit(command, result, **arguments):
    """Run a command that returns ``result``, and return the recorded events."""
    events = []

    async def execute(_command, forwarded):
        assert forwarded.keys() == arguments.keys() - {"by"}
        return result

    handler = with_audit_log(execute, SimpleNamespace(record=events.extend))
    assert asyncio.run(handler(command, arguments)) == result
    return events


@pytest.mark.parametrize(
    "command, arguments", [("history", {}), ("events", {}), ("reread", {"preview": True})]
)
def test_read_only_command_is_not_recorded(command, arguments):
    assert audit(command, {"changes": []}, by=ADMIN, **arguments) == []


@pytest.mark.parametrize("force", [False, True])
def test_reread_is_recorded_with_caller_and_changes(force):
    (event,) = audit("reread", {"changes": ["More seats."]}, by=ADMIN, force=force)
    assert event.kind == "reread"
    assert event._asdict().items() >= ADMIN.items()
    assert "More seats." in event.detail
    assert ("forced" in event.detail) is force


@pytest.mark.parametrize(
    "caller, name",
    [
        (ADMIN, "eve@desk"),
        ({"user": "eve"}, "eve"),
        ({"host": "desk"}, "desk"),
        ({}, "administrator"),
    ],
)
def test_removal_is_recorded_for_each_checkout(caller, name):
    removed = [
        {"holder": {"user": "ann", "host": "pc"}, "count": 2},
        {"holder": {"user": "ann"}, "count": 1},
    ]
    events = audit("remove", {"removed": removed}, by=caller, feature="F")
    rows = [(event.feature, event.user, event.host, event.seats) for event in events]
    assert rows == [("F", "ann", "pc", 2), ("F", "ann", "", 1)]
    assert name in events[0].detail


@pytest.mark.parametrize("password_hash, change", [("c0ffee", "set"), ("", "removed")])
def test_password_change_is_recorded_without_hash(password_hash, change):
    (event,) = audit("password", {}, hash=password_hash)
    assert change in event.detail
    assert "c0ffee" not in str(event)


def test_failure_is_recorded_as_one_short_printable_line():
    events = []
    error = PalError("Bad\nfile \udcff" + "x" * 2 * MAX_DETAIL_LENGTH)
    handler = with_audit_log(AsyncMock(side_effect=error), SimpleNamespace(record=events.extend))
    with pytest.raises(PalError):
        asyncio.run(handler("reread", {}))
    (event,) = events
    assert "Bad file" in event.detail
    assert event.detail.isprintable()
    assert len(event.detail) < 2 * MAX_DETAIL_LENGTH


@pytest.mark.parametrize("host", ["pc", None])
def test_failed_removal_is_recorded_with_holder_and_caller(host):
    events = []
    execute = AsyncMock(side_effect=PalError("No master."))
    handler = with_audit_log(execute, SimpleNamespace(record=events.extend))
    with pytest.raises(PalError):
        asyncio.run(handler("remove", {"feature": "F", "user": "ann", "host": host, "by": ADMIN}))
    (event,) = events
    assert (event.feature, event.user, event.host, event.seats) == ("F", "ann", host or "", 0)
    assert event.address == ADMIN["address"]
    assert event.detail == "Failed: No master. Requested by eve@desk."

"""Record an administrator's commands in the list of events, at the server where they are given."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from palclient.errors import PalError
from palclient.text.excerpt import escape_unprintable
from palserver.events.event import ADMIN_EVENT_KINDS, AuditEvent, format_user_host
from palserver.events.log import EventLog
from palserver.state_dir.admin_channel import CommandHandler

MAX_DETAIL_LENGTH = 2_000


def with_audit_log(execute: CommandHandler, events: EventLog) -> CommandHandler:
    """Return ``execute`` wrapped, so that each command in `ADMIN_EVENT_KINDS` is recorded with its outcome.

    The wrapper takes the further argument ``by``: the ``user``, ``host`` and ``address`` of whoever
    asks. That is not passed on, since a server of 0.2.0 in the triad would refuse it.
    """

    async def record(command: str, given: Mapping[str, Any]) -> Mapping[str, object]:
        arguments = dict(given)
        by = arguments.pop("by", {})
        if command not in ADMIN_EVENT_KINDS or arguments.get("preview"):
            return await execute(command, arguments)
        act = AuditEvent(0, command, _text(arguments.get("feature", "")), **by)
        try:
            result = await execute(command, arguments)
        except PalError as error:
            events.record([act._replace(detail=_text(f"Failed: {error.message}"))])
            raise
        events.record(_outcomes(act, arguments, result))
        return result

    return record


def _outcomes(
    act: AuditEvent, arguments: Mapping[str, Any], result: Mapping[str, Any]
) -> Iterator[AuditEvent]:
    """Yield the events for a command that has succeeded; a removal has one for each checkout."""
    forced = " (forced)" if arguments.get("force") else ""
    if act.kind == "remove":
        detail = f"Freed by {format_user_host(act._asdict()) or 'the administrator'}{forced}."
        for each in result["removed"]:
            user, host = each["holder"]["user"], each["holder"].get("host", "")
            yield act._replace(user=user, host=host, seats=each["count"], detail=detail)
    elif act.kind == "reread":
        said = [f"The files were read again{forced}.", *result["changes"]]
        yield act._replace(detail=_text(" ".join(said)))
    else:
        change = "set" if arguments["hash"] else "removed"
        yield act._replace(detail=f"The password of the console was {change}.")


def _text(text: str) -> str:
    """Return text that SQLite can store. The name of a file can have bytes that are no text."""
    return escape_unprintable(text.replace("\n", " "), limit=MAX_DETAIL_LENGTH)

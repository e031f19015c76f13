"""The pages that change something. Each shows first what it would do."""

from __future__ import annotations

import json
from collections.abc import Mapping
from hashlib import sha256
from typing import Any

from starlette.responses import Response

from palserver.console.page_request import PageRequest


async def confirm_release(request: PageRequest) -> Response:
    """Ask whether to free the seats that a user holds of a feature on one host."""
    return request.render("free", 200, **_holder(request))


async def release_seats(request: PageRequest) -> Response:
    """Do what ``palserver remove`` does."""
    holder, force = _holder(request), bool(request.field("force"))
    arguments = {**holder, "force": force, "by": request.audit_identity}
    result: Mapping[str, Any] = await request.run_command("remove", arguments)
    who, feature = "{user}@{host}".format_map(holder), holder["feature"]
    seats = sum(each["count"] for each in result["removed"])
    kept = " A borrowed seat stays; free it from its own row." if result["borrowed"] else ""
    if not seats:
        text = f"{who} holds no seat of {feature} any more.{kept}"
        return request.render_message(409, "Nothing was freed", text)
    text = f"{who} has lost {seats} seat{'s' * (seats != 1)} of {feature}.{kept}"
    return request.render_message(200, "Freed", text)


def _holder(request: PageRequest) -> dict[str, str]:
    # A name may begin or end with a blank.
    return {name: request.fields.get(name, "") for name in ("feature", "user", "host")}


async def preview_reread(request: PageRequest) -> Response:
    """Show what the files on this server's disk would change."""
    return _reread_page(request, await request.run_command("reread", {"preview": True}))


async def reread(request: PageRequest) -> Response:
    """Do what ``palserver reread`` does, if that is still what the visitor has seen."""
    preview = await request.run_command("reread", {"preview": True})
    if request.field("seen") != _digest(preview):
        return _reread_page(request, preview, 409)
    result = await request.run_command(
        "reread", {"force": bool(request.field("force")), "by": request.audit_identity}
    )
    return _reread_page(request, result, is_done=True)


def _reread_page(
    request: PageRequest, result: Mapping[str, Any], status: int = 200, *, is_done: bool = False
) -> Response:
    return request.render(
        "reread",
        status,
        result=result,
        files=[*result.get("licenses", ()), *filter(None, [result.get("options")])],
        seen=_digest(result),
        is_done=is_done,
        is_stale=status != 200,
        is_triad=request.node.files.license.is_triad,
    )


def _digest(preview: Mapping[str, Any]) -> str:
    """The problems count the seats that are held, which change all the time."""
    return sha256(json.dumps([preview["changes"], preview["needs_force"]]).encode()).hexdigest()

"""The routes of the console, and what each request must pass: the guard, the session, the token."""

from __future__ import annotations

import asyncio
import hmac
import logging
import math
from collections.abc import Awaitable, Callable
from hashlib import sha256
from urllib.parse import parse_qsl

from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, RedirectResponse, Response
from starlette.types import Receive, Scope, Send

from palclient.errors import PalError
from palserver.console import acts, records
from palserver.console.login import DIRECT, Sessions, Throttle, has_tls, is_direct
from palserver.console.overview import Overview
from palserver.console.visit import FOLDER, Visit, link
from palserver.events.event import Event
from palserver.serving.node import Node
from palserver.state.admin_channel import Execute
from palserver.state.password import Password, last_password, read_password
from palserver.wire.codec import Refused, too_large
from palserver.wire.guard import CLIENT_HEADER

FORM_LIMIT_BYTES = 16 * 1024
LOGIN = "/console/login"

HEADERS = {
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self';"
    " img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none';"
    " frame-ancestors 'none'",
    "x-content-type-options": "nosniff",
    "x-frame-options": "DENY",
    "cross-origin-resource-policy": "same-origin",
    # With "no-referrer" a browser sends its own forms with "Origin: null".
    "referrer-policy": "same-origin",
    "cache-control": "no-store",
}

STATIC = {
    "/console/static/console.css": "text/css",
    "/console/static/console.js": "text/javascript",
    "/console/static/icon.svg": "image/svg+xml",
}

Handler = Callable[[Visit], Awaitable[Response]]

log = logging.getLogger("palserver")


def is_for_console(scope: Scope) -> bool:
    """Whether a request is the console's. Programs that ask for ``/`` get a problem as ever."""
    if scope["path"] != "/":
        return bool(f"{scope['path']}/".startswith("/console/"))
    accepted = dict(scope["headers"]).get(b"accept", b"")
    return scope["method"] in {"GET", "HEAD"} and b"text/html" in accepted.lower()


class Console:
    """The ASGI application for the requests of `is_for_console`."""

    def __init__(self, node: Node, execute: Execute) -> None:
        self._node, self._execute = node, execute
        self._sessions, self._throttle, self._serial = Sessions(), Throttle(), 0
        self._hashing = asyncio.Lock()
        overview = Overview(node)
        self._open: dict[tuple[str, str], Handler] = {
            **{("GET", path): overview.show for path in ("/", "/console", "/console/")},
            **{("GET", path): _static for path in STATIC},
            ("GET", LOGIN): self._show_login,
            ("POST", LOGIN): self._log_in,
        }
        self._closed: dict[tuple[str, str], Handler] = {
            ("GET", "/console/events"): records.show_events,
            ("GET", "/console/usage"): records.show_usage,
            ("GET", "/console/usage.csv"): records.send_csv,
            ("GET", "/console/free"): acts.confirm_free,
            ("POST", "/console/free"): acts.free,
            ("GET", "/console/reread"): acts.preview_reread,
            ("POST", "/console/reread"): acts.reread,
            ("POST", "/console/logout"): self._log_out,
        }

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        request = Request(scope, receive)
        try:
            self._check_site(request)
            response = await self._route(await self._visit(request))
        except Refused as refused:
            # No page: it would tell a foreign site the names of this server.
            response = PlainTextResponse(f"{refused}\n", refused.status)
        except ClientDisconnect:
            return
        response.headers.update(HEADERS)
        await response(scope, receive, send)

    def _check_site(self, request: Request) -> None:
        try:
            # That header lets a program use any name. The console is for browsers.
            self._node.guard.check([f for f in request.headers.raw if f[0] != CLIENT_HEADER])
        except Refused as refused:
            advice = "If it is a name of this server, start palserver with --alias NAME."
            raise Refused(f"{refused} {advice}", status=403) from None
        site = request.headers.get("sec-fetch-site", "none")
        if request.method == "POST" and site not in {"none", "same-origin"}:
            raise Refused("The form belongs to another site.", status=403)

    async def _visit(self, request: Request) -> Visit:
        content, token = request.scope["query_string"], ""
        if request.method == "POST":
            content = b""
            async for part in request.stream():
                content += part
                if len(content) > FORM_LIMIT_BYTES:
                    raise too_large(FORM_LIMIT_BYTES)
        cookie = request.cookies.get(_cookie_name(request, self._node))
        if cookie and _is_private(request):
            token = self._sessions.token_of(cookie, last_password(self._node.settings.state_dir))
        fields = dict(parse_qsl(content.decode(errors="replace")))
        node, execute = self._node, self._execute
        return Visit(node=node, execute=execute, request=request, fields=fields, token=token)

    async def _route(self, visit: Visit) -> Response:
        method, path = visit.request.method.replace("HEAD", "GET"), visit.request.scope["path"]
        if handler := self._open.get((method, path)):
            return await handler(visit)
        if (handler := self._closed.get((method, path))) is None:
            if allowed := [each for each, at in (*self._open, *self._closed) if at == path]:
                return Response(status_code=405, headers={"allow": ", ".join(allowed)})
            return visit.message(404, "Not found", "The console has no such page.")
        if not visit.token:
            if method == "POST":
                return self._login_page(visit, 401, "Your session has ended; nothing was changed.")
            query = visit.request.scope["query_string"].decode("latin-1")
            return RedirectResponse(link(LOGIN, next=f"{path}?{query}".rstrip("?")), 303)
        given = visit.field("token").encode()
        if method == "POST" and not hmac.compare_digest(given, visit.token.encode()):
            text = "The form is not from this session. Open its page again."
            return visit.message(403, "Nothing was changed", text)
        try:
            return await handler(visit)
        except PalError as error:
            return visit.message(409, "That has not worked", str(error))

    # --- login ------------------------------------------------------------------------------------

    async def _show_login(self, visit: Visit) -> Response:
        return self._go_on(visit) if visit.token else self._login_page(visit, 200)

    async def _log_in(self, visit: Visit) -> Response:
        request, password = visit.request, last_password(self._node.settings.state_dir)
        if not _is_private(request):
            return self._login_page(visit, 403)
        if not password.hash:
            return self._login_page(visit, 401)
        if password.serial != self._serial:
            # Whoever has forgotten the password, and set a new one, need not wait.
            self._throttle, self._serial = Throttle(), password.serial
        address = DIRECT if is_direct(request) else visit.by["address"]
        if wait_s := math.ceil(self._throttle.admit(address)):
            text = f"Too many wrong passwords. Try again in {wait_s} seconds."
            response = self._login_page(visit, 429, text)
            response.headers["retry-after"] = str(wait_s)
            return response
        if not await self._is_right(visit, password):
            return self._login_page(visit, 401, "The password is wrong.")
        self._throttle.forgive(address)
        return _with_cookie(self._go_on(visit), visit, self._sessions.begin(password))

    async def _is_right(self, visit: Visit, password: Password) -> bool:
        async with self._hashing:
            is_right = await asyncio.to_thread(password.matches, visit.fields.get("password", ""))
        by, detail = visit.by, "Logged in." if is_right else "The password was wrong."
        event = Event(0, "login", user=by["user"], address=by["address"], detail=detail)
        self._node.events.note([event])
        log.info("Console, from %s: %s", by["address"], detail)
        return is_right

    async def _log_out(self, visit: Visit) -> Response:
        self._sessions.end(visit.token)
        return _with_cookie(RedirectResponse("/", 303), visit, "")

    def _go_on(self, visit: Visit) -> Response:
        """Lead to the page that needed the login, and never to another site."""
        wanted = visit.field("next")
        is_known = ("GET", wanted.partition("?")[0]) in self._closed
        return RedirectResponse(wanted if is_known else "/", 303)

    def _login_page(self, visit: Visit, status: int, error: str = "") -> Response:
        try:
            is_set = bool(read_password(self._node.settings.state_dir).hash)
        except PalError as damage:
            is_set, error = False, damage.message
        is_private = _is_private(visit.request)
        port = visit.node.name.partition("@")[0]
        return visit.page(
            "login", status, error=error, is_set=is_set, is_private=is_private, port=port
        )


async def _static(visit: Visit) -> Response:
    path = visit.request.scope["path"]
    content = (FOLDER / path.removeprefix("/console/")).read_bytes()
    return Response(content, media_type=STATIC[path])


def _is_private(request: Request) -> bool:
    """Whether a password or a cookie can travel unread."""
    return has_tls(request) or is_direct(request)


def _cookie_name(request: Request, node: Node) -> str:
    # A browser sends a cookie to all ports of a host. These may lead to several servers, and
    # through tunnels to servers with the same port or even the same name.
    port = request.headers.get("host", "").rpartition(":")[2]
    place = sha256(f"{node.name} {port if port.isdecimal() else ''}".encode()).hexdigest()[:12]
    return f"{'__Host-' * has_tls(request)}palserver-{place}"


def _with_cookie(response: Response, visit: Visit, value: str) -> Response:
    response.set_cookie(
        _cookie_name(visit.request, visit.node),
        value,
        max_age=None if value else 0,
        secure=has_tls(visit.request),
        httponly=True,
        # With "strict", a link from another console would look logged out. No GET changes anything.
        samesite="lax",
    )
    return response

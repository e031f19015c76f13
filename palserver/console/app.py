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
from palserver.config.host.machine import split_host_port
from palserver.config.settings_lint import is_bare_host
from palserver.console import actions, reports
from palserver.console.login import (
    LOCAL_CLIENT,
    LoginThrottle,
    SessionManager,
    has_tls,
    is_local_request,
)
from palserver.console.overview import OverviewPage
from palserver.console.page_request import CONSOLE_DIR, PageRequest, build_url
from palserver.events.event import AuditEvent
from palserver.node.node import ServerNode
from palserver.state_dir.admin_channel import CommandHandler
from palserver.state_dir.password import PasswordHash, read_password, read_password_or_default
from palserver.wire.codec import Refused, body_too_large_error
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

Handler = Callable[[PageRequest], Awaitable[Response]]

log = logging.getLogger("palserver")


def is_console_request(scope: Scope) -> bool:
    """Whether a request is the console's. Programs that ask for ``/`` get a problem as ever."""
    if scope["path"] != "/":
        return bool(f"{scope['path']}/".startswith("/console/"))
    accepted = dict(scope["headers"]).get(b"accept", b"")
    return scope["method"] in {"GET", "HEAD"} and b"text/html" in accepted.lower()


class ConsoleApp:
    """The ASGI application for the requests of `is_console_request`."""

    def __init__(self, node: ServerNode, execute: CommandHandler) -> None:
        self._node, self._execute = node, execute
        self._sessions, self._throttle, self._serial = SessionManager(), LoginThrottle(), 0
        self._hashing = asyncio.Lock()
        overview = OverviewPage(node)
        self._open: dict[tuple[str, str], Handler] = {
            **{("GET", path): overview.show for path in ("/", "/console", "/console/")},
            **{("GET", path): _static for path in STATIC},
            ("GET", LOGIN): self._show_login,
            ("POST", LOGIN): self._log_in,
        }
        self._closed: dict[tuple[str, str], Handler] = {
            ("GET", "/console/events"): reports.show_events,
            ("GET", "/console/usage"): reports.show_usage,
            ("GET", "/console/usage.csv"): reports.send_csv,
            ("GET", "/console/free"): actions.confirm_release,
            ("POST", "/console/free"): actions.release_seats,
            ("GET", "/console/reread"): actions.preview_reread,
            ("POST", "/console/reread"): actions.reread,
            ("POST", "/console/logout"): self._log_out,
        }

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        http = Request(scope, receive)
        try:
            self._check_site(http)
            response = await self._route(await self._read_request(http))
        except Refused as refused:
            # No page: it would tell a foreign site the names of this server.
            response = PlainTextResponse(f"{refused}\n", refused.status)
        except ClientDisconnect:
            return
        response.headers.update(HEADERS)
        await response(scope, receive, send)

    def _check_site(self, http: Request) -> None:
        guard = self._node.guard
        try:
            guard.check_host_and_origin([f for f in http.headers.raw if f[0] == b"host"])
        except Refused as refused:
            advice = self._advise_alias(http.headers["host"])
            raise Refused(f"{refused} {advice}", status=403) from None
        # That header lets a program use any name. The console is for browsers.
        guard.check_host_and_origin([f for f in http.headers.raw if f[0] != CLIENT_HEADER])
        site = http.headers.get("sec-fetch-site", "none")
        if http.method == "POST" and site not in {"none", "same-origin"}:
            raise Refused(
                "Nothing was changed, because this form was sent from a page of another web site."
                " Open the console by its own address, and repeat the action there.",
                status=403,
            )

    def _advise_alias(self, address: str) -> str:
        host, _ = split_host_port(address)
        # The administrator may paste the advice into a shell.
        name = host if is_bare_host(host) else "NAME"
        settings = self._node.settings
        step = f"start palserver with --alias {name}"
        if settings.config and settings.is_controlled_by_ini("alias"):
            step = f"add alias = {name} to {settings.config.name}, and run `palserver reread`"
        return f"If it is a name of this server, {step}."

    async def _read_request(self, http: Request) -> PageRequest:
        content, token = http.scope["query_string"], ""
        if http.method == "POST":
            content = b""
            async for part in http.stream():
                content += part
                if len(content) > FORM_LIMIT_BYTES:
                    raise body_too_large_error(FORM_LIMIT_BYTES)
        cookie = http.cookies.get(_cookie_name(http, self._node))
        if cookie and _is_private(http):
            token = self._sessions.read_token(
                cookie, read_password_or_default(self._node.settings.state_dir)
            )
        fields = dict(parse_qsl(content.decode(errors="replace")))
        node, execute = self._node, self._execute
        return PageRequest(
            node=node, run_command=execute, http=http, fields=fields, session_token=token
        )

    async def _route(self, request: PageRequest) -> Response:
        method, path = request.http.method.replace("HEAD", "GET"), request.http.scope["path"]
        if handler := self._open.get((method, path)):
            return await handler(request)
        if (handler := self._closed.get((method, path))) is None:
            if allowed := [each for each, at in (*self._open, *self._closed) if at == path]:
                return Response(status_code=405, headers={"allow": ", ".join(allowed)})
            return request.render_message(404, "Not found", "The console has no such page.")
        if not request.session_token:
            if method == "POST":
                return self._login_page(
                    request, 401, "Your session has ended; nothing was changed."
                )
            query = request.http.scope["query_string"].decode("latin-1")
            return RedirectResponse(build_url(LOGIN, next=f"{path}?{query}".rstrip("?")), 303)
        given = request.field("token").encode()
        if method == "POST" and not hmac.compare_digest(given, request.session_token.encode()):
            text = "The form is not from this session. Open its page again."
            return request.render_message(403, "Nothing was changed", text)
        try:
            return await handler(request)
        except PalError as error:
            return request.render_message(409, "That has not worked", str(error))

    # --- login ------------------------------------------------------------------------------------

    async def _show_login(self, request: PageRequest) -> Response:
        return self._go_on(request) if request.session_token else self._login_page(request, 200)

    async def _log_in(self, request: PageRequest) -> Response:
        http, password = request.http, read_password_or_default(self._node.settings.state_dir)
        if not _is_private(http):
            return self._login_page(request, 403)
        if not password.hash:
            return self._login_page(request, 401)
        if password.serial != self._serial:
            # Whoever has forgotten the password, and set a new one, need not wait.
            self._throttle, self._serial = LoginThrottle(), password.serial
        address = LOCAL_CLIENT if is_local_request(http) else request.audit_identity["address"]
        if wait_s := math.ceil(self._throttle.try_attempt(address)):
            text = f"Too many wrong passwords. Try again in {wait_s} seconds."
            response = self._login_page(request, 429, text)
            response.headers["retry-after"] = str(wait_s)
            return response
        if not await self._is_right(request, password):
            return self._login_page(request, 401, "The password is wrong.")
        self._throttle.reset(address)
        return _with_cookie(self._go_on(request), request, self._sessions.create_cookie(password))

    async def _is_right(self, request: PageRequest, password: PasswordHash) -> bool:
        async with self._hashing:
            is_right = await asyncio.to_thread(password.matches, request.fields.get("password", ""))
        by, detail = request.audit_identity, "Logged in." if is_right else "The password was wrong."
        event = AuditEvent(0, "login", user=by["user"], address=by["address"], detail=detail)
        self._node.events.record([event])
        log.info("Console, from %s: %s", by["address"], detail)
        return is_right

    async def _log_out(self, request: PageRequest) -> Response:
        self._sessions.revoke(request.session_token)
        return _with_cookie(RedirectResponse("/", 303), request, "")

    def _go_on(self, request: PageRequest) -> Response:
        """Lead to the page that needed the login, and never to another site."""
        wanted = request.field("next")
        is_known = ("GET", wanted.partition("?")[0]) in self._closed
        return RedirectResponse(wanted if is_known else "/", 303)

    def _login_page(self, request: PageRequest, status: int, error: str = "") -> Response:
        try:
            is_set = bool(read_password(self._node.settings.state_dir).hash)
        except PalError as damage:
            is_set, error = False, damage.message
        is_private = _is_private(request.http)
        port = request.node.name.partition("@")[0]
        return request.render(
            "login", status, error=error, is_set=is_set, is_private=is_private, port=port
        )


async def _static(request: PageRequest) -> Response:
    path = request.http.scope["path"]
    content = (CONSOLE_DIR / path.removeprefix("/console/")).read_bytes()
    return Response(content, media_type=STATIC[path])


def _is_private(http: Request) -> bool:
    """Whether a password or a cookie can travel unread."""
    return has_tls(http) or is_local_request(http)


def _cookie_name(http: Request, node: ServerNode) -> str:
    # A browser sends a cookie to all ports of a host. These may lead to several servers, and
    # through tunnels to servers with the same port or even the same name.
    port = http.headers.get("host", "").rpartition(":")[2]
    place = sha256(f"{node.name} {port if port.isdecimal() else ''}".encode()).hexdigest()[:12]
    return f"{'__Host-' * has_tls(http)}palserver-{place}"


def _with_cookie(response: Response, request: PageRequest, value: str) -> Response:
    response.set_cookie(
        _cookie_name(request.http, request.node),
        value,
        max_age=None if value else 0,
        secure=has_tls(request.http),
        httponly=True,
        # With "strict", a link from another console would look logged out. No GET changes anything.
        samesite="lax",
    )
    return response

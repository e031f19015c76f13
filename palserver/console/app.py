"""The console's routes, and the origin, session and CSRF checks that protect them."""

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
from palserver.console.page_request import CONSOLE_DIR, ConsoleRequest, build_url
from palserver.console.submissions import SubmissionCache
from palserver.console.visitor_queue import VisitorQueue
from palserver.events.event import AuditEvent
from palserver.node.node import LicenseServerNode
from palserver.state_dir.admin_channel import CommandHandler
from palserver.state_dir.password import PasswordHash, read_password, read_password_or_default
from palserver.wire.codec import Refused, body_too_large_error
from palserver.wire.guard import CLIENT_HEADER

MAX_FORM_BYTES = 16 * 1024
LOGIN_PATH = "/console/login"

SECURITY_HEADERS = {
    "content-security-policy": "default-src 'none'; script-src 'self'; style-src 'self';"
    " img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none';"
    " frame-ancestors 'none'",
    "x-content-type-options": "nosniff",
    "x-frame-options": "DENY",
    "cross-origin-resource-policy": "same-origin",
    # With "no-referrer", browsers submit even same-origin forms with "Origin: null".
    "referrer-policy": "same-origin",
    "cache-control": "no-store",
}

STATIC_MEDIA_TYPES = {
    "/console/static/console.css": "text/css",
    "/console/static/console.js": "text/javascript",
    "/console/static/icon.svg": "image/svg+xml",
}

Handler = Callable[[ConsoleRequest], Awaitable[Response]]

log = logging.getLogger("palserver")


def is_console_request(scope: Scope) -> bool:
    """Return whether the console handles a request. It serves ``/`` only to browsers."""
    if scope["path"] != "/":
        return bool(f"{scope['path']}/".startswith("/console/"))
    accepted = dict(scope["headers"]).get(b"accept", b"")
    return scope["method"] in {"GET", "HEAD"} and b"text/html" in accepted.lower()


class ConsoleApp:
    """The ASGI application for the web console."""

    def __init__(self, node: LicenseServerNode, execute: CommandHandler) -> None:
        """Set up the login state and the routing tables. Protected routes require a session."""
        self._node = node
        self._run_command = execute
        self._sessions = SessionManager()
        self._throttle = LoginThrottle()
        self._password_serial = 0  # Detects a password change, which resets the throttle.
        self._hash_queue = VisitorQueue()  # Password hashing is expensive, so run one at a time.
        show_overview = _with_queue(OverviewPage(node).show)
        self._public_routes: dict[tuple[str, str], Handler] = {
            **{("GET", path): show_overview for path in ("/", "/console", "/console/")},
            **{("GET", path): _serve_static for path in STATIC_MEDIA_TYPES},
            ("GET", LOGIN_PATH): self._show_login,
            ("POST", LOGIN_PATH): self._log_in,
        }
        self._protected_routes: dict[tuple[str, str], Handler] = {
            ("GET", "/console/events"): _with_queue(reports.show_events, is_parallel=True),
            ("GET", "/console/usage"): _with_queue(reports.show_usage, is_parallel=True),
            ("GET", "/console/usage.csv"): _with_queue(reports.send_csv, is_parallel=True),
            ("GET", "/console/free"): actions.confirm_release,
            ("POST", "/console/free"): SubmissionCache(actions.release_seats).submit,
            ("GET", "/console/reread"): _with_queue(actions.preview_reread),
            ("POST", "/console/reread"): SubmissionCache(actions.reread).submit,
            ("POST", "/console/logout"): self._log_out,
        }

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one ASGI request, adding security headers to the response."""
        http = Request(scope, receive)
        try:
            self._check_origin(http)
            response = await self._route(await self._read_request(http))
        except Refused as refused:
            # Use plain text, because an HTML page would reveal the server's name to another site.
            response = PlainTextResponse(f"{refused}\n", refused.status)
        except ClientDisconnect:
            return
        response.headers.update(SECURITY_HEADERS)
        await response(scope, receive, send)

    def _check_origin(self, http: Request) -> None:
        """Reject unknown Host headers and cross-site requests, to stop DNS rebinding and CSRF."""
        check = self._node.guard.check_host_and_origin
        # Check Host alone first, so that the error can explain how to allow the name.
        try:
            check([(name, value) for name, value in http.headers.raw if name == b"host"])
        except Refused as refused:
            advice = self._advise_alias(http.headers["host"])
            raise Refused(f"{refused} {advice}", status=403) from None
        # CLIENT_HEADER lets API clients use any host name. It must not apply to the console.
        check([(name, value) for name, value in http.headers.raw if name != CLIENT_HEADER])
        site = http.headers.get("sec-fetch-site", "none")
        if http.method == "POST" and site not in {"none", "same-origin"}:
            raise Refused(
                "Nothing was changed, because this form was submitted from another website."
                " Open the console directly and try again.",
                status=403,
            )

    def _advise_alias(self, address: str) -> str:
        """Explain how to allow a rejected Host header by configuring it as an alias."""
        host, _ = split_host_port(address)
        # Only echo a valid host name, since the administrator may paste this into a shell.
        name = host if is_bare_host(host) else "NAME"
        settings = self._node.settings
        step = f"start palserver with --alias {name}"
        if settings.config and settings.is_controlled_by_ini("alias"):
            step = f"add alias = {name} to {settings.config.name}, and run `palserver reread`"
        return f"If this name belongs to the server, {step}."

    async def _read_request(self, http: Request) -> ConsoleRequest:
        """Parse the query or form fields, and accept the session cookie on a secure connection."""
        content = http.scope["query_string"]
        if http.method == "POST":
            content = b""
            async for chunk in http.stream():
                content += chunk
                if len(content) > MAX_FORM_BYTES:
                    raise body_too_large_error(MAX_FORM_BYTES)
        token = ""
        cookie = http.cookies.get(_cookie_name(http, self._node))
        if cookie and _is_secure_connection(http):
            password = read_password_or_default(self._node.settings.state_dir)
            token = self._sessions.read_token(cookie, password)
        return ConsoleRequest(
            node=self._node,
            run_command=self._run_command,
            http=http,
            fields=dict(parse_qsl(content.decode(errors="replace"))),
            session_token=token,
        )

    async def _route(self, request: ConsoleRequest) -> Response:
        """Dispatch a request, enforcing login and CSRF protection on protected routes."""
        method = request.http.method.replace("HEAD", "GET")
        path = request.http.scope["path"]
        if handler := self._public_routes.get((method, path)):
            return await handler(request)
        handler = self._protected_routes.get((method, path))
        if handler is None:
            routes = (*self._public_routes, *self._protected_routes)
            if allowed := [verb for verb, route_path in routes if route_path == path]:
                return Response(status_code=405, headers={"allow": ", ".join(allowed)})
            return request.render_message(404, "Not found", "The console has no such page.")
        if not request.session_token:
            if method == "POST":
                text = "You are no longer logged in, so nothing was changed."
                return self._render_login(request, 401, text)
            query = request.http.scope["query_string"].decode("latin-1")
            return RedirectResponse(build_url(LOGIN_PATH, next=f"{path}?{query}".rstrip("?")), 303)
        csrf_token = request.field("token").encode()
        if method == "POST" and not hmac.compare_digest(csrf_token, request.session_token.encode()):
            text = "This form belongs to a different session. Reopen the page and try again."
            return request.render_message(403, "Nothing was changed", text)
        try:
            return await handler(request)
        except PalError as error:
            return request.render_message(409, "The request failed", str(error))

    # --- login ------------------------------------------------------------------------------------

    async def _show_login(self, request: ConsoleRequest) -> Response:
        return (
            self._redirect_after_login(request)
            if request.session_token
            else self._render_login(request, 200)
        )

    async def _log_in(self, request: ConsoleRequest) -> Response:
        """Handle the login form: rate-limit attempts, verify the password and start a session."""
        http = request.http
        password = read_password_or_default(self._node.settings.state_dir)
        if not _is_secure_connection(http):
            return self._render_login(request, 403)
        if not password.hash:
            return self._render_login(request, 401)
        if password.serial != self._password_serial:
            # Clear lockouts, so that someone who reset a forgotten password need not wait.
            self._throttle = LoginThrottle()
            self._password_serial = password.serial
        address = LOCAL_CLIENT if is_local_request(http) else request.audit_identity["address"]
        if wait_s := math.ceil(self._throttle.try_attempt(address)):
            text = f"Too many failed login attempts. Try again in {wait_s} seconds."
            response = self._render_login(request, 429, text)
            response.headers["retry-after"] = str(wait_s)
            return response
        try:
            is_valid = await self._verify_password(request, password)
        except PalError as error:  # For example, FIPS mode refuses scrypt.
            return self._render_login(request, 409, str(error))
        if not is_valid:
            return self._render_login(request, 401, "The password is wrong.")
        self._throttle.reset(address)
        response = self._redirect_after_login(request)
        return _set_session_cookie(response, request, self._sessions.create_cookie(password))

    async def _verify_password(self, request: ConsoleRequest, password: PasswordHash) -> bool:
        """Check the submitted password off the event loop, and record the attempt for auditing."""
        async with self._hash_queue.take_turn(request.http):
            is_valid = await asyncio.to_thread(password.matches, request.fields.get("password", ""))
        actor = request.audit_identity
        detail = "Logged in." if is_valid else "The password was wrong."
        event = AuditEvent(0, "login", user=actor["user"], address=actor["address"], detail=detail)
        self._node.events.record([event])
        log.info("Console, from %s: %s", actor["address"], detail)
        return is_valid

    async def _log_out(self, request: ConsoleRequest) -> Response:
        self._sessions.revoke(request.session_token)
        return _set_session_cookie(RedirectResponse("/", 303), request, "")

    def _redirect_after_login(self, request: ConsoleRequest) -> Response:
        """Redirect to the requested page, allowing only known routes to avoid an open redirect."""
        target = request.field("next")
        is_known = ("GET", target.partition("?")[0]) in self._protected_routes
        return RedirectResponse(target if is_known else "/", 303)

    def _render_login(self, request: ConsoleRequest, status: int, error: str = "") -> Response:
        """Render the login page, which also explains a missing password or insecure connection."""
        try:
            has_password = bool(read_password(self._node.settings.state_dir).hash)
        except PalError as read_error:
            has_password = False
            error = read_error.message
        is_secure = _is_secure_connection(request.http)
        port = request.node.name.partition("@")[0]  # The name is PORT@HOST.
        return request.render(
            "login", status, error=error, has_password=has_password, is_secure=is_secure, port=port
        )


def _with_queue(handler: Handler, *, is_parallel: bool = False) -> Handler:
    """Give a costly page its own `VisitorQueue`, so that it does not wait for slower pages.

    Not for confirmed changes, which must be applied even if the browser has left.
    """
    queue = VisitorQueue(is_parallel=is_parallel)

    async def handle_in_turn(request: ConsoleRequest) -> Response:
        async with queue.take_turn(request.http, request.session_token):
            return await handler(request)

    return handle_in_turn


async def _serve_static(request: ConsoleRequest) -> Response:
    path = request.http.scope["path"]
    content = (CONSOLE_DIR / path.removeprefix("/console/")).read_bytes()
    return Response(content, media_type=STATIC_MEDIA_TYPES[path])


def _is_secure_connection(http: Request) -> bool:
    """Return whether passwords and cookies on this connection are safe from eavesdropping."""
    return has_tls(http) or is_local_request(http)


def _cookie_name(http: Request, node: LicenseServerNode) -> str:
    """Return a session cookie name that is unique to this server and the port in the URL."""
    # Browsers share cookies across a host's ports. Those may lead to different servers, which
    # can even have the same name and port if they are reached through tunnels.
    port = http.headers.get("host", "").rpartition(":")[2]
    suffix = sha256(f"{node.name} {port if port.isdecimal() else ''}".encode()).hexdigest()[:12]
    return f"{'__Host-' * has_tls(http)}palserver-{suffix}"


def _set_session_cookie(response: Response, request: ConsoleRequest, value: str) -> Response:
    """Set the session cookie on a response, or delete it if ``value`` is empty."""
    response.set_cookie(
        _cookie_name(request.http, request.node),
        value,
        max_age=None if value else 0,
        secure=has_tls(request.http),
        httponly=True,
        # "strict" would drop the session on links from other consoles. GETs have no side effects.
        samesite="lax",
    )
    return response

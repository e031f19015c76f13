"""The request object passed to console handlers, and template rendering."""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlencode

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from palclient.text.excerpt import escape_unprintable
from palclient.text.pacing import paced
from palserver import clock
from palserver.config.changes.config_history import DISMISS_ADVICE
from palserver.events.event import format_local_time
from palserver.node.node import LicenseServerNode
from palserver.state_dir.admin_channel import CommandHandler

CONSOLE_DIR = Path(__file__).parent
"""Contains ``templates`` and ``static``, which a frozen build must include as data files."""


def format_duration(seconds: float) -> str:
    """Format a duration using its two largest units, down to minutes."""
    hours, minutes = divmod(int(max(seconds, 0) // 60), 60)
    if hours >= 24:
        return f"{hours // 24} d {hours % 24} h"
    return f"{hours} h {minutes} min" if hours else f"{minutes or '< 1'} min"


def build_url(path: str, **query: object) -> str:
    """Build a URL from a path and query parameters, omitting empty ones."""
    query_string = urlencode({name: value for name, value in query.items() if value})
    return f"{path}?{query_string}" if query_string else path


def render_inline_code(text: str) -> Markup:
    """Escape a message as HTML, turning paired backticks into ``<code>`` elements."""
    parts = re.split(r"`([^`]+)`", text)
    code = Markup("<code>{}</code>")
    return Markup().join(code.format(part) if n % 2 else part for n, part in enumerate(parts))


_TEMPLATES = Environment(
    loader=FileSystemLoader(CONSOLE_DIR / "templates"),
    autoescape=True,
    undefined=StrictUndefined,
    auto_reload=False,
    trim_blocks=True,
    lstrip_blocks=True,
)
_TEMPLATES.globals.update(link=build_url, dismiss_advice=DISMISS_ADVICE)
_TEMPLATES.filters.update(
    duration=format_duration,
    local_time=format_local_time,
    printable=escape_unprintable,
    number="{:,}".format,
    with_code=render_inline_code,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsoleRequest:
    """A browser request that has passed the origin checks, with helpers to render the response.

    Attributes:
        http: The underlying Starlette request.
        run_command: Runs an admin command, and records any change in the audit log.
        fields: The form fields of a POST, or the query parameters of a GET.
        session_token: Empty unless the visitor is logged in.
    """

    node: LicenseServerNode
    run_command: CommandHandler
    http: Request
    fields: Mapping[str, str]
    session_token: str

    @property
    def audit_identity(self) -> dict[str, str]:
        """The user and address under which the audit log records this visitor's actions."""
        address = self.http.client.host if self.http.client else ""
        return {"user": "console", "address": address}

    def field(self, name: str) -> str:
        """Return a field with surrounding whitespace removed, or "" if it is missing."""
        return self.fields.get(name, "").strip()

    def int_field(self, name: str) -> int:
        """Return a field as a non-negative integer, or 0 if it is missing or invalid."""
        text = self.field(name)
        return int(text) if text.isdecimal() and len(text) <= 18 else 0

    def render(self, name: str, status: int = 200, **values: object) -> Response:
        """Render a template as an HTML response, adding the variables that every page needs."""
        node = self.node
        base_context = {
            "field": self.field,
            "token": self.session_token,
            "form_id": secrets.token_urlsafe(12),
            "path": "/" if name == "overview" else self.http.scope["path"],
            "server": node.name,
            "software": node.config.software,
            "now_s": clock.wall_s(),
            "zone": time.strftime("UTC%z", time.localtime(clock.wall_s())),
        }
        template = _TEMPLATES.get_template(f"{name}.html")
        text = "".join(paced(template.generate(base_context | values)))
        # File names on the page may contain undecodable bytes.
        return HTMLResponse(text.encode(errors="replace"), status)

    def render_message(self, status: int, title: str, text: str) -> Response:
        """Render a page with a short success or error message."""
        return self.render("message", status, title=title, text=text, is_good=status < 400)

"""One request to the console, and the page that answers it."""

from __future__ import annotations

import re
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
from palserver import clock
from palserver.events.event import format_local_time
from palserver.node.node import ServerNode
from palserver.state_dir.admin_channel import CommandHandler

CONSOLE_DIR = Path(__file__).parent
"""Has ``templates`` and ``static``. A frozen program must bring both as data."""


def duration(seconds: float) -> str:
    """Return a time span in its two largest units, down to minutes."""
    hours, minutes = divmod(int(max(seconds, 0) // 60), 60)
    if hours >= 24:
        return f"{hours // 24} d {hours % 24} h"
    return f"{hours} h {minutes} min" if hours else f"{minutes or '< 1'} min"


def build_url(path: str, **query: object) -> str:
    """Return the address of a page; empty parameters are left out."""
    given = urlencode({name: value for name, value in query.items() if value})
    return f"{path}?{given}" if given else path


def render_inline_code(text: str) -> Markup:
    """Escape a message, and show its `commands` as code. An unpaired backtick stays as it is."""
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
_TEMPLATES.globals["link"] = build_url
_TEMPLATES.filters.update(
    duration=duration,
    local_time=format_local_time,
    printable=escape_unprintable,
    number="{:,}".format,
    with_code=render_inline_code,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class PageRequest:
    """A browser's request that has passed the guard, with the means to answer it.

    Attributes:
        http: The request as it came, with its path and headers.
        execute: Runs an administrator's command, and records the acts.
        fields: The fields of the form, or for GET those of the query.
        token: The token of the visitor's session; empty without login.
    """

    node: ServerNode
    run_command: CommandHandler
    http: Request
    fields: Mapping[str, str]
    session_token: str

    @property
    def audit_identity(self) -> dict[str, str]:
        """The visitor as the events name an administrator."""
        address = self.http.client.host if self.http.client else ""
        return {"user": "console", "address": address}

    def field(self, name: str) -> str:
        """Return a field without the blanks around it; empty if it is missing."""
        return self.fields.get(name, "").strip()

    def int_field(self, name: str) -> int:
        """Return a field that is a whole number; else 0."""
        text = self.field(name)
        return int(text) if text.isdecimal() and len(text) <= 18 else 0

    def render(self, name: str, status: int = 200, **values: object) -> Response:
        """Render a template."""
        node = self.node
        common = {
            "field": self.field,
            "token": self.session_token,
            "path": "/" if name == "overview" else self.http.scope["path"],
            "server": node.name,
            "software": node.config.software,
            "now_s": clock.wall_s(),
            "zone": time.strftime("UTC%z", time.localtime(clock.wall_s())),
        }
        text = _TEMPLATES.get_template(f"{name}.html").render(common | values)
        # The name of a file can have bytes that are no text.
        return HTMLResponse(text.encode(errors="replace"), status)

    def render_message(self, status: int, title: str, text: str) -> Response:
        """Answer with a few sentences."""
        return self.render("message", status, title=title, text=text, is_good=status < 400)

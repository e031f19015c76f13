"""The dashboard: a single HTML page and its live updates, served by `control_api`.

Modules:
    snapshot  the current state of nodes, links and pools, as JSON
    updates   broadcasting changes to open dashboards
"""

from __future__ import annotations

import re
from base64 import b64encode
from functools import cache
from hashlib import sha256
from importlib.resources import files


@cache
def read_html() -> bytes:
    """Return the dashboard page."""
    return files(__name__).joinpath("index.html").read_bytes()


@cache
def content_security_policy() -> str:
    """Return the dashboard's Content-Security-Policy header.

    It allows only the page's inline script and style, and forbids building HTML from strings.
    """
    return "; ".join(
        [
            "default-src 'none'",
            f"script-src {_hash_inline_element('script')}",
            f"style-src {_hash_inline_element('style')}",
            "img-src data:",
            "connect-src 'self'",
            "base-uri 'none'",
            "form-action 'none'",
            "frame-ancestors 'none'",
            "require-trusted-types-for 'script'",
            "trusted-types 'none'",
        ]
    )


def _hash_inline_element(element: str) -> str:
    """Return the CSP hash source for the page's only element with this tag."""
    (text,) = re.findall(rf"<{element}>(.*?)</{element}>".encode(), read_html(), re.DOTALL)
    return f"'sha256-{b64encode(sha256(text).digest()).decode('ascii')}'"

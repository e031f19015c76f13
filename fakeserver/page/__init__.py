"""The dashboard: a single HTML page and its live updates.

Belongs here: what the page shows. Does not: its server (`control_api`). The page loads nothing from
elsewhere. Its policy allows only its own script and style, and no HTML that is made from text.
"""

from __future__ import annotations

import re
from base64 import b64encode
from functools import cache
from hashlib import sha256
from importlib.resources import files


@cache
def read_html() -> bytes:
    """Return the HTML file."""
    return files(__name__).joinpath("index.html").read_bytes()


@cache
def content_security_policy() -> str:
    """Return the Content-Security-Policy of the page."""
    return "; ".join(
        [
            "default-src 'none'",
            f"script-src {_hash('script')}",
            f"style-src {_hash('style')}",
            "img-src data:",
            "connect-src 'self'",
            "base-uri 'none'",
            "form-action 'none'",
            "frame-ancestors 'none'",
            "require-trusted-types-for 'script'",
            "trusted-types 'none'",
        ]
    )


def _hash(element: str) -> str:
    """Return the hash of the text in the only element of this name."""
    (text,) = re.findall(rf"<{element}>(.*?)</{element}>".encode(), read_html(), re.DOTALL)
    return f"'sha256-{b64encode(sha256(text).digest()).decode('ascii')}'"

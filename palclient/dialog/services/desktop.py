"""Open a link, and save the text of "Copy details" to a file, for both Tk and Qt."""

from __future__ import annotations

import sys

from palclient.errors import ConfigError
from palclient.platforms.directories import find_state_directory, is_frozen
from palclient.platforms.files import make_private_directory
from palclient.product import is_link


def open_link(link: str) -> bool:
    """Open a URL in the browser or email client, and return whether that worked. Blocks."""
    import webbrowser

    from palclient.platforms.browser import open_outside_bundle

    # On Linux, the browser must not inherit a frozen application's library path.
    is_bundled = is_frozen() and sys.platform not in ("win32", "darwin")
    open_url = open_outside_bundle if is_bundled else webbrowser.open
    try:
        return is_link(link) and open_url(link)
    except (webbrowser.Error, OSError):
        return False


def save_details(text: str) -> str:
    """Save the support details to a file. Return its path, or an empty string on failure.

    The clipboard is not enough: X11 clears it when the application exits, which usually happens
    right after a failed checkout.
    """
    try:
        path = find_state_directory("palclient") / "license-details.txt"
        make_private_directory(path.parent)
        path.write_text(f"{text}\n", encoding="utf-8")
    except (ConfigError, OSError):
        return ""
    return str(path)

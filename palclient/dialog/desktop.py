"""What the license dialog asks of the user's desktop, in the same way for every toolkit."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from pathlib import Path

from palclient.errors import ConfigError
from palclient.folders import find_state_directory, is_frozen
from palclient.platforms.files import make_private_directory
from palclient.product import is_link

# These may name the program's folder without leading to its libraries.
_NOT_OF_THE_BUNDLE = frozenset({"HOME", "PATH", "PWD", "BROWSER"})


def open_link(link: str) -> bool:
    """Open an address in the browser or the mail program; return whether that worked. Blocks."""
    import subprocess
    import webbrowser

    if not is_link(link):
        return False
    try:
        if not is_frozen() or sys.platform in ("win32", "darwin"):
            return webbrowser.open(link)
        # ``webbrowser`` passes on this program's environment, and with the libraries of the bundle
        # in it the browser may die. The variables cannot be changed while other threads run.
        browser = webbrowser.get()
        command = [browser.name, *(each.replace("%s", link) for each in browser.args)]
        folder = getattr(sys, "_MEIPASS", None) or str(Path(sys.executable).parent)
        environment = restore_environment(os.environ, folder)
        return not subprocess.call(
            command, env=environment, stdin=subprocess.DEVNULL, start_new_session=True
        )
    except (webbrowser.Error, OSError):
        return False


def restore_environment(environment: Mapping[str, str], bundle: str) -> dict[str, str]:
    """Return the variables of a frozen program without the paths into its folder ``bundle``."""
    restored = dict(environment)
    # PyInstaller keeps the user's value there, if the user had one.
    if (original := restored.pop("LD_LIBRARY_PATH_ORIG", None)) is not None:
        restored["LD_LIBRARY_PATH"] = original
    for name in restored.keys() - _NOT_OF_THE_BUNDLE:
        paths = restored[name].split(os.pathsep)
        if kept := [each for each in paths if not f"{each}{os.sep}".startswith(bundle + os.sep)]:
            restored[name] = os.pathsep.join(kept)
        else:
            del restored[name]
    return restored


def save_details(text: str) -> str:
    """Keep the details for support in a file; return its path, or nothing if that fails.

    On X11 the clipboard ends with its program, which mostly ends right after the dialog.
    """
    try:
        path = find_state_directory("palclient") / "license-details.txt"
        make_private_directory(path.parent)
        path.write_text(f"{text}\n", encoding="utf-8")
    except (ConfigError, OSError):
        return ""
    return str(path)

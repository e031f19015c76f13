"""Start the user's browser from a frozen program on Linux."""

from __future__ import annotations

import os
import subprocess
import sys
import webbrowser
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

# These may name the program's folder without leading to its libraries.
_NOT_OF_THE_BUNDLE = frozenset({"HOME", "PATH", "PWD", "BROWSER"})


def open_outside_bundle(link: str) -> bool:
    """Do what ``webbrowser.open`` does, with the environment that the user had.

    ``webbrowser`` passes on this program's environment, and with the libraries of the bundle the
    browser may die. The variables cannot be changed for a moment, since other threads read them.
    Tries the browsers in turn, and blocks until one succeeds or all have failed. Raises
    ``webbrowser.Error`` if there is none.
    """
    bundle = getattr(sys, "_MEIPASS", None) or str(Path(sys.executable).parent)
    environment = _restore_environment(os.environ, bundle)
    for browser in _list_browsers():
        command = [browser.name, *(each.replace("%s", link) for each in browser.args)]
        with suppress(OSError):
            if not subprocess.call(
                command, env=environment, stdin=subprocess.DEVNULL, start_new_session=True
            ):
                return True
    return False


def _list_browsers() -> list[webbrowser.BaseBrowser]:
    """Return the browsers in the order of ``webbrowser.open``, which has no public name."""
    first = webbrowser.get()  # this fills the list
    return [webbrowser.get(name) for name in getattr(webbrowser, "_tryorder", ())] or [first]


def _restore_environment(environment: Mapping[str, str], bundle: str) -> dict[str, str]:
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

"""Start the user's browser from a frozen program on Linux."""

from __future__ import annotations

import os
import subprocess
import sys
import webbrowser
from collections.abc import Mapping
from pathlib import Path

# These may name the program's folder without leading to its libraries.
_NOT_OF_THE_BUNDLE = frozenset({"HOME", "PATH", "PWD", "BROWSER"})


def open_outside_bundle(link: str) -> bool:
    """Do what ``webbrowser.open`` does, with the environment that the user had.

    ``webbrowser`` passes on this program's environment, and with the libraries of the bundle the
    browser may die. The variables cannot be changed for a moment, since other threads read them.
    Blocks until the command ends. Raises OSError and ``webbrowser.Error``.
    """
    browser = webbrowser.get()
    command = [browser.name, *(each.replace("%s", link) for each in browser.args)]
    bundle = getattr(sys, "_MEIPASS", None) or str(Path(sys.executable).parent)
    environment = _restore_environment(os.environ, bundle)
    return not subprocess.call(
        command, env=environment, stdin=subprocess.DEVNULL, start_new_session=True
    )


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

"""A virtual screen for the tests of programs with windows."""

import os
import shlex
import shutil
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.support.event_loops import has_module
from tests.support.processes.children import wait_until


def require_gui(module, *programs):
    """Skip the test if one of these is missing; with REQUIRE_DESKTOP, fail it."""
    missing = [name for name in programs if sys.platform != "linux" or not shutil.which(name)]
    if module and not has_module("_tkinter" if module == "tkinter" else module):
        missing.append(module)
    if missing:
        end = pytest.fail if os.environ.get("REQUIRE_DESKTOP") else pytest.skip
        end(f"needs Linux with {', '.join(missing)}: make test-dialogs")


@contextmanager
def virtual_screen(scale=1):
    """Yield the environment of a new screen, which has no window manager."""
    require_gui(None, "Xvfb")
    reader, writer = os.pipe()
    command = ["Xvfb", "-displayfd", str(writer), "-nolisten", "tcp", "-noreset"]
    command += ["-dpi", str(96 * scale), "-screen", "0", f"{1280 * scale}x{1024 * scale}x24"]
    # A machine that stalls while a key is down would otherwise repeat that key.
    command.append("-r")
    server = subprocess.Popen(command, pass_fds=[writer], stderr=subprocess.DEVNULL)
    os.close(writer)
    try:
        with os.fdopen(reader) as numbers:
            yield {"DISPLAY": f":{numbers.readline().strip()}", "QT_QPA_PLATFORM": "xcb"}
    finally:
        server.terminate()
        server.wait()


@contextmanager
def screen_with_window_manager(folder):
    """Yield the environment of a new screen with the window manager Openbox."""
    require_gui(None, "openbox")
    with virtual_screen() as environment:
        own = dict.fromkeys(("XDG_CONFIG_HOME", "XDG_CACHE_HOME"), str(folder))
        manager = subprocess.Popen(
            ["openbox", "--sm-disable", "--startup", shlex.join(["touch", str(folder / "ready")])],
            env=os.environ | environment | own,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        try:
            wait_until((folder / "ready").exists, "the window manager")
            yield environment
        finally:
            manager.kill()
            manager.wait()

"""A virtual screen and a real server for the dialog tests: ``make test-gui``."""

import json
from contextlib import ExitStack

import pytest

from tests.support.processes.children import PythonProcess
from tests.support.processes.servers import ServerProcess
from tests.support.processes.virtual_screen import require_gui, virtual_screen
from tests.system.gui.programs import PROGRAMS, TOOLKITS, DialogDriver


@pytest.fixture(scope="module")
def screen():
    with virtual_screen() as environment:
        yield environment


@pytest.fixture(params=TOOLKITS)
def toolkit(request):
    """Return each GUI toolkit's name in turn, skipping those that are not installed."""
    require_gui("tkinter" if request.param == "Tk" else request.param, "xdotool")
    return request.param


@pytest.fixture
def server(tmp_path):
    """Yield a server, not yet started, with two seats of F and the expired feature OLD."""
    with ServerProcess(tmp_path / "server") as server:
        server.write_license(F="permanent 2 BORROW=720", OLD="1-jan-2020 1")
        yield server


@pytest.fixture
def user_environment(tmp_path, screen, monkeypatch):
    """Return the environment of a user who has no settings."""
    config_directories = {
        f"XDG_{kind}": str(tmp_path / kind) for kind in ("CONFIG_HOME", "CONFIG_DIRS")
    }
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return screen | config_directories | {"LANGUAGE": "en"}


@pytest.fixture
def start_application(toolkit, user_environment):
    """Return a function that starts a GUI application and returns its `DialogDriver`.

    The application runs the code ``prelude``, then calls ``acquire`` with the other arguments.
    """
    with ExitStack() as stack:

        def start_application(feature="F", *, prelude="", **arguments):
            arguments_json = json.dumps({"feature": feature, **arguments}, default=str)
            child = PythonProcess(
                prelude + PROGRAMS[toolkit], arguments_json, environment=user_environment
            )
            return DialogDriver(stack.enter_context(child), toolkit, user_environment)

        yield start_application

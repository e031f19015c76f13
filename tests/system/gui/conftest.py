"""A virtual screen and a real server for the tests of the dialogs: ``make test-gui``."""

import json
from contextlib import ExitStack

import pytest

from tests.support.processes.children import PythonProcess
from tests.support.processes.servers import ServerProcess
from tests.support.processes.virtual_screen import require_gui, virtual_screen
from tests.system.gui.programs import PROGRAMS, TOOLKITS, User


@pytest.fixture(scope="module")
def screen():
    with virtual_screen() as environment:
        yield environment


@pytest.fixture(params=TOOLKITS)
def toolkit(request):
    require_gui("tkinter" if request.param == "Tk" else request.param, "xdotool")
    return request.param


@pytest.fixture
def server(tmp_path):
    """Return a server that has not started yet."""
    with ServerProcess(tmp_path / "server") as server:
        server.write_license(F="permanent 2 BORROW=720", OLD="1-jan-2020 1")
        yield server


@pytest.fixture
def home(tmp_path, screen, monkeypatch):
    """Return the environment of a user who has no settings."""
    folders = {f"XDG_{kind}": str(tmp_path / kind) for kind in ("CONFIG_HOME", "CONFIG_DIRS")}
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return screen | folders | {"LANGUAGE": "en"}


@pytest.fixture
def start(toolkit, home):
    """Return a function that starts a program with these arguments, and returns its user."""
    with ExitStack() as stack:

        def start(feature="F", *, before="", **arguments):
            given = json.dumps({"feature": feature, **arguments}, default=str)
            child = PythonProcess(before + PROGRAMS[toolkit], given, environment=home)
            return User(stack.enter_context(child), toolkit, home)

        yield start

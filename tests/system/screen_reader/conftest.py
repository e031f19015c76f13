"""A desktop session with Debian's Orca: ``make test-screen-reader``."""

import os
import socket

import pytest

from tests.support.processes.virtual_screen import screen_with_window_manager
from tests.system.screen_reader.orca import run_orca, run_session_bus


@pytest.fixture
def desktop_environment(tmp_path_factory):
    """Yield the environment of a new user's desktop session."""
    if "TEST_SCREEN_READER" not in os.environ:
        pytest.skip("needs Orca: make test-screen-reader")
    interfaces = [name for _, name in socket.if_nameindex()]
    assert interfaces == ["lo"], "Orca and the desktop's services need a network namespace."

    # The path of a test's own directory would be too long for a socket.
    directory = tmp_path_factory.mktemp("desktop")
    environment = {"LC_ALL": "C.UTF-8", "LANGUAGE": "en", "GSETTINGS_BACKEND": "memory"}
    for kind in ("CONFIG_HOME", "CONFIG_DIRS", "DATA_HOME", "STATE_HOME", "RUNTIME_DIR"):
        (directory / kind).mkdir(mode=0o700)
        environment[f"XDG_{kind}"] = str(directory / kind)
    with (
        screen_with_window_manager(directory) as screen,
        run_session_bus(environment | screen) as session_environment,
    ):
        yield session_environment


@pytest.fixture
def orca(desktop_environment):
    with run_orca(desktop_environment) as transcript:
        yield transcript
        print(transcript.read_speech())  # noqa: T201 - shown by `pytest -s`, and on failure

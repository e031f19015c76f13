"""Shared fixtures for the command-line tests."""

import json
from functools import partial
from typing import NamedTuple
from unittest.mock import Mock

import pytest

from palserver import cli
from palserver.process import _execute_local_command
from palserver.state_dir import admin_channel, directory
from tests.support.simulated.configured_server import (
    configured_server,
    settings_path,
)
from tests.support.stub_linux_host import linux_host

__all__ = ["configured_server", "linux_host", "settings_path"]

ADMIN_COMMANDS = ("check", "events", "password", "remove", "report", "reread")


class CommandOutput(NamedTuple):
    """A command's exit code, standard output and standard error."""

    exit_code: int
    out: str
    err: str


@pytest.fixture
def state_dir(tmp_path, monkeypatch):
    """The default state directory, which does not exist yet. `configured_server` uses it too."""
    monkeypatch.setattr(directory, "find_state_directory", lambda _: tmp_path / "state")
    monkeypatch.setattr(directory, "SERVICE_STATE_DIR", tmp_path / "service-state")
    return tmp_path / "state"


@pytest.fixture
def run_cli(state_dir, tmp_path, monkeypatch, capsys):  # noqa: ARG001
    """A function that runs ``palserver`` in this process, from ``tmp_path``."""
    monkeypatch.chdir(tmp_path)

    def run_cli(*arguments):
        capsys.readouterr()
        return CommandOutput(cli.main(list(map(str, arguments))), *capsys.readouterr())

    return run_cli


@pytest.fixture
def send_command(monkeypatch):
    """A mock that responds to the commands in place of a server."""
    mock = Mock()
    for name in ADMIN_COMMANDS:
        monkeypatch.setattr(cli.import_commands()[name], "send_command", mock)
    return mock


@pytest.fixture
def running_server(configured_server, send_command):
    """A `configured_server` that receives the commands for its state directory, without sockets."""
    server = configured_server
    (server.settings.state_dir / "lock").touch()

    def forward(state_dir, command, **arguments):
        if state_dir != server.settings.state_dir or not server.node:
            raise admin_channel.ServerNotRunningError("No server.")
        execute = partial(_execute_local_command, server.admin, server.admin.execute)
        request = json.dumps([command, arguments])
        response = server.run(admin_channel.execute_request(execute, request))
        return admin_channel.unwrap_response(json.loads(json.dumps(response)))

    send_command.side_effect = forward
    return server

"""Fixtures for tests that run a real ``palserver`` process."""

import pytest

from palclient import cli
from palserver import cli as server_cli
from tests.integration.palserver.helpers import CommandResult
from tests.support.privileges import unprivileged_directory
from tests.support.processes.console import ConsoleClient, set_password
from tests.support.processes.servers import ServerProcess


@pytest.fixture
def server(tmp_path):
    """An unstarted server with three borrowable seats of F. Its log must have no traceback."""
    with ServerProcess(tmp_path) as server:
        yield server
    assert "Traceback" not in server.log


@pytest.fixture
def run_command(server, capsys):
    """A function that runs ``palserver`` in this process, on the server's state directory."""

    def execute(*arguments):
        capsys.readouterr()
        exit_code = server_cli.main([*map(str, arguments), "--state-dir", str(server.state_dir)])
        return CommandResult(exit_code, "".join(capsys.readouterr()))

    return execute


@pytest.fixture
def run_lint(capsys):
    """A function that runs ``palclient license lint``, and returns its exit code and output."""

    def execute(*arguments):
        capsys.readouterr()
        return CommandResult(
            cli.main(["license", "lint", *map(str, arguments)]), "".join(capsys.readouterr())
        )

    return execute


@pytest.fixture
def run_cli(capsys):
    """A function that runs ``palserver`` in this process, and returns its exit code and output."""

    def execute(*arguments):
        capsys.readouterr()
        return CommandResult(
            server_cli.main(list(map(str, arguments))), "".join(capsys.readouterr())
        )

    return execute


@pytest.fixture
def admin(server):
    """A console client that is not logged in yet. The server's password is set."""
    assert set_password(server, fast_hash=True).returncode == 0
    return ConsoleClient(server)


@pytest.fixture
def world_readable_server():
    """An unstarted server in a directory that every account can read."""
    with unprivileged_directory() as directory, ServerProcess(directory) as server_process:
        directory.chmod(0o755)
        server_process.license_file.chmod(0o644)
        yield server_process

"""A simulated server that reads a settings file."""

import pytest

from palserver import cli
from palserver.cli import run
from tests.support.simulated.server import SimulatedServer

ACCESS_KEY = "0123456789abcdef0123456789abcdef"


def settings_from_flags(*flags):
    """Return the settings that ``palserver run`` would load with these flags."""
    return run.load_settings(cli._parse_args(["run", *map(str, flags)]))


@pytest.fixture
def settings_path(tmp_path):
    return tmp_path / "palserver.ini"


def write_settings(settings_path, *lines, encoding="utf-8"):
    """Write a palserver.ini with these lines and ``license = .``, and return its path."""
    settings_path.write_text("\n".join(["[palserver]", "license = .", *lines, ""]), encoding)
    return settings_path


@pytest.fixture
def configured_server(settings_path):
    """A running server with a settings file, and five seats that expire in about 45 days."""
    with SimulatedServer(settings_path.parent, "1.0 15-apr-2030 5") as server:
        server.settings = settings_from_flags(
            "--config", write_settings(settings_path), "--state-dir", server.settings.state_dir
        )
        yield server.start()


def poll_file_warnings(server, after_s=0.0):
    """Poll for changed files now and after ``after_s`` seconds, and return the file warnings."""
    server.run(server.admin.file_monitor.poll())
    server.advance(after_s)
    server.run(server.admin.file_monitor.poll())
    return " ".join(server.warnings("files"))


@pytest.fixture
def other_servers_unreachable(monkeypatch):
    """Make the split-brain check find no other server, without using the network."""

    async def probe_servers(_addresses, **_):
        return []

    monkeypatch.setattr("palserver.config.split_brain.status_probe.probe_servers", probe_servers)

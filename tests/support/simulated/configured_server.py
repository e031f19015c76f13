"""A simulated server that reads a settings file."""

import pytest

from palserver import cli
from palserver.cli import run
from tests.support.simulated.server import SimulatedServer

ACCESS_KEY = "0123456789abcdef0123456789abcdef"


def settings_from_flags(*flags):
    return run.load_settings(cli._parse_args(["run", *map(str, flags)]))


@pytest.fixture
def settings_path(tmp_path):
    return tmp_path / "palserver.ini"


def write_settings(settings_path, *lines, encoding="utf-8"):
    settings_path.write_text("\n".join(["[palserver]", "license = .", *lines, ""]), encoding)
    return settings_path


@pytest.fixture
def configured_server(settings_path):
    """A server with a settings file, whose license ends in about 45 days."""
    with SimulatedServer(settings_path.parent, "1.0 15-apr-2030 5") as made:
        made.settings = settings_from_flags(
            "--config", write_settings(settings_path), "--state-dir", made.settings.state_dir
        )
        yield made.start()


def poll_file_warnings(configured_server, after_s=0.0):
    configured_server.run(configured_server.admin.file_monitor.poll())
    configured_server.advance(after_s)
    configured_server.run(configured_server.admin.file_monitor.poll())
    return " ".join(configured_server.warnings("files"))


@pytest.fixture
def _other_servers_unreachable(monkeypatch):
    async def ask(_addresses, **_):
        return []

    monkeypatch.setattr("palserver.config.split_brain.status_probe.probe_servers", ask)

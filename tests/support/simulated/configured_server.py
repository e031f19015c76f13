"""A simulated server that reads a settings file."""

import pytest

from palserver import cli
from palserver.cli import run
from tests.support.simulated.server import Site

ACCESS_KEY = "0123456789abcdef0123456789abcdef"


def settings_of(*flags):
    return run.load_settings(cli._parse_args(["run", *map(str, flags)]))


@pytest.fixture
def ini(tmp_path):
    return tmp_path / "palserver.ini"


def write(ini, *lines, encoding="utf-8"):
    ini.write_text("\n".join(["[palserver]", "license = .", *lines, ""]), encoding)
    return ini


@pytest.fixture
def site(ini):
    """A server with a settings file, whose license ends in about 45 days."""
    with Site(ini.parent, "1.0 15-apr-2030 5") as made:
        made.settings = settings_of("--config", write(ini), "--state-dir", made.settings.state_dir)
        yield made.start()


def look(site, after_s=0.0):
    site.run(site.admin.file_monitor.poll())
    site.wait(after_s)
    site.run(site.admin.file_monitor.poll())
    return " ".join(site.warnings("files"))


@pytest.fixture
def _nobody_answers(monkeypatch):
    async def ask(_addresses, **_):
        return []

    monkeypatch.setattr("palserver.config.split_brain.status_probe.probe_servers", ask)

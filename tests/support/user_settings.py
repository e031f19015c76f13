"""Temporary folders for the user's and the site's INI files."""

import pytest

from palclient.directories import SITE_DIRECTORY, USER_DIRECTORY
from palclient.environment import Environment


@pytest.fixture(autouse=True)
def environ(tmp_path, monkeypatch):
    """Search only the folders application, user and site of the test; return the variables."""
    environment = Environment(
        environ={},
        application_directory=lambda: str(tmp_path / "application"),
        config_directories=lambda app: (
            (USER_DIRECTORY, str(tmp_path / "user" / app)),
            (SITE_DIRECTORY, str(tmp_path / "site" / app)),
        ),
        registry=tuple,
    )
    for module in ("config.search", "user_settings", "client.connection.config_loader"):
        monkeypatch.setattr(f"palclient.{module}.get_environment", lambda: environment)
    return environment.environ


def write(folder, content, name="palclient/palclient.ini"):
    path = folder / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    return path

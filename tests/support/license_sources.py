"""Set up an application's settings and its license server."""

import pytest

from palclient import (
    Client,
)
from palclient.client import default_clients
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from tests.compat.releases import home
from tests.support.servers import HOST, PalServer


@pytest.fixture(autouse=True)
def _own_settings(monkeypatch, tmp_path):
    for name, value in home(tmp_path).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(default_clients, "_default_clients", clients := {})
    yield
    for client in clients.values():
        if isinstance(client, Client):
            client.close()


def start_site(folder, key, *flags):
    """Return a running server with one seat of CAM 1.0, which `key` has licensed."""
    site, server_key = PalServer(folder), PublisherKey.generate()
    server_key.save(folder / "server.pem")
    server = Server(name=HOST, hostid="ANY", port=site.port, key=server_key.public)
    sold = [Feature("CAM", seats=1, borrow_hours=100)]
    site.license.write_text(issue_license(key, vendor=site.vendor, servers=[server], features=sold))
    return site.start("--server-key", folder / "server.pem", *flags)

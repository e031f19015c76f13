"""The web console of a simulated server, called without sockets."""

import secrets
from dataclasses import replace

import httpx
import pytest

from palserver.console.app import ConsoleApp
from palserver.node.audit import with_audit_log
from palserver.state_dir.password import PasswordHash, write_password
from tests.support.processes.console import PASSWORD, ConsoleClient
from tests.support.processes.servers import ServerResponse
from tests.support.simulated.server import SimulatedServer


class AsgiConnection:
    """Passes requests directly to the console, as if they came from ``address``."""

    def __init__(self, server, app, address, scheme):
        self._origin = f"{scheme}://localhost"
        self._server = server
        self._transport = httpx.ASGITransport(app, client=(address, 50_000))

    def request(self, method, path, body=None, headers=None):
        """Handle one request on the simulated server's event loop, and return the response."""
        request = httpx.Request(method, self._origin + path, content=body, headers=headers)
        response = self._server.run(self._transport.handle_async_request(request))
        content = self._server.run(response.aread())
        return ServerResponse(response.status_code, dict(response.headers), content.decode())


@pytest.fixture
def server(tmp_path):
    """A running server with five seats of F and a cheaply hashed password."""
    with SimulatedServer(tmp_path, "1.0 permanent 5") as server:
        state_dir = server.settings.state_dir
        password = PasswordHash(serial=1, n=2, salt=secrets.token_hex(16))
        write_password(state_dir, replace(password, hash=password._compute_hash(PASSWORD)))
        yield server.start()


@pytest.fixture
def make_browser(server):
    """A factory for clients of the same console, each with its own address, headers and cookie."""
    app = ConsoleApp(server.node, with_audit_log(server.admin.execute, server.node.events))

    def factory(address="192.0.2.1", scheme="https", **headers):
        return ConsoleClient(AsgiConnection(server, app, address, scheme), **headers)

    return factory


@pytest.fixture
def admin(make_browser):
    """A console client that is logged in."""
    browser = make_browser()
    assert browser.log_in().status == 303
    return browser


@pytest.fixture
def keys_file(server, tmp_path):
    """An access key file that the server's next reread loads."""
    path = tmp_path / "keys.txt"
    path.write_text("5f1c90ab" * 4 + "\n")
    settings = replace(server.node.files.settings, access_keys=path)
    server.node.files = replace(server.node.files, settings=settings)
    return path

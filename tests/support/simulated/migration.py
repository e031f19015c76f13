"""Server migrations in a `ClientSimulation`, with the matching changes to the clients' INI file."""

import os
from collections import Counter
from dataclasses import replace
from itertools import count

import pytest

from palclient.client import default_clients, shared_lease
from palserver.model.requests import Usage


@pytest.fixture
def isolated_default_clients(monkeypatch):
    """Give the test its own caches for ``palclient.checkout`` and ``palclient.seat``."""
    monkeypatch.setattr(default_clients, "_default_clients", {})
    monkeypatch.setattr(shared_lease, "_managers", {})


class SimulatedAdministrator:
    """Replaces or reconfigures the server, and updates the clients' INI file to match.

    Attributes:
        server: The server that the INI file currently points to.
        client_options: Keyword arguments that make a `Client` use the INI file.
    """

    def __init__(self, simulation, directory):
        self.simulation = simulation
        self.server = simulation.server
        self.ini_path = directory / "site.ini"
        self.client_options = {
            "ini": self.ini_path,
            "publisher_keys": [simulation.publisher_key.public],
        }
        self.hostnames = ["127.0.0.1"]
        self.access_key = ""
        self._directory = directory
        self._counter = count(2)  # for unique host names, access keys and modification times
        self.write_ini()

    def write_ini(self, text=None):
        """Write the current server settings to the clients' INI file, or ``text`` if given."""
        lines = [
            "[License]",
            "SERVERNAME=" + ",".join(f"27000@{hostname}" for hostname in self.hostnames),
        ]
        if self.server.has_tls:
            lines.append("TLS=yes")
        if self.access_key:
            lines.append(f"LICENSE_ACCESS_KEY={self.access_key}")
        self.ini_path.write_text("\n".join([*lines, ""]) if text is None else text)
        # Force a new modification time, because the real clock may not tick between two writes.
        os.utime(self.ini_path, (0, next(self._counter)))

    def redirect_to_new_server(self, license_terms, options="", *, has_tls=None):
        """Start and return a separately licensed server, and point the INI file to it.

        The old server keeps running. ``options`` is the text of the new server's options file.
        """
        hostname = self._new_hostname()
        had_tls = self.server.has_tls
        self.server = self.simulation.add_server(
            self._directory / hostname, hostname, license_terms
        )
        self.server.options.write_text(options)
        self.server.has_tls = had_tls if has_tls is None else has_tls
        self.server.start()
        self.hostnames = [hostname]
        self.write_ini()
        return self.server

    def rename_server(self, *, keep_old_names=False):
        """Give the server three new host names, and write them to the INI file."""
        if not keep_old_names:
            for hostname in self.hostnames:
                del self.simulation.servers_by_host[hostname]
        self.hostnames = [self._new_hostname() for _ in range(3)]
        self.simulation.servers_by_host |= dict.fromkeys(self.hostnames, self.server)
        self.write_ini()

    def secure_server(self, *, has_tls=True, key=None):
        """Restart the server with a new access key and, by default, TLS. Update the INI file."""
        server = self.server
        self.access_key = key or f"key-{next(self._counter):028}"
        keys_path = server.license.with_name("keys")
        keys_path.write_text(f"{self.access_key}\n")
        server.settings = replace(server.settings, access_keys=keys_path)
        server.has_tls = has_tls
        server.stop()
        server.start()
        self.write_ini()

    def checkouts_by_pid(self, server):
        """Count each process's checkouts on a server, excluding borrowed seats."""
        server.request(Usage())
        checkouts = [
            checkout for pool in server.last_response["features"] for checkout in pool["holders"]
        ]
        return Counter(
            checkout["holder"]["pid"]
            for checkout in checkouts
            if not checkout.get("borrowed_until")
        )

    def _new_hostname(self):
        return f"lic{next(self._counter)}.invalid"

"""The administrator of a virtual office, who moves its servers and redirects its INI file."""

import os
from collections import Counter
from dataclasses import replace
from itertools import count

import pytest

from palclient.client import default_clients, shared_lease
from palserver.model.requests import Usage


@pytest.fixture
def isolated_default_clients(monkeypatch):
    """Keep the clients and seats of ``checkout`` and ``seat`` out of other tests."""
    monkeypatch.setattr(default_clients, "_default_clients", {})
    monkeypatch.setattr(shared_lease, "_managers", {})


class SimulatedAdministrator:
    """``site`` is the server that the file names, and ``arguments`` lead a client to the file."""

    def __init__(self, simulation, folder):
        self.simulation, self.server, self.ini_path = (
            simulation,
            simulation.server,
            folder / "site.ini",
        )
        self.client_options = {
            "ini": self.ini_path,
            "publisher_keys": [simulation.publisher_key.public],
        }
        self.hostnames, self.access_key = ["127.0.0.1"], ""
        self._folder, self._numbers = folder, count(2)
        self.write_ini()

    def write_ini(self, text=None):
        """Write the file, by default with the present settings."""
        lines = ["[License]", "SERVERNAME=" + ",".join(f"27000@{name}" for name in self.hostnames)]
        lines += ["TLS=yes"] * self.server.has_tls + [
            f"LICENSE_ACCESS_KEY={self.access_key}"
        ] * bool(self.access_key)
        self.ini_path.write_text("\n".join([*lines, ""]) if text is None else text)
        # The real clock may not move between two writes.
        os.utime(self.ini_path, (0, next(self._numbers)))

    def redirect_to_new_server(self, sold, options="", *, has_tls=None):
        """Start another server with a license of its own, and redirect to it."""
        name, had_tls = self._new_name(), self.server.has_tls
        self.server = self.simulation.add_server(self._folder / name, name, sold)
        self.server.options.write_text(options)
        self.server.has_tls = had_tls if has_tls is None else has_tls
        self.server.start()
        self.hostnames = [name]
        self.write_ini()
        return self.server

    def rename_server(self, *, keep_old_names=False):
        """Redirect to three new names of the same server."""
        for name in [] if keep_old_names else self.hostnames:
            del self.simulation.servers_by_host[name]
        self.hostnames = [self._new_name() for _ in range(3)]
        self.simulation.servers_by_host |= dict.fromkeys(self.hostnames, self.server)
        self.write_ini()

    def secure_server(self, *, has_tls=True, key=None):
        """Restart the server with a new access key, and TLS; write both into the file."""
        site, self.access_key = self.server, key or f"key-{next(self._numbers):028}"
        keys = site.license.with_name("keys")
        keys.write_text(f"{self.access_key}\n")
        site.settings, site.has_tls = replace(site.settings, access_keys=keys), has_tls
        site.stop()
        site.start()
        self.write_ini()

    def checkouts_by_pid(self, site):
        """Return the seats of each process at a server, without the borrowed ones."""
        site.request(Usage())
        holders = [each for pool in site.last_response["features"] for each in pool["holders"]]
        return Counter(each["holder"]["pid"] for each in holders if not each.get("borrowed_until"))

    def _new_name(self):
        return f"lic{next(self._numbers)}.invalid"

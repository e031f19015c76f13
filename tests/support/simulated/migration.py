"""The administrator of a virtual office, who moves its servers and redirects its INI file."""

import os
from collections import Counter
from dataclasses import replace
from itertools import count

import pytest

from palclient.client import default_clients, shared_lease
from palserver.model.requests import Usage


@pytest.fixture
def own_default_clients(monkeypatch):
    """Keep the clients and seats of ``checkout`` and ``seat`` out of other tests."""
    monkeypatch.setattr(default_clients, "_default_clients", {})
    monkeypatch.setattr(shared_lease, "_managers", {})


class Administrator:
    """``site`` is the server that the file names, and ``arguments`` lead a client to the file."""

    def __init__(self, office, folder):
        self.office, self.site, self.ini = office, office.site, folder / "site.ini"
        self.arguments = {"ini": self.ini, "publisher_keys": [office.key.public]}
        self.names, self.key = ["127.0.0.1"], ""
        self._folder, self._numbers = folder, count(2)
        self.write()

    def write(self, text=None):
        """Write the file, by default with the present settings."""
        lines = ["[License]", "SERVERNAME=" + ",".join(f"27000@{name}" for name in self.names)]
        lines += ["TLS=yes"] * self.site.has_tls + [f"LICENSE_ACCESS_KEY={self.key}"] * bool(
            self.key
        )
        self.ini.write_text("\n".join([*lines, ""]) if text is None else text)
        # The real clock may not move between two writes.
        os.utime(self.ini, (0, next(self._numbers)))

    def move(self, sold, options="", *, has_tls=None):
        """Start another server with a license of its own, and redirect to it."""
        name, had_tls = self._new_name(), self.site.has_tls
        self.site = self.office.add_site(self._folder / name, name, sold)
        self.site.options.write_text(options)
        self.site.has_tls = had_tls if has_tls is None else has_tls
        self.site.start()
        self.names = [name]
        self.write()
        return self.site

    def rename(self, *, keeps_old_names=False):
        """Redirect to three new names of the same server."""
        for name in [] if keeps_old_names else self.names:
            del self.office.hosts[name]
        self.names = [self._new_name() for _ in range(3)]
        self.office.hosts |= dict.fromkeys(self.names, self.site)
        self.write()

    def secure(self, *, has_tls=True, key=None):
        """Restart the server with a new access key, and TLS; write both into the file."""
        site, self.key = self.site, key or f"key-{next(self._numbers):028}"
        keys = site.license.with_name("keys")
        keys.write_text(f"{self.key}\n")
        site.settings, site.has_tls = replace(site.settings, access_keys=keys), has_tls
        site.stop()
        site.start()
        self.write()

    def count_seats(self, site):
        """Return the seats of each process at a server, without the borrowed ones."""
        site.request(Usage())
        holders = [each for pool in site.last_response["features"] for each in pool["holders"]]
        return Counter(each["holder"]["pid"] for each in holders if not each.get("borrowed_until"))

    def _new_name(self):
        return f"lic{next(self._numbers)}.invalid"

"""A server's configuration files, for tests that load them without starting a server."""

import pytest

from palclient.messages import secrecy
from palserver import clock
from palserver.config.files.loader import load_files
from palserver.config.host import machine
from palserver.config.settings import Settings
from tests.support.licenses import make_signed_license
from tests.support.simulated.server import START_S

LOCAL_SERVER = "SERVER 127.0.0.1 ANY 27000"
TRIAD_SERVERS = f"{LOCAL_SERVER}\nSERVER lic2 0200DEADBEE2 27000\nSERVER lic3 0200DEADBEE3 27000"
TWO_SEATS = "FEATURE F acme 1.0 permanent 2"


class ConfigDirectory:
    """A license directory for the vendor acme. Initially, a.lic licenses two seats of F."""

    def __init__(self, path):
        self.path = path
        self.state_dir = path / "state"
        self.state_dir.mkdir()
        self.write_license()

    def write(self, name, text):
        """Write a file, and return its path."""
        (self.path / name).write_text(text, "utf-8")
        return self.path / name

    def write_license(self, *lines, name="a.lic", servers=LOCAL_SERVER, key=None):
        """Write a license, signed with the publisher's ``key`` if given, and return its path."""
        header = f"{servers}\nVENDOR acme"
        lines = lines or [TWO_SEATS]
        if key:
            return self.write(name, make_signed_license(key, header, *lines))
        return self.write(
            name, header + "".join(f"\n{line} SIGN=0123ABCD" for line in lines) + "\n"
        )

    def settings(self, *licenses, **values):
        """Return settings with these names as ``--license``, or else the whole directory."""
        first, *more = [self.path / name for name in licenses or ["."]]
        return Settings(
            license=first, more_licenses=tuple(more), state_dir=self.state_dir, **values
        )

    def load(self, *licenses, **values):
        """Load the files as at startup. The arguments are those of `settings`."""
        return load_files(self.settings(*licenses, **values))


@pytest.fixture
def local_addresses(monkeypatch):
    """Replace DNS with a table of this machine's addresses, by host name."""
    addresses = {"127.0.0.1": ["127.0.0.1"]}
    monkeypatch.setattr(
        machine, "resolve_local_addresses", lambda host, **_: addresses.get(host, [])
    )
    return addresses


@pytest.fixture
def config_dir(tmp_path, monkeypatch, local_addresses):  # noqa: ARG001
    """A `ConfigDirectory`, with the clock stopped at noon UTC on 2030-03-01."""
    # Loading an access key registers it for redaction, which must not affect other tests.
    monkeypatch.setattr(secrecy, "_registered_keys", ())
    token = clock.CLOCK_OVERRIDE.set(clock.Clock(lambda: START_S, lambda: 0.0))
    yield ConfigDirectory(tmp_path)
    clock.CLOCK_OVERRIDE.reset(token)

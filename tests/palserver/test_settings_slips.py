"""A reread says at once what a slip in the settings or on the SERVER line will do."""

import pytest

from palclient import ConfigError
from tests.palserver.test_settings_file import ini, look, site, write  # noqa: F401


@pytest.fixture(autouse=True)
def _no_name_lookups(monkeypatch):
    def own_addresses(host):
        return [host] if host.startswith("127.") else []

    monkeypatch.setattr("palserver.site.machine.own_addresses", own_addresses)


@pytest.mark.parametrize("address", ["lci1", "127.0.0.1:70000"])
def test_an_address_on_which_the_next_start_cannot_listen_is_refused(site, ini, address):  # noqa: F811
    write(ini, f"listen = {address}")
    assert "would not start the same server. Cannot listen on" in look(site)
    with pytest.raises(ConfigError, match="Correct the setting listen"):
        site.run(site.admin.reread())
    write(ini, "listen = 127.0.0.2")
    assert list(site.run(site.admin.reread())["after_restart"]) == ["listen"]


def test_a_server_line_with_a_host_of_another_machine_is_accepted_and_warned_of(site):  # noqa: F811
    good = site.license.read_text()
    site.license.write_text(good.replace("127.0.0.1", "lci1"))
    site.run(site.admin.reread())
    assert look(site).startswith("The next start would fail. Cannot listen on lci1")
    site.license.write_text(good)
    site.run(site.admin.reread())
    assert look(site) == ""


def test_the_end_of_access_keys_is_said_to_open_the_server(site, ini):  # noqa: F811
    def changes(**flags):
        return " ".join(site.run(site.admin.reread(**flags))["changes"])

    ini.with_name("keys.txt").write_text("0123456789abcdef0123456789abcdef\n")
    write(ini, "access-keys = keys.txt")
    assert "everybody" not in changes()
    write(ini)
    assert "everybody who reaches the server gets seats" in changes(preview=True)

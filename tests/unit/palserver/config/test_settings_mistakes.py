"""A reread says at once what a slip in the settings or on the SERVER line will do."""

from datetime import UTC, datetime

import pytest
import trustme

from palclient import ConfigError
from palserver.config.changes.reread_plan import plan_reread
from palserver.config.files.loader import load_files
from palserver.process import load_server_files
from tests.support.simulated.configured_server import ini, look, settings_of, site, write  # noqa: F401


@pytest.fixture(autouse=True)
def _no_name_lookups(monkeypatch):
    def own_addresses(host):
        return [host] if host.startswith("127.") else []

    monkeypatch.setattr("palserver.config.host.machine.resolve_local_addresses", own_addresses)


@pytest.mark.parametrize("address", ["lci1", "127.0.0.1:70000"])
def test_an_address_on_which_the_next_start_cannot_listen_is_refused(site, ini, address):  # noqa: F811
    write(ini, f"listen = {address}")
    assert "could disrupt service. Cannot listen on" in look(site)
    with pytest.raises(ConfigError, match="Correct the listen setting"):
        site.run(site.admin.reread())
    write(ini, "listen = 127.0.0.2")
    assert list(site.run(site.admin.reread())["after_restart"]) == ["listen"]


def test_a_server_line_with_a_host_of_another_machine_is_accepted_and_warned_of(site):  # noqa: F811
    good = site.license.read_text()
    site.license.write_text(good.replace("127.0.0.1", "lci1"))
    site.run(site.admin.reread())
    assert "fail to restart. Cannot listen on lci1" in look(site)
    site.license.write_text(good)
    site.run(site.admin.reread())
    assert look(site) == ""


def test_the_end_of_access_keys_is_said_to_open_the_server(site, ini):  # noqa: F811
    def changes(**flags):
        return " ".join(site.run(site.admin.reread(**flags))["changes"])

    ini.with_name("keys.txt").write_text("0123456789abcdef0123456789abcdef\n")
    write(ini, "access-keys = keys.txt")
    assert "Anyone" not in changes()
    write(ini)
    assert "Anyone who can reach the server" in changes(preview=True)


def write_certificate(path, **terms):
    issued = trustme.CA().issue_cert("127.0.0.1", **terms)
    issued.private_key_and_cert_chain_pem.write_to_path(path)


@pytest.mark.parametrize(
    "line, cause",
    [("node = secondary", "no SERVER line for a secondary"), ("tls-cert = tls.pem", "expired on")],
)
def test_check_and_reread_both_refuse_an_edit_after_which_nobody_is_served(site, ini, line, cause):  # noqa: F811
    write_certificate(ini.with_name("tls.pem"), not_after=datetime(2020, 1, 2, tzinfo=UTC))
    write(ini, line)
    with pytest.raises(ConfigError, match=cause):
        site.run(site.admin.check([], load_server_files))
    with pytest.raises(ConfigError, match=cause):
        site.run(site.admin.reread())
    assert cause in look(site)
    write(ini, "node = primary")
    assert list(site.run(site.admin.reread())["after_restart"]) == ["node"]


def test_beside_a_member_of_a_triad_check_refuses_a_single_license_as_its_start_does(site, ini):  # noqa: F811
    single = site.license.read_text()
    others = "SERVER lic1 0200DEADBEE1 27000\n{}\nSERVER lic3 0200DEADBEE3 27000\n{}"
    site.license.write_text(others.format(*single.split("\n", 1)))
    settings = settings_of("--config", write(ini, "node = secondary"))
    running = load_files(settings)
    assert plan_reread(running, load_files).after_restart.role is running.role
    site.license.write_text(single)
    for predict_or_start in lambda: plan_reread(running, load_files), lambda: load_files(settings):
        with pytest.raises(ConfigError, match="single-server license") as refusal:
            predict_or_start()
        assert "restore the three-server license" in refusal.value.advice
        assert "remove node in palserver.ini" in refusal.value.advice


def test_the_certificate_may_be_deleted_while_the_end_of_tls_waits_for_a_restart(site, ini):  # noqa: F811
    write_certificate(pem := ini.with_name("tls.pem"))
    write(ini, "tls-cert = tls.pem", "allow-plain = yes")
    site.stop()
    site.settings = settings_of("--config", ini, "--state-dir", site.settings.state_dir)
    before = site.start().node.files
    write(ini)
    pem.unlink()
    assert "a restart: tls-cert, allow-plain." in look(site)
    for command in site.admin.check([], load_server_files), site.admin.reread():
        result = site.run(command)
        assert result["changes"] == []
        assert [*result["after_restart"]] == ["tls-cert", "allow-plain"]
    assert site.node.files.tls == before.tls
    assert site.node.files.certificates == before.certificates
    assert "TLS is off" not in " ".join(site.warnings("plain"))

"""A reread says at once what a slip in the settings or on the SERVER line will do."""

# ruff: noqa: F811 - the fixtures are imported

from datetime import UTC, datetime

import pytest
import trustme

from palclient import ConfigError
from palserver.config.changes.reread_plan import plan_reread
from palserver.config.files.loader import load_files
from palserver.process import load_server_files
from tests.support.simulated.configured_server import (  # noqa: F401
    configured_server,
    poll_file_warnings,
    settings_from_flags,
    settings_path,
    write_settings,
)


@pytest.fixture(autouse=True)
def _no_name_lookups(monkeypatch):
    def own_addresses(host):
        return [host] if host.startswith("127.") else []

    monkeypatch.setattr("palserver.config.host.machine.resolve_local_addresses", own_addresses)


@pytest.mark.parametrize("address", ["lci1", "127.0.0.1:70000"])
def test_an_address_on_which_the_next_start_cannot_listen_is_refused(
    configured_server, settings_path, address
):
    write_settings(settings_path, f"listen = {address}")
    assert "could disrupt service. Cannot listen on" in poll_file_warnings(configured_server)
    with pytest.raises(ConfigError, match="Correct the listen setting"):
        configured_server.run(configured_server.admin.reread())
    write_settings(settings_path, "listen = 127.0.0.2")
    assert list(configured_server.run(configured_server.admin.reread())["after_restart"]) == [
        "listen"
    ]


def test_a_server_line_with_a_host_of_another_machine_is_accepted_and_warned_of(configured_server):
    good = configured_server.license.read_text()
    configured_server.license.write_text(good.replace("127.0.0.1", "lci1"))
    configured_server.run(configured_server.admin.reread())
    assert "fail to restart. Cannot listen on lci1" in poll_file_warnings(configured_server)
    configured_server.license.write_text(good)
    configured_server.run(configured_server.admin.reread())
    assert poll_file_warnings(configured_server) == ""


def test_the_end_of_access_keys_is_said_to_open_the_server(configured_server, settings_path):
    def changes(**flags):
        return " ".join(configured_server.run(configured_server.admin.reread(**flags))["changes"])

    settings_path.with_name("keys.txt").write_text("0123456789abcdef0123456789abcdef\n")
    write_settings(settings_path, "access-keys = keys.txt")
    assert "Anyone" not in changes()
    write_settings(settings_path)
    assert "Anyone who can reach the server" in changes(preview=True)


def write_certificate(path, **terms):
    issued = trustme.CA().issue_cert("127.0.0.1", **terms)
    issued.private_key_and_cert_chain_pem.write_to_path(path)


@pytest.mark.parametrize(
    "line, cause",
    [("node = secondary", "no SERVER line for a secondary"), ("tls-cert = tls.pem", "expired on")],
)
def test_check_and_reread_both_refuse_an_edit_after_which_nobody_is_served(
    configured_server, settings_path, line, cause
):
    write_certificate(
        settings_path.with_name("tls.pem"), not_after=datetime(2020, 1, 2, tzinfo=UTC)
    )
    write_settings(settings_path, line)
    with pytest.raises(ConfigError, match=cause):
        configured_server.run(configured_server.admin.check([], load_server_files))
    with pytest.raises(ConfigError, match=cause):
        configured_server.run(configured_server.admin.reread())
    assert cause in poll_file_warnings(configured_server)
    write_settings(settings_path, "node = primary")
    assert list(configured_server.run(configured_server.admin.reread())["after_restart"]) == [
        "node"
    ]


def test_beside_a_member_of_a_triad_check_refuses_a_single_license_as_its_start_does(
    configured_server, settings_path
):
    single = configured_server.license.read_text()
    others = "SERVER lic1 0200DEADBEE1 27000\n{}\nSERVER lic3 0200DEADBEE3 27000\n{}"
    configured_server.license.write_text(others.format(*single.split("\n", 1)))
    settings = settings_from_flags("--config", write_settings(settings_path, "node = secondary"))
    running = load_files(settings)
    assert plan_reread(running, load_files).after_restart.role is running.role
    configured_server.license.write_text(single)
    for predict_or_start in lambda: plan_reread(running, load_files), lambda: load_files(settings):
        with pytest.raises(ConfigError, match="single-server license") as refusal:
            predict_or_start()
        assert "restore the three-server license" in refusal.value.advice
        assert "remove node in palserver.ini" in refusal.value.advice


def test_the_certificate_may_be_deleted_while_the_end_of_tls_waits_for_a_restart(
    configured_server, settings_path
):
    write_certificate(pem := settings_path.with_name("tls.pem"))
    write_settings(settings_path, "tls-cert = tls.pem", "allow-plain = yes")
    configured_server.stop()
    configured_server.settings = settings_from_flags(
        "--config", settings_path, "--state-dir", configured_server.settings.state_dir
    )
    before = configured_server.start().node.files
    write_settings(settings_path)
    pem.unlink()
    assert "a restart: tls-cert, allow-plain." in poll_file_warnings(configured_server)
    for command in (
        configured_server.admin.check([], load_server_files),
        configured_server.admin.reread(),
    ):
        result = configured_server.run(command)
        assert result["changes"] == []
        assert [*result["after_restart"]] == ["tls-cert", "allow-plain"]
    assert configured_server.node.files.tls == before.tls
    assert configured_server.node.files.certificates == before.certificates
    assert "TLS is off" not in " ".join(configured_server.warnings("plain"))

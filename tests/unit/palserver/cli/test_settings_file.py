"""The file of ``--config``: what it means, and what a running server does with an edit."""
# ruff: noqa: F811 - fixtures

from dataclasses import fields, replace
from pathlib import Path

import pytest
import trustme

from palclient import ConfigError
from palserver import cli
from palserver.cli import run, settings_file
from palserver.config.settings import Settings
from palserver.node.monitors.config_files import REREAD_GRACE_PERIOD_S
from tests.support.simulated.configured_server import (
    ACCESS_KEY,
    configured_server,  # noqa: F401 - a fixture
    poll_file_warnings,
    settings_from_flags,
    settings_path,  # noqa: F401 - a fixture
    write_settings,
)
from tests.support.simulated.server import DAY_S


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_file_means_what_the_flags_do(settings_path, encoding):
    lines = [
        "  license = orders/Büro 100%.lic ; the second order",
        '--options = "rules #1.opt"',
        "TTL: 90  # seconds",
        "state_dir = state",
        "with-etcd",
        "with-etcd = yes",
        "allow-plain = No",
        "warn-days = 0",
        "alias =",
        "    a.example",
        "    b.example, c.example",
        "trusted-proxy = 192.0.2.7",
        "[License]",
        "SERVERNAME=27000@lic1",
    ]
    folder = settings_path.parent
    flags = ["--license", folder, "--license", folder / "orders/Büro 100%.lic", "--ttl", 90]
    flags += ["--options", folder / "rules #1.opt", "--state-dir", folder / "state", "--with-etcd"]
    flags += ["--warn-days", 0, "--trusted-proxy", "192.0.2.7"]
    flags += [f"--alias={each}.example" for each in "abc"]
    read = settings_from_flags("--config", write_settings(settings_path, *lines, encoding=encoding))
    assert read == replace(settings_from_flags(*flags), config=settings_path)
    assert run.settings_to_flags(read) == ["--config", str(settings_path)]


def test_a_flag_outranks_the_file_and_that_is_said(settings_path):
    write_settings(settings_path, "ttl = 90", "alias = a", "with-etcd = yes", "node = primary")
    read = settings_from_flags(
        "--config", settings_path, "--ttl", 60, "--alias=b", "--etcd", "http://lic1:2379"
    )
    assert read.ttl == 60
    assert read.alias == ("b",)
    assert read.with_etcd is False
    assert read.node == "primary"
    assert [each.split()[0] for each in read.override_warnings] == ["ttl", "alias", "with-etcd"]


@pytest.mark.parametrize(
    "lines, said",
    [
        (["tls-crt = a.pem"], "line 3: there is no setting tls-crt.*mean tls-cert"),
        (["config = other.ini"], "line 3: there is no setting config"),
        (["", "ttl = soon"], "line 4: ttl cannot be 'soon'"),
        (["warn-days = -1"], "line 3: warn-days must be an integer"),
        (["node = first"], "line 3: node must be primary or"),
        (["with-etcd = maybe"], "line 3: with-etcd must be yes or no"),
        (["access-keys ="], "line 3: access-keys has no value"),
        (["options = a\x1bb"], "line 3: options has an invisible"),
        (["ttl = 1", "ttl = 2"], "line 4: ttl is already set.*line 3"),
        (["with-etcd = yes", "etcd = http://a:1"], "line 4: with-etcd and etcd are mutually"),
        (["[palsever]", "tls-cert = a.pem"], r"line 4: tls-cert is not in the section"),
        ([f"access-keys = {ACCESS_KEY}"], "line 3: access-keys must be a file with one"),
        ([f"access-key = {ACCESS_KEY}"], "line 3: there is no setting access-key"),
        ([ACCESS_KEY], "line 3: expected KEY = VALUE"),
    ],
)
def test_a_mistake_is_an_error_with_its_line(settings_path, lines, said):
    with pytest.raises(ConfigError, match=f"(?s)palserver.ini, {said}") as caught:
        settings_from_flags("--config", write_settings(settings_path, *lines))
    assert ACCESS_KEY not in str(caught.value)


@pytest.mark.parametrize(
    "text, said", [("", "no section"), ("[palserver]", "not specify a license")]
)
def test_a_file_without_a_license_is_refused(settings_path, text, said):
    settings_path.write_text(text)
    with pytest.raises(ConfigError, match=said):
        settings_from_flags("--config", settings_path)


def test_the_file_is_read_only_if_it_is_named(settings_path, monkeypatch):
    monkeypatch.chdir(write_settings(settings_path, "ttl = 9").parent)
    assert settings_from_flags("--license", ".").ttl is None
    assert settings_from_flags("--config", settings_path.name).license == Path.cwd()
    assert cli.main(["run"]) == 2


def test_init_writes_each_key_and_keeps_an_edited_file(settings_path):
    assert cli.main(["init", str(settings_path.parent), "--name", "localhost"]) == 0
    assert settings_from_flags("--config", settings_path) == replace(
        settings_from_flags("--license", settings_path.parent), config=settings_path
    )
    keys = {each.name.replace("_", "-") for each in fields(Settings)}
    keys -= {"config", "more-licenses", "overridden", "origin"}
    assert keys == settings_file.get_actions_by_key(run.build_parser()).keys()
    assert all(f"\n#{key} = " in settings_path.read_text() for key in keys - {"license"})
    settings_path.write_text(settings_path.read_text().replace("#with-etcd", "with-etcd"))
    assert cli.main(["init", str(settings_path.parent), "--name", "localhost"]) == 0
    assert settings_from_flags("--config", settings_path).with_etcd


def test_a_reread_applies_what_it_can_and_names_the_rest(configured_server, settings_path):
    settings_path.with_name("rules.txt").write_text("EXCLUDE F USER bob\n")
    write_settings(settings_path, "options = rules.txt", "ttl = 77", "max-connections = 9")
    result = configured_server.run(configured_server.admin.reread())
    assert configured_server.checkout("a", user="bob") == "excluded"
    assert list(result["after_restart"]) == ["ttl", "max-connections"]
    assert any("The setting options" in each for each in result["changes"])
    assert configured_server.checkout("b") == 201
    assert configured_server.last_response["ttl_s"] == 120
    assert "a restart: ttl, max-connections." in poll_file_warnings(configured_server, DAY_S)
    write_settings(settings_path, "options = rules.txt")
    assert poll_file_warnings(configured_server, REREAD_GRACE_PERIOD_S) == ""


@pytest.mark.parametrize("line", ["tll = 9", "tls-cert = missing.pem", "with-etcd = yes"])
def test_settings_that_would_not_start_are_refused_and_warned_of(
    configured_server, settings_path, line
):
    write_settings(settings_path, "warn-days = 60", line)
    assert "could disrupt service" in poll_file_warnings(configured_server)
    assert str(settings_path.parent) not in poll_file_warnings(configured_server)
    with pytest.raises(ConfigError, match="was rejected"):
        configured_server.run(configured_server.admin.reread(force=True))
    assert configured_server.warnings("license") == []
    assert configured_server.checkout("a") == 201


@pytest.mark.parametrize("change", ["seats", "rules", "setting"])
def test_a_change_without_a_reread_is_warned_of_after_a_moment(
    configured_server, settings_path, change
):
    """A restart would put it in force, perhaps weeks later."""
    {
        "seats": lambda: configured_server.write_license("1.0 15-apr-2030 6"),
        "rules": lambda: configured_server.options.write_text("EXCLUDE F USER bob\n"),
        "setting": lambda: write_settings(settings_path, "alias = lic"),
    }[change]()
    assert poll_file_warnings(configured_server) == ""
    assert "at the next restart" in poll_file_warnings(configured_server, REREAD_GRACE_PERIOD_S)
    configured_server.run(configured_server.admin.reread())
    assert poll_file_warnings(configured_server, REREAD_GRACE_PERIOD_S) == ""


@pytest.mark.parametrize("preview", [True, False])
def test_a_reread_says_that_the_restart_with_tls_would_lock_clients_out(
    configured_server, settings_path, preview
):
    certificate = trustme.CA().issue_cert("127.0.0.1")
    certificate.private_key_and_cert_chain_pem.write_to_path(settings_path.with_name("tls.pem"))
    for allows, is_warned in ("no", True), ("yes", False):
        write_settings(settings_path, "tls-cert = tls.pem", f"allow-plain = {allows}")
        said = " ".join(
            configured_server.run(configured_server.admin.reread(preview=preview))["warnings"]
        )
        assert ("clients without TLS" in said) == is_warned


def test_warn_days_sets_the_notice(configured_server, settings_path):
    for days, is_warned in (60, True), (40, False), (0, False):
        write_settings(settings_path, f"warn-days = {days}")
        configured_server.run(configured_server.admin.reread())
        assert bool(configured_server.warnings("license")) == is_warned
    configured_server.advance(47 * DAY_S)
    assert "expired" in configured_server.warnings("license")[0]

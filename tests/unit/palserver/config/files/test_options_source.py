"""The last good rules stay in force while the options file is unusable."""

import json
import os

import pytest

from palclient import ConfigError
from palserver.config.files import options_tracker
from palserver.config.files.options_tracker import OptionsFileTracker
from palserver.history.groups import load_groups
from tests.support.simulated.configured_server import write_settings
from tests.support.simulated.server import SimulatedServer

RULES = "GROUP guests eve\nEXCLUDE F GROUP guests\n"
KEPT = "The last good rules remain in force."
JOINED_LINES = "# Example Ltd TIMEOUTALL 3600 EXCLUDE F USER eve"


def replace_with_directory(path):
    path.unlink()
    path.mkdir()


LOSSES = {
    "missing": lambda path: path.unlink(),
    "blank": lambda path: path.write_bytes(b"\xef\xbb\xbf \r\n"),
}
DAMAGES = {
    "unreadable": replace_with_directory,
    "binary": lambda path: path.write_bytes(b"\0" * 64),
    "invalid": lambda path: path.write_text("EXCLUDE F eve"),
}
FAULTS = LOSSES | DAMAGES | {"joined": lambda path: path.write_text(JOINED_LINES)}


@pytest.fixture
def server(tmp_path):
    """A running server whose options file excludes eve."""
    with SimulatedServer(tmp_path, "1.0 permanent 5") as server:
        server.options.write_text(RULES)
        yield server.start()


def restart(server):
    server.stop()
    server.start()


def reread(server, **flags):
    """Reread the files, and return the warnings in the command's output."""
    return " ".join(server.run(server.admin.reread(**flags))["warnings"])


def is_eve_excluded(server):
    return server.checkout("eve", user="eve") == "excluded"


def name_options_in_license(server, name):
    """Rename the options file, and add it to the VENDOR line."""
    server.options = server.options.rename(server.options.with_name(name))
    vendor_line = f"VENDOR {server.vendor}"
    server.license.write_text(
        server.license.read_text().replace(vendor_line, f"{vendor_line} OPTIONS={name}")
    )
    reread(server)


@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.parametrize("fault", FAULTS)
def test_restart_with_unusable_file_keeps_rules_and_digests(server, fault, is_named):
    if is_named:
        name_options_in_license(server, "site.opt")
    digests = server.node.digests
    FAULTS[fault](server.options)
    for _ in range(2):
        restart(server)
        server.run(server.admin.refresh_warnings())
        (warning,) = server.warnings("options")
        assert KEPT in warning
        assert str(server.options.parent) not in warning
        assert "could disrupt service" not in " ".join(server.warnings("files"))
        assert is_eve_excluded(server)
        assert server.node.digests == digests
    server.run(server.admin.history())
    assert load_groups(server.settings.state_dir).members("GROUP", "guests") == ("eve",)


@pytest.mark.parametrize("loss", LOSSES)
def test_reread_without_file_keeps_rules_and_applies_license(server, loss):
    LOSSES[loss](server.options)
    server.write_license("1.0 permanent 9")
    assert KEPT in reread(server)
    assert server.node.files.features == {"F": 9}
    assert is_eve_excluded(server)

    server.options.write_text("EXCLUDE F USER bob")
    assert reread(server) == ""
    assert not is_eve_excluded(server)


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize("damage", DAMAGES)
def test_reread_rejects_damaged_file(server, damage, force):
    DAMAGES[damage](server.options)
    with pytest.raises(ConfigError, match=server.options.name):
        reread(server, force=force)
    (warning,) = server.warnings("files")
    assert KEPT in warning
    assert is_eve_excluded(server)


@pytest.mark.parametrize("has_rules", [False, True])
@pytest.mark.parametrize("typo", ["GROUP team ann,idris", "INCLUDE F USER ann idris", "idris"])
def test_public_warning_about_typo_quotes_no_name(tmp_path, has_rules, typo):
    """A client that read the name of a named user could take her seat."""
    with SimulatedServer(tmp_path, "1.0 permanent 5") as server:
        if has_rules:
            server.options.write_text(RULES)
        server.start().options.write_text(f"{RULES}{typo}\n")
        with pytest.raises(ConfigError, match="idris"):
            reread(server)
        (warning,) = server.warnings("files")
        assert "line 3" in warning
        assert "idris" not in warning


def test_renewal_without_options_keyword_keeps_rules(server):
    name_options_in_license(server, "site.rules")
    server.write_license("1.0 permanent 9")
    assert "site.rules is no longer read" in reread(server)
    restart(server)
    assert "OPTIONS=" in server.warnings("options")[0]
    assert is_eve_excluded(server)


@pytest.mark.parametrize(
    "text, age_s, is_kept",
    [
        ("# The publisher's template.", -60, True),
        ("EXCLUDE F USER bob", 60, True),
        ("EXCLUDE F USER bob", -60, False),
    ],
)
def test_renewal_without_options_keyword_ignores_leftover_default(server, text, age_s, is_kept):
    default = server.options
    name_options_in_license(server, "site.opt")
    default.write_text(text)
    modified_s = server.options.stat().st_mtime - age_s
    os.utime(default, (modified_s, modified_s))
    server.write_license("1.0 permanent 9")
    assert ("site.opt is no longer read" in reread(server)) == is_kept
    restart(server)
    assert is_eve_excluded(server) == is_kept
    reread(server, force=True)
    restart(server)
    assert not is_eve_excluded(server)


@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.parametrize("loss", LOSSES)
def test_forced_reread_drops_rules_for_good(server, loss, is_named):
    if is_named:
        name_options_in_license(server, "site.opt")
    LOSSES[loss](server.options)
    assert KEPT not in reread(server, force=True)
    assert not is_eve_excluded(server)
    restart(server)
    assert not server.node.files.options or not server.node.files.options.rules
    assert KEPT not in " ".join(server.warnings("options"))


@pytest.mark.parametrize("apply", [reread, restart])
@pytest.mark.parametrize("has_default", [True, False])
def test_removed_setting_returns_to_default_file(
    configured_server, settings_path, apply, has_default
):
    server = configured_server
    if has_default:
        server.options.write_text("EXCLUDE F USER bob")
        os.utime(server.options, (0, 0))
    settings_path.with_name("site.rules").write_text(RULES)
    write_settings(settings_path, "options = site.rules")
    reread(server)
    assert is_eve_excluded(server)

    write_settings(settings_path)
    apply(server)
    assert is_eve_excluded(server) is not has_default
    assert (server.checkout("bob", user="bob") == "excluded") is has_default
    assert (KEPT in " ".join(server.warnings("options"))) is not has_default


def test_force_that_license_needs_keeps_rules(server):
    server.checkout("ann")
    server.options.unlink()
    server.write_license("0.5 permanent 5")
    assert KEPT in reread(server, force=True)
    assert server.node.files.options.rules
    reread(server, force=True)
    assert server.node.files.options is None


def test_force_that_dismisses_warning_keeps_rules(server):
    server.checkout("ann")
    server.options.unlink()
    server.write_license("0.5 permanent 5")
    restart(server)
    assert "dismiss" in server.warnings("files")[0]
    assert KEPT in reread(server, force=True)
    assert server.warnings("files") == []


def test_file_with_only_comments_drops_rules(server):
    server.options.write_text("# EXCLUDE F USER eve\n")
    assert reread(server) == ""
    server.options.unlink()
    restart(server)
    assert server.warnings("options") == []
    assert not is_eve_excluded(server)


def test_record_without_rules_only_warns_until_forced(server):
    """Release 0.18.0 stored only the name, and the site may have deleted the file long ago."""
    server.stop()
    record = {"version": 1, "options": server.options.name}
    (server.settings.state_dir / "options.json").write_text(json.dumps(record))
    server.options.write_text("EXCLUDE F eve")
    with pytest.raises(ConfigError, match="has no type"):
        server.start()

    server.options.unlink()
    (warning,) = server.start().warnings("options")
    assert "is missing or empty. Its rules do not apply." in warning
    assert not is_eve_excluded(server)
    assert reread(server, force=True) == ""


def test_failed_write_is_retried(server, monkeypatch):
    def fail(*_):
        raise OSError

    server.options.write_text("EXCLUDE F USER bob")
    with monkeypatch.context() as patch:
        patch.setattr(options_tracker, "write_json", fail)
        reread(server)
    server.run(server.admin.refresh_warnings())
    server.options.unlink()
    restart(server)
    assert [rule.name for rule in server.node.files.options.rules] == ["bob"]


def test_missing_file_is_error_without_saved_rules(config_dir):
    with pytest.raises(ConfigError, match="cannot be read"):
        config_dir.load(options=config_dir.path / "site.opt")


def test_rules_are_saved_even_if_their_json_is_larger_than_file_limit(config_dir):
    path = config_dir.write("acme.opt", f"{RULES}# {'é' * 800_000}\n")
    OptionsFileTracker(config_dir.state_dir).record(str(path), config_dir.load().options)
    path.unlink()
    assert config_dir.load().options.rules


@pytest.mark.parametrize("marker", ["lock", "seats.db"])
@pytest.mark.parametrize("name", ["acme.opt.txt", "acme.options", "ACME.opt", "acme.opt.opt"])
def test_misnamed_file_stops_only_first_start(config_dir, name, marker):
    config_dir.write(name, RULES)
    if (config_dir.path / "acme.opt").exists():
        pytest.skip("this file system ignores case")
    with pytest.raises(ConfigError, match=f"{name} is not read") as exc_info:
        config_dir.load()
    assert "Rename it to acme.opt" in exc_info.value.advice
    (config_dir.state_dir / marker).touch()
    assert config_dir.load().options is None


@pytest.mark.parametrize("name", ["site.opt", "rules"])
def test_file_in_daemons_place_stops_first_start(config_dir, name):
    license_path = config_dir.write_license()
    config_dir.write(
        "a.lic", license_path.read_text().replace("VENDOR acme", f"VENDOR acme {name}")
    )
    assert config_dir.load().options is None
    config_dir.write(name, RULES)
    with pytest.raises(ConfigError, match=f"{name} is not read") as exc_info:
        config_dir.load()
    assert "OPTIONS=" in exc_info.value.advice


@pytest.mark.parametrize("content", [b"#!/bin/sh\nexec acme\n", b"\x7fELF\0\0"])
def test_daemon_with_unusual_name_does_not_stop_first_start(config_dir, content):
    license_path = config_dir.write_license()
    config_dir.write("a.lic", license_path.read_text().replace("VENDOR acme", "VENDOR acme launch"))
    (config_dir.path / "launch").write_bytes(content)
    assert config_dir.load().options is None


@pytest.mark.parametrize("name", ["other.opt", "acme.opt.bak", "acme.opt~", "acme.old.opt"])
def test_stray_file_does_not_stop_first_start(config_dir, name):
    config_dir.write(name, RULES)
    assert config_dir.load().options is None


def test_misnamed_file_beside_file_in_use_does_not_stop_first_start(config_dir):
    config_dir.write("acme.opt.txt", RULES)
    assert config_dir.load(options=config_dir.write("site.opt", RULES)).options.rules

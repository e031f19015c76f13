"""Admin commands on a running server."""

import asyncio
from contextlib import closing
from dataclasses import asdict, replace
from unittest.mock import AsyncMock, patch

import pytest

from palclient import ConfigError, PalError
from palserver.config.changes.comparison import ChangeImpact
from palserver.config.files.loader import load_files
from palserver.config.host.license_lock import LicenseLock
from palserver.model.alerts import Alert
from palserver.node import admin_commands
from palserver.node.admin_commands import build_config_report
from palserver.state_dir.password import PasswordHash, read_password
from palserver.store.base import StoreError
from tests.support.loopback_licenses import load_loopback_license
from tests.support.simulated.configured_server import settings_from_flags, write_settings
from tests.support.simulated.server import DAY_S, START_S, SimulatedServer
from tests.support.systems import needs_posix


def test_remove_frees_and_reports_checkouts_of_every_batch(tmp_path, monkeypatch):
    monkeypatch.setattr("palserver.node.admin_commands.REMOVAL_BATCH_SIZE", 2)
    with SimulatedServer(tmp_path, "1.0 permanent 3") as server:
        server.start()
        for lease_id in "abc":
            server.checkout(lease_id, user="ann")
        result = server.run(server.admin.remove(feature="F", user="ann", host=None, force=False))
        assert len(result["removed"]) == 3
        assert server.seats_in_use() == 0


def test_delayed_password_change_does_not_overwrite_newer_one(server):
    newer = PasswordHash(serial=2, hash="bb")
    older = PasswordHash(serial=1, hash="aa")
    for password in (newer, older):
        server.run(server.admin.execute("password", asdict(password)))
    assert read_password(server.settings.state_dir) == newer


def test_reread_locks_new_license_against_second_server(server):
    server.vendor += "x"
    server.write_license("1.0 permanent 3")
    server.run(server.admin.reread())
    files = server.node.files
    with closing(LicenseLock()) as second_lock, pytest.raises(ConfigError, match="already serving"):
        second_lock.acquire(files.license, files.server)


def execute(server, command, **arguments):
    return server.run(server.admin.execute(command, arguments))


def remove(server, user="ann", host=None, feature="F"):
    return execute(server, "remove", feature=feature, user=user, host=host, force=False)


def test_unknown_command_is_rejected(server):
    with pytest.raises(PalError, match="defragment"):
        execute(server, "defragment")


def test_remove_is_rejected_by_read_only_or_deposed_server(server):
    server.checkout("a")
    server.node.master.is_read_only = True
    with pytest.raises(PalError, match="cannot release"):
        remove(server)
    server.depose()
    with pytest.raises(PalError, match="cannot release"):
        remove(server)


def test_remove_reports_failed_write(server):
    server.checkout("a")
    server.node.store.write = AsyncMock(side_effect=StoreError("The disk is full."))
    with pytest.raises(PalError, match="may not have been released"):
        remove(server)
    assert "The disk is full." in server.read_debug_log()


def test_remove_fails_if_master_steps_down_between_batches(server, monkeypatch):
    monkeypatch.setattr("palserver.node.admin_commands.REMOVAL_BATCH_SIZE", 1)
    server.checkout("a")
    server.checkout("b")
    server.node.store.write = AsyncMock(side_effect=lambda _: server.node.master.step_down())
    with pytest.raises(PalError, match="may not have been released"):
        remove(server)


def test_remove_without_match_suggests_similar_holders(server):
    server.checkout("a", user="Ann Lee")
    server.checkout("b", user="bob")
    assert remove(server, "ann_lee")["similar"] == [["Ann Lee", "pc"]]
    assert remove(server, "ann_lee", host="PC")["similar"] == [["Ann Lee", "pc"]]
    assert remove(server, "ann_lee", host="laptop")["similar"] == []
    assert remove(server, "ann_lee", feature="G")["similar"] == []
    assert "similar" not in remove(server, "Ann Lee")


def test_history_warns_only_if_it_cannot_be_written(server, monkeypatch):
    assert execute(server, "history")["missing"] == []
    monkeypatch.setattr("palserver.history.recorder.UsageRecorder.is_failing", True)
    assert len(execute(server, "history")["missing"]) == 1


def test_events_include_repeated_denials_that_are_not_logged_yet(server):
    for lease_id in "abc":
        server.checkout(lease_id, count=9)
    assert len(execute(server, "events", kinds=("denial",))["events"]) == 2


def test_served_command_reports_port_checkouts_and_paths(server, tmp_path):
    server.checkout("a")
    served = execute(server, "served")
    assert served["port"] == 27000
    assert [held.feature for held in served["held"]] == ["F"]
    assert served["key"] is served["config"] is None

    server.node.settings = replace(server.settings, server_key=tmp_path / "key", config=tmp_path)
    served = execute(server, "served")
    assert (served["key"], served["config"]) == (str(tmp_path / "key"), str(tmp_path))


def test_preview_reports_unusable_license_as_problem_that_force_cannot_override(server):
    server.write_license()
    report = execute(server, "reread", preview=True)
    assert "no FEATURE" in report["problems"][0]
    assert report["needs_force"] is False


def test_harmful_reread_is_applied_only_with_force_and_logged(server):
    server.checkout("a")
    server.write_license("0.5 permanent 4")
    preview = execute(server, "reread", preview=True)
    (problem,) = preview["problems"]
    assert preview["needs_force"]
    with pytest.raises(ConfigError, match="--force"):
        execute(server, "reread")
    assert server.node.config.features == {"F": 3}

    execute(server, "reread", force=True)
    assert server.node.config.features == {"F": 4}
    log = server.read_debug_log()
    assert "rejected" in log
    assert f"Forced: {problem}" in log
    assert preview["changes"][0] in log


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.usefixtures("other_servers_unreachable")
def test_reread_reports_warning_once_and_logs_whether_it_was_forced(server, force):
    server.license.write_text(server.license.read_text().replace("27000", "27001"))
    warnings = execute(server, "reread", force=force)["warnings"]
    assert sum("palclient redirect" in text for text in warnings) == 1
    assert ("Forced" in server.read_debug_log()) is force


def test_check_repeats_only_store_alerts_of_cluster(server):
    alerts = Alert(kind="store", text="Disk full."), Alert(kind="triad", text="Peer down.")
    server.override_view(alerts=alerts)
    warnings = server.run(server.admin.check([], load_files))["warnings"]
    assert "Disk full." in warnings
    assert "Peer down." not in warnings


def test_file_watcher_reports_broken_license(server):
    server.write_license()
    one_round = patch("asyncio.sleep", side_effect=[None, asyncio.CancelledError])
    with one_round, pytest.raises(asyncio.CancelledError):
        server.run(server.admin.watch_files())
    assert "no FEATURE" in server.warnings("files")[0]


def test_report_omits_warning_that_alert_already_contains(tmp_path):
    (tmp_path / "acme.opt").write_text("# No rules")
    files = load_loopback_license(tmp_path)
    impact = ChangeImpact([], [], warnings=["New port.", "New key."])
    alerts = [Alert(kind="files", text=text) for text in ("New port. Redirect.", "Disk full.")]
    report = build_config_report(files, impact, alerts)
    assert report["warnings"][-3:] == ["New port. Redirect.", "Disk full.", "New key."]
    assert report["options"] == str(tmp_path / "acme.opt")
    assert "" not in build_config_report(files, impact, [])["warnings"]


def test_report_counts_seats_at_given_time(tmp_path):
    with SimulatedServer(tmp_path, "1.0 1-mar-2030 3") as server:
        files = server.call(load_files, server.settings)
    for wall_s, seats in ((START_S, 3), (START_S + DAY_S, 0)):
        report = build_config_report(files, ChangeImpact([], [], []), [], wall_s=wall_s)
        assert report["features"] == {"F": seats}


@needs_posix("deleting an open file")
def test_reread_and_file_poll_reopen_rotated_log(server):
    log = server.settings.state_dir / "debug.log"
    for command in (server.admin.reread, server.admin.refresh_warnings):
        log.unlink()
        server.run(command())
        assert log.exists()


def test_check_warns_about_rule_that_misses_ip_version_after_restart(server, monkeypatch):
    addresses = ["127.0.0.1", "::1"]
    monkeypatch.setattr(admin_commands, "resolve_listen_addresses", lambda *_: addresses)
    server.options.write_text("EXCLUDE F INTERNET 192.0.2.*")
    assert "IPv6" in " ".join(server.run(server.admin.check([], load_files))["warnings"])


def test_edited_settings_are_applied_or_checked_for_restart(tmp_path):
    ini = write_settings(tmp_path / "palserver.ini", "state-dir = state")
    with SimulatedServer(tmp_path, "1.0 permanent 3") as server:
        server.settings = settings_from_flags("--config", ini)
        server.start()
        write_settings(ini, "state-dir = moved", "warn-days = 7")
        alerts = [Alert(kind="files", text="Unwritable.")]
        with patch.object(admin_commands, "check_state_dir_writable", return_value=alerts):
            warnings = server.run(server.admin.check([], load_files))["warnings"]
        assert "Unwritable." in warnings
        assert "not moved" in " ".join(warnings)
        execute(server, "reread")
        assert server.node.settings.warn_days == 7

"""At startup, the server warns about each change that a reread would reject or warn about."""

import json
from dataclasses import replace

import pytest
import trustme

from palclient import ConfigError
from palserver import cli
from palserver.cli import check
from palserver.config.changes.comparison import ConfigSummary
from palserver.config.changes.config_history import (
    CONFIG_HISTORY_FILE,
    MAX_UNCONFIRMED,
    WARNING_DURATION_S,
    ConfigHistory,
)
from palserver.config.changes.impact import ClientUsage
from palserver.config.files.loader import load_files
from tests.support.simulated.server import DAY_S, START_S, SimulatedServer

LICENSE_TERMS = "2.0 permanent 3"


@pytest.fixture
def server(tmp_path):
    """A server with three permanent seats of version 2.0, not yet started."""
    with SimulatedServer(tmp_path, LICENSE_TERMS) as server:
        yield server


def restart(server):
    server.stop()
    server.start()


def edit_license(server, old, new):
    server.license.write_text(server.license.read_text().replace(old, new))


def reread(server, **flags):
    return server.run(server.admin.reread(**flags))


@pytest.mark.parametrize(
    "old, new, message",
    [
        ("INCREMENT F", "INCREMENT G", "would lose F: the new files do not license it"),
        (" 2.0 ", " 1.0 ", "would lose F: the new files contain no valid license for version 2.0"),
        ("permanent", "1-jan-2020", "F would become unavailable: the new license has expired"),
    ],
)
def test_harmful_license_edit_causes_startup_warning_until_forced_reread(server, old, new, message):
    """The edit removes, downgrades or expires a feature that Ann is using, so a reread rejects it.

    A restart has only the edited file to load, so the server starts with it and warns instead.
    """
    server.start().checkout("a", user="ann", version="2.0")
    edit_license(server, old, new)
    with pytest.raises(ConfigError, match=message):
        reread(server)

    # The warning survives restarts. Only the log names the affected user.
    for _ in range(2):
        restart(server)
        assert message in " ".join(server.warnings("files"))
        assert "ann" not in " ".join(server.warnings("files"))
        server.advance(2 * DAY_S)
    assert "rejected this change: ann@pc would lose F" in server.read_debug_log()
    assert "Changed since the last run: F: from 3 seats" in server.read_debug_log()

    # Only a forced reread dismisses the warning, and does so permanently.
    assert message in " ".join(reread(server)["warnings"])
    assert message not in " ".join(reread(server, force=True)["warnings"])
    restart(server)
    assert server.warnings("files") == []


def test_startup_warning_does_not_predict_rejected_reread(server):
    """The files are already active, so a reread finds no change to reject."""
    server.start().stop()
    edit_license(server, "permanent", "1-jan-2020")
    server.start()
    (warning,) = (text for text in reread(server)["warnings"] if "--force" in text)
    assert "F would become unavailable" in warning
    assert "reject" not in warning


@pytest.mark.parametrize("apply_change", [restart, reread])
def test_restoring_license_clears_version_downgrade_warning(server, apply_change):
    server.start().checkout("a", version="2.0")
    edit_license(server, " 2.0 ", " 1.0 ")
    restart(server)
    assert "would lose F" in server.warnings("files")[0]
    edit_license(server, " 1.0 ", " 2.0 ")
    apply_change(server)
    assert server.warnings("files") == []


def test_version_downgrade_warns_about_holders_after_crash(server):
    server.start().checkout("a", version="2.0")
    # Simulate a crash by skipping the hook that records the holders at shutdown.
    server.admin.change_warnings.on_shutdown = lambda: None
    edit_license(server, " 2.0 ", " 1.0 ")
    restart(server)
    assert "would lose F" in server.warnings("files")[0]


def test_version_downgrade_warns_about_holders_recorded_at_shutdown(server):
    """The holders may already be gone from the seat table when the startup check runs."""
    server.start().checkout("a", version="2.0")
    server.stop()
    for path in server.settings.state_dir.glob("seats.*"):
        path.unlink()
    edit_license(server, " 2.0 ", " 1.0 ")
    assert "would lose F" in server.start().warnings("files")[0]


def test_unconfirmed_change_is_stored_without_its_holders(server):
    server.start().checkout("a", user="holder1", version="2.0")
    server.stop()
    edit_license(server, " 2.0 ", " 1.0 ")
    server.start()
    assert b"holder1" not in (server.settings.state_dir / "served.json").read_bytes()
    server.stop()
    assert "would lose F" in server.start().warnings("files")[0]


def test_removing_unused_feature_causes_no_startup_warning(server):
    server.start()
    edit_license(server, "INCREMENT F", "INCREMENT G")
    assert reread(server, preview=True)["problems"] == []
    restart(server)
    assert server.warnings("files") == []


def test_startup_compares_license_with_last_reread(server):
    """The license matches that of the previous startup, but is a downgrade from the reread one."""
    server.start().checkout("a", version="2.0")
    edit_license(server, " 2.0 ", " 3.0 ")
    reread(server)
    server.checkout("b", version="3.0")
    edit_license(server, " 3.0 ", " 2.0 ")
    restart(server)
    assert "no valid license for version 3.0" in server.warnings("files")[0]


def test_startup_warns_about_excluded_holder_until_forced_reread(server):
    """Ann holds a seat when a new rule excludes her, which may be a mistake.

    Every startup warns about it, until the administrator confirms the rule with ``reread --force``.
    """
    server.start().checkout("a", user="ann")
    server.options.write_text("EXCLUDE F USER ann\n")
    for _ in range(2):
        restart(server)
        assert "1 current holder of F would be denied" in server.warnings("options")[0]

    reread(server, force=True)
    restart(server)
    assert server.warnings("options") == []


def test_reduced_seat_count_warns_until_excess_seat_is_checked_in(server):
    server.start()
    for lease_id in ("a", "b", "c"):
        assert server.checkout(lease_id) == 201

    server.write_license("2.0 permanent 2")
    restart(server)
    assert "1 current holder of F would be denied" in server.warnings("options")[0]

    server.checkin("a")
    server.run(server.admin.refresh_warnings())
    assert server.warnings("options") == []


def test_offline_check_warns_about_version_downgrade(server, capsys):
    """The exit code is 0, because the server would still start."""
    server.start().checkout("a", version="2.0")
    server.stop()
    edit_license(server, " 2.0 ", " 1.0 ")
    flags = "--license", str(server.license), "--state-dir", str(server.settings.state_dir)
    capsys.readouterr()

    assert cli.main(["check", *flags]) == 0
    output = capsys.readouterr()
    assert "Would change: F: from 3 seats (version 2.0" in output.out
    assert "Applications would lose F" in output.err


@pytest.mark.parametrize("damage", ["", "[]", {"pools": {"F": [["a", 1, None, None]]}}])
def test_corrupt_config_history_does_not_prevent_startup(server, damage):
    """``damage`` is either the whole file content, or invalid fields to merge into valid JSON."""
    server.start().stop()
    path = server.settings.state_dir / "served.json"
    if isinstance(damage, dict):
        stored = json.loads(path.read_text())
        stored["last"]["served"] |= damage
        damage = json.dumps(stored)
    path.write_text(damage)

    assert server.start().checkout("a") == 201
    assert server.warnings("files") == []


@pytest.mark.usefixtures("other_servers_unreachable")
@pytest.mark.parametrize("apply_change", [restart, reread])
def test_changed_port_advises_redirecting_clients_for_one_day(server, apply_change):
    server.start()
    edit_license(server, "27000", "27001")
    apply_change(server)
    restart(server)
    assert "redirect --to 27001@127.0.0.1" in server.warnings("files")[0]

    server.advance(DAY_S)
    server.run(server.admin.refresh_warnings())
    assert server.warnings("files") == []


@pytest.mark.usefixtures("other_servers_unreachable")
def test_port_change_reverted_before_restart_leaves_no_warning(server):
    """A new port takes effect only at a restart, so the server never used it."""
    server.start()
    edit_license(server, "27000", "27001")
    assert "redirect --to 27001@127.0.0.1" in " ".join(reread(server)["warnings"])
    assert "is a new address" not in " ".join(server.warnings("files"))

    edit_license(server, "27001", "27000")
    restart(server)
    assert server.warnings("files") == []
    assert server.admin.previous_servers.history.former == {}


@pytest.mark.usefixtures("other_servers_unreachable")
def test_returning_to_original_port_causes_no_warning(server):
    server.start()
    edit_license(server, "27000", "27001")
    restart(server)
    assert "27001@127.0.0.1" in server.warnings("files")[0]
    edit_license(server, "27001", "27000")
    restart(server)
    assert server.warnings("files") == []


def set_last_active_servers(server, servers):
    """Edit the state directory as if the last license had listed these ``port@host`` names."""
    server.start().stop()
    path = server.settings.state_dir / "served.json"
    stored = json.loads(path.read_text())
    stored["last"]["served"]["servers"] = servers
    path.write_text(json.dumps(stored))


@pytest.mark.parametrize(
    "standalone_s, primary, expect_warning",
    [(0, "1@a", False), (0, "1@d", True), (DAY_S, "1@a", True)],
)
def test_rejoining_recent_triad_causes_no_new_address_warning(
    server, standalone_s, primary, expect_warning
):
    """A server leaves its triad, runs alone for ``standalone_s``, and gets a triad license again.

    Clients still know the old addresses, so a "new address" warning is due only if the primary
    differs, or after a day, since clients may have been redirected by then.
    """
    set_last_active_servers(server, "1@a,27000@127.0.0.1,1@c")
    server.start()
    server.advance(standalone_s)
    restart(server)
    standalone_config = server.admin.file_monitor.active_config
    triad_config = replace(standalone_config, servers=f"{primary},27000@127.0.0.1,1@c")

    # On a reread of the triad license.
    impact = server.run(server.admin._assess_reread(server.admin.file_monitor.plan, triad_config))
    assert any("is a new address" in warning for warning in impact.warnings) is expect_warning

    # On the first startup with it.
    server.stop()
    history = ConfigHistory(server.settings.state_dir)
    last_run = history.last._replace(until_s=server.wall_s())
    assert (
        bool(history.alerts(last_run, triad_config, server.settings, server.wall_s()))
        is expect_warning
    )

    # On the next startup.
    history.record(last_run, triad_config, ClientUsage(), server.wall_s())
    history = ConfigHistory(server.settings.state_dir)
    assert (
        bool(history.alerts(None, triad_config, server.settings, server.wall_s())) is expect_warning
    )


@pytest.mark.usefixtures("other_servers_unreachable")
@pytest.mark.parametrize("primary_host, expect_warning", [("a", False), ("d", True)])
def test_offline_check_warns_only_about_address_outside_recent_triad(
    server, monkeypatch, primary_host, expect_warning
):
    """A server leaves its triad with hosts a and c, runs alone, and gets a triad license again.

    Clients still know the old addresses, so ``check`` warns only if the primary is a new host.
    """
    set_last_active_servers(server, "1@a,27000@127.0.0.1,1@c")
    server.start().stop()
    monkeypatch.setattr("palserver.clock.wall_s", server.wall_s)
    # Turn the standalone license back into a triad's by adding a primary and a tertiary.
    edit_license(server, "SERVER 127", f"SERVER {primary_host} 0200DEADBEE1 1\nSERVER 127")
    edit_license(server, "VENDOR", "SERVER c 0200DEADBEE3 1\nVENDOR")

    impact, alerts = check._assess_startup(load_files(server.settings), server.settings)
    expected_count = 1 if expect_warning else 0
    assert len(impact.warnings) == expected_count
    assert len(alerts) == expected_count


def test_recent_triad_does_not_expire_if_server_never_ran_standalone(server):
    """The server's last run was in a triad, so clients know its addresses after any downtime."""
    servers = "1@a,27000@127.0.0.1,1@c"
    set_last_active_servers(server, servers)
    history = ConfigHistory(server.settings.state_dir)
    assert history.recent_triad(server.wall_s() + 400 * DAY_S) == servers


@pytest.mark.parametrize(
    "before, after, has_plain_clients, message",
    [
        ("plain", "tls", False, "Clients without TLS can no longer"),
        ("both", "tls", True, "Clients without TLS can no longer"),
        ("tls", "plain", False, "Clients with TLS=yes cannot connect"),
        ("both", "tls", False, ""),
        ("plain", "both", False, ""),
    ],
)
def test_startup_warns_if_tls_mode_change_locks_out_clients(
    server, before, after, has_plain_clients, message
):
    """The server runs in one mode ("plain", "tls" or "both"), and restarts in another.

    An empty ``message`` means that no client is locked out, so no warning is expected.
    """
    pem = server.license.with_name("tls.pem")
    trustme.CA().issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    # Move the virtual clock into the certificate's validity period.
    server.true_time_s = (
        load_files(replace(server.settings, tls_cert=pem)).certificate_until_s - 99 * DAY_S
    )

    for mode in before, after:
        server.stop()
        cert = None if mode == "plain" else pem
        server.settings = replace(server.settings, tls_cert=cert, allow_plain=mode == "both")
        server.start()
        if has_plain_clients:
            server.node.plaintext_clients.add("connection", "192.0.2.7")

    warnings = server.warnings("files")
    if message:
        (warning,) = warnings
        assert message in warning
    else:
        assert warnings == []


def test_dismissed_startup_warning_about_holder_does_not_return_at_next_poll(server):
    """Startup warns that a new rule excludes Ann, who holds a seat. ``force`` dismisses that."""
    server.start().checkout("a", user="ann")
    server.options.write_text("EXCLUDE F USER ann\n")
    restart(server)
    assert "holder of F" in server.warnings("options")[0]
    reread(server, force=True)
    server.run(server.admin.refresh_warnings())
    assert server.warnings("options") == []


@pytest.fixture
def start_with_servers(config_dir):
    """Return a function that records a startup with these servers, and reloads the history."""
    config = ConfigSummary.from_files(config_dir.load())

    def start_with_servers(servers, after_s=0):
        wall_s = START_S + after_s
        history = ConfigHistory(config_dir.state_dir)
        previous = history.last and history.last._replace(until_s=wall_s)
        history.record(previous, replace(config, servers=servers), ClientUsage(), wall_s)
        return ConfigHistory(config_dir.state_dir)

    return start_with_servers


def test_only_most_recent_unconfirmed_configs_are_kept(start_with_servers):
    names = [f"1@lic{number}" for number in range(MAX_UNCONFIRMED + 2)]
    for name in names:
        history = start_with_servers(name)
    assert [old.config.servers for old in history.unconfirmed] == names[1:-1]


@pytest.mark.parametrize(
    "after_s, unconfirmed", [(WARNING_DURATION_S - 1, ["1@b"]), (WARNING_DURATION_S, ["1@c"])]
)
def test_returning_to_old_address_is_rollback_only_while_its_warning_lasts(
    start_with_servers, after_s, unconfirmed
):
    for name in "1@a", "1@b", "1@c":
        start_with_servers(name)
    history = start_with_servers("1@a", after_s)
    assert [old.config.servers for old in history.unconfirmed] == unconfirmed


def test_restart_does_not_extend_memory_of_previous_triad(start_with_servers):
    start_with_servers("1@a,1@b,1@c")
    start_with_servers("1@a")
    history = start_with_servers("1@a", after_s=10)
    assert history.recent_triad(START_S + WARNING_DURATION_S - 1) == "1@a,1@b,1@c"
    assert history.recent_triad(START_S + WARNING_DURATION_S) == ""


def test_history_is_written_again_only_after_failure(config_dir):
    config = ConfigSummary.from_files(config_dir.load())
    history = ConfigHistory(config_dir.state_dir)
    path = config_dir.state_dir / CONFIG_HISTORY_FILE
    path.mkdir()
    history.record(None, config, ClientUsage(), START_S)
    path.rmdir()
    for is_written in True, False:
        history.record(None, config, ClientUsage(), START_S)
        assert path.exists() is is_written
        path.unlink(missing_ok=True)

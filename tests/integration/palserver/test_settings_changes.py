"""How ``check`` and ``reread`` compare changed settings with those of the running server."""

import socket
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest

from palclient import Client
from tests.integration.palserver.helpers import needs_root, write_config_file, write_tls_pem
from tests.support.privileges import NOBODY
from tests.support.processes.servers import HOST
from tests.support.systems import needs_linux

pytestmark = [pytest.mark.real, needs_linux("systemd, and setresuid")]


@pytest.fixture
def server(world_readable_server):
    """Override the default server, so that an unprivileged account can read its files."""
    return world_readable_server


def test_check_compares_against_settings_of_running_server(server, run_cli):
    """``palserver check`` predicts whether a reload or a restart would work.

    It finds the running server through --state-dir, and takes that server's settings into account.
    """
    server.start("--tls-cert", write_tls_pem(server))
    check = ["check", "--license", server.license_file.parent]
    state_flags = ["--state-dir", server.state_dir]
    assert run_cli(*check, *state_flags).exit_code == run_cli("check", *state_flags).exit_code == 0

    # The certificate is validated, although only the running server knows its path.
    write_tls_pem(server, not_after=datetime(2020, 1, 2, tzinfo=UTC))
    for arguments in check, ["check"], ["reread"]:
        exit_code, output = run_cli(*arguments, *state_flags)
        assert exit_code == 2
        assert "certificate expired on 2020-01-0" in output

    # A settings file is compared with the flags that the server was started with.
    write_tls_pem(server)
    ini = write_config_file(server, "palserver.ini", "[palserver]\nlicense = .\nttl = 50\n")
    exit_code, output = run_cli("check", "--config", ini, *state_flags)
    assert exit_code == 0
    assert "Requires a restart: ttl, from the default to 50." in output
    assert "Requires a restart: tls-cert, from" in output
    assert f"not configured to read {ini}" in output
    assert "restart" not in run_cli("reread", *state_flags).output

    # A new port must be free.
    with socket.create_server((HOST, 0)) as occupied_socket:
        exit_code, output = run_cli(
            "check", "--listen", f"{HOST}:{occupied_socket.getsockname()[1]}", *state_flags
        )
    assert exit_code == 2
    assert "already in use" in output


@pytest.mark.long(each_python=True)
def test_check_warns_if_tls_change_would_lock_out_clients(server, run_cli):
    """``palserver check`` compares proposed TLS settings with those of the running server.

    ``allow-plain`` makes a TLS server accept unencrypted clients too, which is the safe way to
    migrate.
    """

    def check(*settings):
        """Write these lines to the settings file, and run ``palserver check`` on it."""
        write_config_file(
            server, "palserver.ini", "\n".join(["[palserver]", "license = .", *settings])
        )
        return run_cli("check", "--config", ini, "--state-dir", server.state_dir)

    ini = server.license_file.with_name("palserver.ini")
    tls_setting = "tls-cert = tls.pem"

    # The server runs without TLS. Enabling it takes a certificate that has not expired.
    server.start()
    assert "TLS is off" in check("allow-plain = yes").output

    write_tls_pem(server, not_after=datetime(2020, 1, 2, tzinfo=UTC))
    exit_code, output = check(tls_setting, "allow-plain = yes")
    assert exit_code == 2
    assert "certificate expired on 2020-01-0" in output

    # With a valid certificate, existing clients are locked out unless allow-plain is set.
    cert_file = write_tls_pem(server)
    assert "After a restart" not in check(tls_setting, "allow-plain = yes").output
    exit_code, output = check(tls_setting)
    assert exit_code == 0
    assert "After a restart, clients without TLS will be locked out" in output

    # Now the server accepts both. Requiring TLS is safe, but turning it off is not.
    server.kill()
    server.start("--tls-cert", cert_file, "--allow-plain")
    assert "After a restart" not in check(tls_setting).output
    assert "After a restart, clients with TLS=yes will be locked out" in check().output

    # Requiring TLS does cause a warning while an unencrypted client is connected.
    with Client(f"{server.port}@{HOST}") as client, client.checkout("F"):
        assert "1 client is still connected without TLS" in check(tls_setting).output


def test_reread_accepts_only_settings_file_that_server_uses(server, run_cli):
    settings = f"[palserver]\nlicense = .\nstate-dir = {server.state_dir}\n"
    ini = write_config_file(server, "palserver.ini", settings)
    server.start("--config", ini)
    ini.write_text(f"{settings}warn-days = 5\n")
    other_ini = write_config_file(server, "other.ini", ini.read_text())
    exit_code, output = run_cli("reread", "--config", other_ini)
    assert exit_code == 2
    assert f"does not read {other_ini}" in output
    assert f"It reads {ini}" in output

    link = ini.with_name("link.ini")
    link.symlink_to(ini)
    exit_code, output = run_cli("reread", "--config", link)
    assert exit_code == 0
    assert "Changed: The setting warn-days" in output


def test_commands_find_running_server_after_state_dir_is_edited(server, run_cli, monkeypatch):
    """They fall back to the last used state directory, if its server reads the same file."""
    monkeypatch.setattr("palserver.cli.reread.last_used_state_dir", lambda: server.state_dir)
    ini = write_config_file(server, "palserver.ini", "[palserver]\nlicense = .\n")
    server.start("--config", ini)
    ini.write_text(f"{ini.read_text()}state-dir = new\nttl = 50\n")
    for name in "check", "reread":
        assert "Requires a restart: ttl" in run_cli(name, "--config", ini).output
    other_ini = write_config_file(server, "other.ini", ini.read_text())
    assert "No palserver is running" in run_cli("reread", "--config", other_ini).output


@pytest.mark.long(each_python=True)
def test_check_and_reread_warn_when_state_dir_setting_changes(server, run_cli):
    """Editing ``state-dir`` does not move the data, so a restart would lose all checkouts."""
    settings = "[palserver]\nlicense = .\nstate-dir = {}\n"
    ini = write_config_file(server, "palserver.ini", settings.format(server.state_dir))
    assert "Warning" not in run_cli("check", "--config", ini).output

    server.start("--config", ini, pass_default_paths=False)
    ini.write_text(settings.format("new"))
    exit_code, output = run_cli("check", "--config", ini)
    assert exit_code == 0
    assert "leave its checkouts and history behind" in output

    # ``reread`` looks for the server in the new directory, and fails with "unreachable" (5).
    exit_code, output = run_cli("reread", "--config", ini)
    assert exit_code == 5
    assert "old directory with --state-dir" in output

    # Given the old directory, the commands reach the server, and still warn.
    for arguments in ["check"], ["check", "--config", ini], ["reread", "--config", ini]:
        exit_code, output = run_cli(*arguments, "--state-dir", server.state_dir)
        assert exit_code == 0
        assert "not moved to the new state-dir" in output
        assert "has no effect" not in output

    # A lock file shows that a server is already starting in the new directory.
    new_state_dir = ini.with_name("new")
    new_state_dir.mkdir()
    (new_state_dir / "lock").touch()
    assert "Warning" not in run_cli("check", "--config", ini).output


def test_check_does_not_acquire_license_lock(server, run_cli, monkeypatch):
    """Holding the lock could make a server that starts at the same moment fail."""
    monkeypatch.setattr("palserver.config.host.license_lock._try_os_lock", lock := Mock())
    ini = write_config_file(server, "palserver.ini", "[palserver]\nlicense = .\nstate-dir = new\n")
    assert run_cli("check", "--config", ini).exit_code == 0
    lock.assert_not_called()


def test_check_warns_of_excluded_holders_and_access_keys_without_tls(server, run_cli):
    assert server.start().checkout(user="ann").status == 201
    server.options_file.write_text("EXCLUDE F USER ann\n")
    keys_file = write_config_file(server, "keys.txt", "0123456789abcdef\n")
    exit_code, output = run_cli(
        "check", "--access-keys", keys_file, "--state-dir", server.state_dir
    )
    assert exit_code == 0
    assert "1 current holder of F would be denied" in output
    assert "Access keys are sent without TLS" in output


def test_reread_rejects_settings_file_if_server_was_started_without_one(server, run_cli):
    ini = write_config_file(server, "palserver.ini", "[palserver]\nlicense = .\n")
    exit_code, output = run_cli("reread", "--config", ini, "--state-dir", server.start().state_dir)
    assert exit_code == 2
    assert f"does not read {ini}" in output


@needs_root
def test_check_reads_files_with_permissions_of_running_server(server, run_cli, tmp_path):
    """``check`` runs as root here, but must detect files that the server's account cannot read."""
    state_flags = ["--state-dir", server.state_dir]
    server.start(clock_offset_s=0)
    # Make the server finish its imports before it drops root privileges.
    assert run_cli("check", *state_flags).exit_code == 0

    # The server becomes "nobody", and only root can read the options file.
    server.exec_python(f"os.setresuid({NOBODY}, {NOBODY}, 0)")
    options_file = write_config_file(
        server, server.options_file.name, "EXCLUDE F USER bob\n", 0o600
    )
    for arguments in ["check", "--license", server.license_file.parent], ["reread"]:
        exit_code, output = run_cli(*arguments, *state_flags)
        assert exit_code == 2
        assert f"{options_file}: cannot be read" in output

    # A new license that the server cannot read yet is still validated, with a warning.
    options_file.unlink()
    new_license = tmp_path / "new.lic"
    new_license.write_text(server.license_file.read_text().replace(" 3 ", " 4 "))
    exit_code, output = run_cli("check", "--license", new_license, *state_flags)
    assert exit_code == 0
    assert "to 4 seats" in output
    assert "could not use these files" in output

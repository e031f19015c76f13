"""``check`` and ``service --install`` beside a server that works. systemctl is a stand-in."""

import os
import re
import shutil
import socket
import subprocess
import sys
from contextlib import suppress
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest
import trustme

import palserver.cli
from palclient import Client, PalError
from palclient.licenses.file.signing import read_key
from palserver.cli import main
from palserver.install import systemd
from palserver.install.program import split_windows_command
from tests.integration.palserver.helpers import CommandResult
from tests.support.privileges import NOBODY, unprivileged_directory
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import HOST, ServerProcess
from tests.support.systems import needs_linux
from tools.markdown import ROOT, blocks

pytestmark = [pytest.mark.real, needs_linux("systemd, and setresuid")]
needs_root = pytest.mark.skipif(os.name != "posix" or os.geteuid() != 0, reason="needs root")


@pytest.fixture
def server():
    """An unstarted server in a directory that every account can read."""
    with unprivileged_directory() as directory, ServerProcess(directory) as server_process:
        directory.chmod(0o755)
        server_process.license_file.chmod(0o644)
        yield server_process


@pytest.fixture
def run_cli(capsys):
    """A function that runs ``palserver`` in this process, and returns its exit code and output."""

    def execute(*arguments):
        capsys.readouterr()
        return CommandResult(main(list(map(str, arguments))), "".join(capsys.readouterr()))

    return execute


@pytest.fixture
def systemctl(tmp_path, monkeypatch):
    """Replace systemctl with a mock, and install units in a temporary directory."""
    monkeypatch.setattr(systemd, "UNIT_DIR", tmp_path)
    monkeypatch.setattr(systemd, "_systemctl", mock_systemctl := Mock())
    monkeypatch.setattr("sys.executable", "/bin/sh")
    monkeypatch.setattr(
        "palserver.install.systemd.get_palserver_command", lambda: ["/opt/palserver"]
    )
    return mock_systemctl


def read_unit_file():
    return (systemd.UNIT_DIR / "palserver.service").read_text()


def write_config_file(server, name, text, mode=0o644):
    """Write a file next to the server's license file, and return its path."""
    path = server.license_file.with_name(name)
    path.write_text(text)
    path.chmod(mode)
    return path


def write_tls_pem(server, **cert_options):
    """Write a new TLS key and certificate next to the license file, and return the path."""
    leaf_cert = trustme.CA().issue_cert(HOST, **cert_options)
    return write_config_file(
        server, "tls.pem", leaf_cert.private_key_and_cert_chain_pem.bytes().decode()
    )


def test_check_compares_against_settings_of_running_server(server, run_cli):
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


def test_check_warns_if_tls_change_would_lock_out_clients(server, run_cli):
    def check(*settings):
        write_config_file(
            server, "palserver.ini", "\n".join(["[palserver]", "license = .", *settings])
        )
        return run_cli("check", "--config", ini, "--state-dir", server.state_dir)

    ini = server.license_file.with_name("palserver.ini")
    tls_setting = "tls-cert = tls.pem"
    server.start()
    assert "TLS is off" in check("allow-plain = yes").output

    write_tls_pem(server, not_after=datetime(2020, 1, 2, tzinfo=UTC))
    exit_code, output = check(tls_setting, "allow-plain = yes")
    assert exit_code == 2
    assert "certificate expired on 2020-01-0" in output

    cert_file = write_tls_pem(server)
    assert "After a restart" not in check(tls_setting, "allow-plain = yes").output
    exit_code, output = check(tls_setting)
    assert exit_code == 0
    assert "After a restart, clients without TLS will be locked out" in output

    server.kill()
    server.start("--tls-cert", cert_file, "--allow-plain")
    assert "After a restart" not in check(tls_setting).output
    assert "After a restart, clients with TLS=yes will be locked out" in check().output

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


def test_check_and_reread_warn_when_state_dir_setting_changes(server, run_cli):
    settings = "[palserver]\nlicense = .\nstate-dir = {}\n"
    ini = write_config_file(server, "palserver.ini", settings.format(server.state_dir))
    assert "Warning" not in run_cli("check", "--config", ini).output

    server.start("--config", ini, pass_default_paths=False)
    ini.write_text(settings.format("new"))
    exit_code, output = run_cli("check", "--config", ini)
    assert exit_code == 0
    assert "leave its checkouts and history behind" in output

    exit_code, output = run_cli("reread", "--config", ini)
    assert exit_code == 5
    assert "old directory with --state-dir" in output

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


@pytest.mark.usefixtures("systemctl")
def test_install_warns_of_allow_plain_without_certificate(server, run_cli):
    flags = ["--license", server.license_file, "--state-dir", server.state_dir, "--allow-plain"]
    assert run_cli("service", "--install", *flags).output.count("TLS is off") == 1


@pytest.mark.usefixtures("systemctl")
def test_install_warns_of_key_passed_as_alias_without_printing_it(server, run_cli):
    install_command = ["service", "--install", "--license", server.license_file]
    key = "5d1e" * 8
    install_output = run_cli(*install_command, "--alias", key).output
    reinstall_output = run_cli(*install_command).output
    assert "looks like a key" in install_output
    assert "removes these settings: --alias ***" in reinstall_output
    assert key not in install_output + reinstall_output


@needs_root
def test_check_reads_files_with_permissions_of_running_server(server, run_cli, tmp_path):
    state_flags = ["--state-dir", server.state_dir]
    server.start(clock_offset_s=0)
    # Make the server finish its imports before it drops root privileges.
    assert run_cli("check", *state_flags).exit_code == 0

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


@pytest.mark.usefixtures("systemctl")
def test_reinstall_lists_settings_that_it_removes(server, run_cli):
    keys_file = write_config_file(server, '50% "$HOME".txt', "0123456789abcdef\n")
    second_license = write_config_file(
        server, "2.lic", server.license_file.read_text().replace("FEATURE F", "FEATURE G")
    )
    install_command = ["service", "--install", "--license", server.license_file]
    flags = ["--license", second_license, "--access-keys", keys_file, "--user=nobody", "--ttl", 50]
    assert (
        "removes"
        not in run_cli(*install_command, *flags).output
        + run_cli(*install_command, *flags, "--ttl", 60).output
    )

    original_unit = read_unit_file()
    # Without --install, the command only previews the change.
    assert "removes" in run_cli("service", "--license", server.license_file).output
    assert read_unit_file() == original_unit

    exit_code, output = run_cli(*install_command, "--tls-cert", write_tls_pem(server))
    removed_flags = (
        f"--license {second_license}",
        f"--access-keys {keys_file}",
        "--ttl 60",
        "--state-dir /var/lib/pal",
    )
    assert exit_code == 0
    assert all(text in output for text in (*removed_flags, "not as nobody")), output


@pytest.mark.usefixtures("systemctl")
def test_reinstall_with_settings_file_keeps_account_and_state_dir(server, run_cli):
    keys_file = write_config_file(server, "keys.txt", "0123456789abcdef\n")
    flags = ["--access-keys", keys_file, "--user=nobody", "--state-dir", server.state_dir]
    assert run_cli("service", "--install", "--license", server.license_file, *flags).exit_code == 0

    ini = write_config_file(
        server, "palserver.ini", "[palserver]\nlicense = .\naccess-keys = keys.txt\n"
    )
    exit_code, output = run_cli("service", "--install", "--config", ini)
    assert exit_code == 0
    assert "Warning" not in output
    assert (
        f"User=nobody\nExecStart=/opt/palserver run --config {ini} --state-dir {server.state_dir}\n"
        in strip_etcd_flag(read_unit_file())
    )


@needs_root
@pytest.mark.parametrize("mistake", ["key", "settings", "state", "host", "port"])
def test_reinstall_with_unusable_settings_leaves_service_untouched(
    server, systemctl, run_cli, mistake, monkeypatch
):
    install_command = ["service", "--install", "--license", server.license_file, "--user=nobody"]
    install_command += ["--state-dir", server.state_dir]
    assert run_cli(*install_command).exit_code == 0

    original_unit = read_unit_file()
    systemctl.reset_mock()
    private_dir = server.license_file.with_name("private")
    private_dir.mkdir(mode=0o700)
    ini = private_dir / "palserver.ini"
    ini.write_text("[palserver]\n")
    monkeypatch.setattr(
        "palserver.config.host.machine.resolve_local_addresses",
        lambda host: [HOST] if host == HOST else [],
    )
    with socket.create_server((HOST, 0)) as occupied_socket:
        flags, expected_error = {
            "key": (
                ["--tls-cert", write_tls_pem(server).rename(private_dir / "tls.pem")],
                "cannot read",
            ),
            "settings": (["--config", ini], "cannot read"),
            "state": (["--state-dir", private_dir / "state"], "cannot write"),
            "host": (["--listen", "mistyped"], "not a name"),
            "port": (["--listen", f"{HOST}:{occupied_socket.getsockname()[1]}"], "already in use"),
        }[mistake]
        if mistake == "port":
            monkeypatch.setattr(
                "palserver.cli.service_settings.send_command", lambda *_: {"port": server.port}
            )
        exit_code, output = run_cli(*install_command, *flags)
    assert exit_code > 0
    assert expected_error in output
    assert read_unit_file() == original_unit
    assert {call.args[0] for call in systemctl.call_args_list} <= {"daemon-reload"}


@needs_root
@pytest.mark.usefixtures("systemctl")
def test_reinstall_is_refused_if_new_account_cannot_read_server_key(server, run_cli):
    directory = server.license_file.parent
    assert run_cli("init", directory, "--name", "localhost").exit_code == 0
    public_key = read_key(str(key_file := directory / "server.pem")).public.hex()
    server_line, other_lines = server.license_file.read_text().split("\n", 1)
    server.license_file.write_text(f"{server_line} KEY={public_key}\n{other_lines}")
    install_command = ["service", "--install", "--license", server.license_file]
    assert run_cli(*install_command, "--user=root").exit_code == 0

    original_unit = read_unit_file()
    key_file.chmod(0o640)  # The installer does not change the owner of a group-readable key.
    exit_code, output = run_cli(*install_command, "--user=nobody")
    assert exit_code == 1
    assert f"cannot read {key_file}. No service" in output
    assert read_unit_file() == original_unit


@needs_root
@pytest.mark.usefixtures("systemctl")
def test_install_accepts_unreadable_file_if_drop_in_adds_groups(server, run_cli, tmp_path):
    """Only root can read tmp_path, but a systemd drop-in might grant the service access."""
    install_command = ["service", "--install", "--license", server.license_file, "--user=nobody"]
    install_command += ["--tls-cert", write_tls_pem(server).replace(tmp_path / "tls.pem")]
    assert run_cli(*install_command).exit_code == 1
    drop_ins = tmp_path / "palserver.service.d"
    drop_ins.mkdir()
    (drop_ins / "tls.conf").write_text("[Service]\nSupplementaryGroups=ssl-cert\n")
    assert run_cli(*install_command).exit_code == 0


def test_previous_unit_is_restored_if_new_one_fails_to_start(server, systemctl, run_cli):
    def fail_with_new_unit(verb, *_):
        if verb == "restart" and "--ttl" in read_unit_file():
            raise PalError("It has failed.")

    systemctl.side_effect = fail_with_new_unit
    install_command = ["service", "--install", "--license", server.license_file]
    assert run_cli(*install_command).exit_code == 0

    original_unit = read_unit_file()
    exit_code, output = run_cli(*install_command, "--ttl", 50)
    assert exit_code == 1
    assert "restored and is running" in output
    assert read_unit_file() == original_unit
    assert [call.args[0] for call in systemctl.call_args_list[-2:]] == ["daemon-reload", "restart"]


def strip_etcd_flag(command_line):
    """Remove ``--etcd-program``, which the installer adds if etcd happens to be on the PATH."""
    return re.sub(r" --etcd-program \S+", "", command_line)


def run_guide_commands(keyword, server, **replacements):
    """Run the maintenance guide's shell block that contains ``keyword``, and return its stdout.

    System paths and the service account are replaced with those of the test server.
    """
    code_blocks = blocks(ROOT / "docs/howto/server-maintenance.md")
    script = next(
        block.text for block in code_blocks if block.kind == "sh" and keyword in block.text
    )
    directory = server.license_file.parent
    replacements |= {"/etc/palserver": directory, "/var/lib/palserver": server.state_dir}
    replacements |= {"/var/backups": directory / "backups"}
    for old, new in replacements.items():
        script = script.replace(old, str(new))
    script = re.sub(r"(chown|-o|-u) palserver", r"\1 nobody", script)
    check = f"{sys.executable} -m palserver check --state-dir {server.state_dir}"
    shell = ["sh", "-ec", script.replace("palserver check", check)]
    result = subprocess.run(
        shell, capture_output=True, text=True, timeout=WAIT_TIMEOUT_S, check=False
    )
    assert result.returncode == 0, result.stderr
    return result.stdout


@needs_root
def test_documented_tls_setup_keeps_leases_and_access_keys(server):
    write_config_file(server, "keys.txt", "0123456789abcdef\n")
    ini = write_config_file(server, "palserver.ini", "[palserver]\naccess-keys = keys.txt\n")
    auth_header = {"Authorization": "Bearer 0123456789abcdef"}
    checkout_id = server.start("--config", ini).checkout(headers=auth_header).body["id"]
    shutil.copy(write_tls_pem(server), ini.with_name("tls.key"))
    output = run_guide_commands("tls-cert", server, systemctl="echo")
    assert "Requires a restart: tls-cert" in output
    assert "restart palserver" in output

    server.kill()
    assert "(TLS," in server.start("--config", ini).log
    assert server.renews(checkout_id) is True
    assert server.checkout().status == 401


@needs_root
@pytest.mark.skipif(not shutil.which("sqlite3"), reason="needs sqlite3")
def test_documented_backup_restores_borrowed_seat(server):
    """The commands must work without an existing backup directory or a login shell."""
    assert server.start().checkout(for_s=3600).status == 201
    # Wait for files that are created lazily, or they would miss the chown below. SQLite writes to a
    # -wal file only after it has created the -shm file and set the owner of both.
    wal_files = [server.state_dir / name for name in ("history.db-wal", "events.db-wal")]
    wait_until(
        lambda: all(path.exists() and path.stat().st_size for path in wal_files),
        "the history and the events",
    )
    for path in (server.state_dir, *server.state_dir.iterdir()):
        with suppress(FileNotFoundError):  # A temporary file may have been renamed.
            os.chown(path, NOBODY, -1)
    run_guide_commands("sqlite3", server)
    server.kill()
    for path in server.state_dir.glob("seats.*"):
        path.unlink()
    shutil.copy(server.license_file.with_name("backups") / "palserver/seats.db", server.state_dir)
    assert server.start().pool()["in_use"] == 1


def test_split_windows_command_reverses_list2cmdline():
    arguments = [
        "--license",
        "C:\\Program Files\\a\\",
        "--alias",
        "",
        'a"b',
        "\\\\host\\c",
        'd\\" e',
    ]
    assert split_windows_command(subprocess.list2cmdline(arguments)) == arguments


def test_failed_windows_reinstall_restores_previous_service(server, monkeypatch, capsys):
    """The mocked service manager fails to start the new service, then starts the previous one."""
    services = Mock()
    account = "NT AUTHORITY\\LocalService"
    flags = f"--license {server.license_file} --state-dir {server.state_dir} --ttl 50"
    previous_command = services.read_command.return_value = (
        f"palserver.exe service --hosted --name=a {flags}"
    )
    services.read_account.return_value = account
    services.start.side_effect = [False, True]

    # Import the Windows-only module against the mock, without leaving it in the import cache.
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "palclient.platforms.windows", Mock(services=services))
        patch.setattr(sys, "platform", "win32")
        from palserver.cli import windows_service
    del sys.modules[windows_service.__name__], palserver.cli.windows_service
    monkeypatch.setattr(windows_service, "make_private", Mock())
    ini = write_config_file(server, "palserver.ini", "[palserver]\nlicense = .\n")
    with pytest.raises(PalError, match="previous service was restored"):
        windows_service.execute(
            palserver.cli._parse_args(["service", "--install", f"--config={ini}"])
        )
    assert "removes these settings: --ttl 50." in capsys.readouterr().err

    install_call, restore_call = services.configure.call_args_list
    assert strip_etcd_flag(install_call.args[1]).endswith(
        f"--config {ini} --state-dir {server.state_dir}"
    )
    assert install_call.kwargs["account"] == account
    assert restore_call.args[1] == previous_command
    assert restore_call.kwargs["account"] == account

"""``palserver service --install`` validates new settings, and never breaks a working service."""

import os
import re
import shutil
import socket
import subprocess
import sys
from subprocess import list2cmdline
from unittest.mock import Mock

import pytest

import palserver.cli
from palclient import PalError
from palclient.licenses.file.signing import read_key
from palserver.install import systemd
from palserver.install.program import split_windows_command
from tests.integration.palserver.helpers import needs_root, write_config_file, write_tls_pem
from tests.support.processes.scripts import quote_for_unit
from tests.support.processes.servers import HOST
from tests.support.systems import needs_linux

pytestmark = [pytest.mark.real, needs_linux("systemd, and setresuid")]


@pytest.fixture
def server(world_readable_server):
    """Override the default server, so that an unprivileged account can read its files."""
    return world_readable_server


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


def strip_etcd_flag(command_line):
    """Remove ``--etcd-program``, which the installer adds if etcd happens to be on the PATH."""
    return re.sub(r' --etcd-program ("[^"]*"|\S+)', "", command_line)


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


@pytest.mark.long(each_python=True)
@pytest.mark.usefixtures("systemctl")
def test_reinstall_lists_settings_that_it_removes(server, run_cli):
    """A reinstall replaces all of the service's flags, so it must warn about omitted ones."""
    # This file name needs escaping in a systemd unit.
    keys_file = write_config_file(server, '50% "$HOME".txt', "0123456789abcdef\n")
    second_license = write_config_file(
        server, "2.lic", server.license_file.read_text().replace("FEATURE F", "FEATURE G")
    )
    install_command = ["service", "--install", "--license", server.license_file]
    flags = ["--license", second_license, "--access-keys", keys_file, "--user=nobody", "--ttl", 50]

    # Neither the first install nor a changed value removes a setting.
    assert (
        "removes"
        not in run_cli(*install_command, *flags).output
        + run_cli(*install_command, *flags, "--ttl", 60).output
    )

    original_unit = read_unit_file()
    # Without --install, the command only previews the change.
    assert "removes" in run_cli("service", "--license", server.license_file).output
    assert read_unit_file() == original_unit

    # Reinstall without any of the optional flags from before.
    exit_code, output = run_cli(*install_command, "--tls-cert", write_tls_pem(server))
    removed_flags = (
        f"--license {second_license}",
        f"--access-keys {keys_file}",
        "--ttl 60",
        "--state-dir /var/lib/pal",
    )
    assert exit_code == 0
    assert all(text in output for text in (*removed_flags, "not as nobody")), output


@pytest.mark.long(each_python=True)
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
    arguments = f"--config {quote_for_unit(ini)} --state-dir {quote_for_unit(server.state_dir)}"
    assert f"User=nobody\nExecStart=/opt/palserver run {arguments}\n" in strip_etcd_flag(
        read_unit_file()
    )


@needs_root
@pytest.mark.parametrize("mistake", ["key", "settings", "state", "host", "port"])
def test_reinstall_with_unusable_settings_leaves_service_untouched(
    server, systemctl, run_cli, mistake, monkeypatch
):
    """The new settings must be validated before the working service is replaced or restarted.

    ``mistake`` selects a path that the service account cannot access, an unknown host, or a busy
    port.
    """
    install_command = ["service", "--install", "--license", server.license_file, "--user=nobody"]
    install_command += ["--state-dir", server.state_dir]
    assert run_cli(*install_command).exit_code == 0

    original_unit = read_unit_file()
    systemctl.reset_mock()

    # The service account, "nobody", cannot enter this directory.
    private_dir = server.license_file.with_name("private")
    private_dir.mkdir(mode=0o700)
    ini = private_dir / "palserver.ini"
    ini.write_text("[palserver]\n")
    monkeypatch.setattr(
        "palserver.config.host.machine.resolve_local_addresses",
        lambda host, **_: [HOST] if host == HOST else [],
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
            # The running service reports another port, so it is not the one occupying this port.
            monkeypatch.setattr(
                "palserver.cli.service_settings.send_command", lambda *_: {"port": server.port}
            )
        exit_code, output = run_cli(*install_command, *flags)

    assert exit_code > 0
    assert expected_error in output
    assert read_unit_file() == original_unit
    assert {call.args[0] for call in systemctl.call_args_list} <= {"daemon-reload"}


@pytest.mark.long(each_python=True)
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
    # The installer does not change the owner of a key that is shared with another group.
    os.chown(key_file, 0, 12345)
    key_file.chmod(0o640)
    exit_code, output = run_cli(*install_command, "--user=nobody")
    assert exit_code == 1
    assert f"cannot read {key_file}. No service" in output
    assert read_unit_file() == original_unit


@needs_root
@pytest.mark.usefixtures("systemctl")
def test_install_accepts_unreadable_file_if_drop_in_adds_groups(server, run_cli, tmp_path):
    """Only root can read tmp_path, but a systemd drop-in might grant the service access."""
    install_command = ["service", "--install", "--license", server.license_file, "--user=nobody"]
    install_command += ["--tls-cert", shutil.move(write_tls_pem(server), tmp_path / "tls.pem")]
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
    flags = list2cmdline(
        ["--license", server.license_file, "--state-dir", server.state_dir, "--ttl", "50"]
    )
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
    with pytest.raises(PalError, match="previous service was restored") as exc_info:
        windows_service.execute(
            palserver.cli._parse_args(["service", "--install", f"--config={ini}"])
        )
    assert "removes these settings: --ttl 50." in capsys.readouterr().err
    assert f"{account} must be able to read" in exc_info.value.advice
    assert "--uninstall" not in exc_info.value.advice

    install_call, restore_call = services.configure.call_args_list
    assert strip_etcd_flag(install_call.args[1]).endswith(
        list2cmdline(["--config", ini, "--state-dir", server.state_dir])
    )
    assert install_call.kwargs["account"] == account
    assert restore_call.args[1] == previous_command
    assert restore_call.kwargs["account"] == account

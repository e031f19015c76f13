"""``palserver service`` on a stub Linux machine."""

from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from palclient import ConfigError
from palclient.licenses.file.signing import new_key, write_key
from palserver.cli import service, service_settings
from palserver.config.host import machine
from palserver.install import systemd
from palserver.model.alerts import Alert
from tests.support.processes.scripts import quote_for_unit
from tests.support.simulated.configured_server import write_settings
from tests.support.systems import needs_linux

pytestmark = needs_linux("systemd")

SERVER_KEY = new_key()
EXTERNAL_ETCD = "--etcd=http://127.0.0.1:1"


def write_license(server_count=1, port=27000):
    keys = [SERVER_KEY, new_key(), new_key()][:server_count]
    servers = "".join(
        f"SERVER 127.0.0.{number} ANY {port} KEY={key.public.hex()}\n"
        for number, key in enumerate(keys, start=1)
    )
    Path("a.lic").write_text(f"{servers}VENDOR acme\nFEATURE F acme 1.0 permanent 1 SIGN=1\n")


@pytest.fixture
def run_service(run_cli, linux_host, plain_unit_program, tmp_path, monkeypatch):  # noqa: ARG001
    """A function that runs ``service`` in a directory with a license, its key and etcd."""
    monkeypatch.setattr(service, "SERVICE_STATE_DIR", tmp_path / "lib/palserver")
    monkeypatch.setattr(machine, "open_listeners", Mock(return_value=[]))
    monkeypatch.setattr("sys.executable", str(tmp_path / "bin/python"))
    monkeypatch.setattr(service_settings, "SERVICE_PATH", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))
    Path("etcd").touch(0o755)
    write_license()
    write_key("server.pem", SERVER_KEY)
    return partial(run_cli, "service")


@pytest.fixture
def install(run_service):
    return partial(run_service, "--install", "--license=a.lic", "--node=primary")


def test_printed_unit_defaults_to_current_user_and_standard_license(
    run_service, linux_host, state_dir, monkeypatch
):
    monkeypatch.setattr(systemd, "DEFAULT_LICENSE", state_dir.with_name("default.dat"))
    result = run_service()
    assert "User=root\n" in result.out
    license_path = quote_for_unit(systemd.DEFAULT_LICENSE)
    assert f"run --license {license_path} --state-dir {quote_for_unit(state_dir)}\n" in result.out
    assert "default.dat" in result.err
    assert linux_host.commands == []


def test_user_without_name_must_specify_account(run_service, monkeypatch):
    monkeypatch.setattr("getpass.getuser", Mock(side_effect=KeyError))
    assert "--user" in run_service("--license=a.lic").err


def test_install_creates_account_and_reports_each_step(install, run_service, linux_host, tmp_path):
    result = install("--user=new", "--name=cad")
    for text in "account new", "server.pem", "cad.service", "status cad", "port 27000":
        assert text in result.out
    assert "quorum" not in result.out
    assert "cannot read" not in result.err
    assert linux_host.owners[tmp_path / "server.pem"] == linux_host.uids["new"]
    assert str(tmp_path / "lib/cad") in systemd.read_installed("cad").flags

    assert "account new" not in install("--user=new", "--name=cad").out
    assert run_service("--uninstall", "--name=cad").exit_code == 0
    assert systemd.read_installed("cad") is None


def test_install_without_fixed_port_names_default_range(install):
    write_license(port="")
    assert "27000 to 27009" in install().out


def test_triad_with_external_etcd_needs_no_etcd_ports(install):
    write_license(3)
    assert install(EXTERNAL_ETCD).out.count("TCP") == 1


def test_install_warns_about_overridden_setting(install, settings_path):
    assert (
        "ttl in" in install("--config", write_settings(settings_path, "ttl = 70"), "--ttl=80").err
    )


def test_first_install_warns_about_shadowed_server_and_frees_port(install):
    listener = Mock()

    def open_listeners(_server, _listen, alerts):
        alerts.append(Alert(kind="listen", text="Shadowed."))
        return [listener]

    machine.open_listeners.side_effect = open_listeners
    assert "Shadowed." in install().err
    listener.close.assert_called_once()


@pytest.mark.parametrize(
    "server_count, name, exit_code",
    [(1, "a.lic", 1), (1, "server.pem", 0), (3, "server.pem", 1), (1, "etcd", 0), (3, "etcd", 1)],
)
def test_unreadable_file_prevents_install_only_if_required(
    install, linux_host, tmp_path, *, server_count, name, exit_code
):
    write_license(server_count)
    linux_host.denied.add(("pal", "-r", tmp_path / name))
    assert install("--user=pal", "--etcd-program=etcd").exit_code == exit_code
    assert bool(systemd.read_installed("palserver")) == (exit_code == 0)


@pytest.mark.parametrize("old_user, exit_code", [("root", 1), ("pal", 0)])
def test_unreadable_key_prevents_reinstall_only_if_service_could_read_it(
    install, linux_host, tmp_path, old_user, exit_code
):
    linux_host.denied.add(("pal", "-r", tmp_path / "server.pem"))
    install("--user", old_user)
    result = install("--user=pal")
    assert result.exit_code == exit_code
    assert "pal cannot read" in result.err


def test_error_names_directory_that_account_cannot_enter(install, linux_host, tmp_path):
    """root may have created it under umask 027."""
    linux_host.denied.add(("pal", "-r", tmp_path / "a.lic"))
    assert "a.lic. No service was changed" in install("--user=pal").err
    linux_host.denied.add(("pal", "-x", tmp_path))
    assert f"a.lic. It cannot enter {tmp_path}." in install("--user=pal").err


def test_state_dir_must_be_writable_unless_systemd_creates_it(install, linux_host, tmp_path):
    linux_host.denied.add(("pal", "-w", tmp_path))
    assert "cannot write" in install("--user=pal", "--state-dir=custom").err
    assert install("--user=pal").exit_code == 0


@pytest.mark.parametrize("user, directory", [("pal", "custom"), ("new", "lib/palserver")])
def test_reinstall_keeps_state_dir_only_for_same_account(
    install, settings_path, tmp_path, user, directory
):
    install("--user=pal", "--state-dir=custom")
    install("--config", write_settings(settings_path), "--user", user)
    assert str(tmp_path / directory) in systemd.read_installed("palserver").flags


def test_service_with_invalid_flags_is_replaced_with_warning(install, settings_path, tmp_path):
    systemd.install("palserver", systemd.render_unit(["--unknown"], tmp_path, "pal"))
    assert "--unknown" in install("--config", write_settings(settings_path)).err
    installed = systemd.read_installed("palserver")
    assert installed.user == "pal"
    assert str(tmp_path / "lib/palserver") in installed.flags


@pytest.mark.parametrize(
    "server_count, line, flags, has_path",
    [
        (1, "", [], False),
        (1, "with-etcd", [], True),
        (3, "", [], True),
        (3, "etcd-program = etcd", [], False),
        (3, "", [EXTERNAL_ETCD], False),
    ],
)
def test_unit_has_etcd_path_only_if_needed(
    run_service, settings_path, *, server_count, line, flags, has_path
):
    write_license(server_count)
    source = ["--config", write_settings(settings_path, line)] if line else ["--license=a.lic"]
    result = run_service(*source, *flags)
    assert result.exit_code == 0
    assert ("--etcd-program" in result.out) == has_path


def test_unit_has_etcd_path_if_service_would_find_another(run_service, tmp_path, monkeypatch):
    (newer := tmp_path / "newer").mkdir()
    (newer / "etcd").touch(0o755)
    monkeypatch.setenv("PATH", str(newer))
    assert f"--etcd-program {quote_for_unit(newer / 'etcd')}" in run_service("--license=a.lic").out


def test_reinstall_without_settings_file_resets_account_and_state_dir_with_warning(install):
    install("--user=pal", "--state-dir=custom")
    warnings = install("--user=pal").err
    assert "--state-dir" in warnings
    assert "--user" not in warnings
    assert "--user pal" in install().err


@pytest.mark.parametrize("old_port, exit_code", [(27000, 0), (27001, 2)])
def test_reinstall_accepts_busy_port_only_if_service_has_it(
    install, monkeypatch, old_port, exit_code
):
    install()
    monkeypatch.setattr(service_settings, "send_command", lambda *_: {"port": old_port})
    machine.open_listeners.side_effect = ConfigError("Port in use.")
    result = install()
    assert result.exit_code == exit_code
    assert ("Port in use." in result.err) == bool(exit_code)


def test_private_file_outside_license_directory_keeps_its_owner(install, linux_host, tmp_path):
    (options := tmp_path / "shared/acme.opt").parent.mkdir()
    options.touch(0o600)
    assert install("--user=pal", "--options", options).exit_code == 0
    assert options not in linux_host.owners


def test_unit_pins_default_state_dir_unless_settings_file_has_one(run_service, settings_path):
    ini = quote_for_unit(settings_path)
    assert f"{ini} --state-dir" in run_service("--config", write_settings(settings_path)).out
    write_settings(settings_path, "state-dir = custom")
    assert f"{ini}\n" in run_service("--config", settings_path).out


def test_unit_keeps_path_of_etcd_that_only_target_machine_has(run_service, tmp_path):
    result = run_service("--license=a.lic", "--etcd-program=elsewhere")
    assert str(tmp_path / "elsewhere") in result.out
    assert result.err == ""


@pytest.mark.parametrize(
    "installed_with, removed_with, warning_count",
    [
        ("--config=live.ini", "--config=staging.ini", 1),
        ("--license=a.lic", "--config=staging.ini", 1),
        ("--config=live.ini", "--license=b.lic", 1),
        ("--config=live.ini", "--state-dir=staging", 1),
        ("--config=live.ini", "--config=link.ini", 0),
        ("--config=live.ini", "--license=a.lic", 0),
        ("--license=.", "--license=a.lic", 0),
        ("--config=live.ini", "--name=palserver", 0),
    ],
)
def test_uninstall_warns_about_paths_of_another_service(
    run_service, installed_with, removed_with, warning_count
):
    Path("live.ini").write_text("[palserver]\nlicense = a.lic\n")
    Path("link.ini").symlink_to("live.ini")
    assert run_service("--install", installed_with).exit_code == 0
    result = run_service("--uninstall", removed_with)
    assert result.exit_code == 0
    assert result.err.count("Only --name selects") == warning_count
    assert systemd.read_installed("palserver") is None


def test_uninstall_warns_and_succeeds_although_settings_file_is_gone(run_service):
    Path("live.ini").write_text("[palserver]\nlicense = a.lic\n")
    run_service("--install", "--config=live.ini")
    Path("live.ini").unlink()
    result = run_service("--uninstall", "--config=staging.ini")
    assert result.exit_code == 0
    assert "staging.ini" in result.err

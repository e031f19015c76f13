"""The settings and next steps that ``palserver init`` produces."""

import os
import stat
import sys
from pathlib import Path

import pytest

from palclient.licenses.machine import EthernetHostId
from palserver.cli import init
from tests.support.fips import refuse_ed25519
from tests.support.simulated.configured_server import settings_from_flags, write_settings
from tests.support.systems import needs_posix

ALL_ADDRESSES = "0.0.0.0"  # noqa: S104 - nothing is bound


@pytest.fixture(autouse=True)
def _machine_named_lic1(monkeypatch):
    host_id = EthernetHostId(hostid="001122334455", interface="eth0", is_stable=True)
    monkeypatch.setattr(init, "machine_ids", lambda: (host_id,))
    monkeypatch.setattr(init, "resolve_local_addresses", {"lic1": ["192.0.2.7"]}.get)


def test_init_lists_files_and_next_steps(run_cli, tmp_path):
    result = run_cli("init", ".", "--name=lic1")
    for name in "server.pem", "request.json":
        assert str(tmp_path / name) in result.out
    for text in "request-lic1.json", "publisher", " palserver service --install --config":
        assert text in result.out
    assert ("--user palserver" in result.out) == (os.name != "nt")
    assert "--listen" not in result.out
    assert result.err == ""


def test_frozen_executable_suggests_its_own_path(run_cli, monkeypatch):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(sys, "executable", "/opt/acme/palserver")
    assert sys.executable in run_cli("init", ".", "--name=lic1").out


@pytest.mark.parametrize(
    "name, listen", [("lic2", ALL_ADDRESSES), ("127.0.0.1", None), ("LocalHost", None)]
)
def test_doubtful_name_warns_and_sets_listen_unless_loopback(run_cli, settings_path, name, listen):
    assert name in run_cli("init", ".", "--name", name).err
    assert settings_from_flags("--config", settings_path).listen == listen


@pytest.mark.parametrize(
    "name, line, has_flag",
    [("lic2", "", True), ("lic2", "listen = ::", False), ("lic1", "", False)],
)
def test_listen_flag_is_suggested_if_kept_settings_need_it(
    run_cli, settings_path, name, line, has_flag
):
    write_settings(settings_path, line)
    output = run_cli("init", ".", "--name", name).out
    assert "Kept" in output
    assert ("--listen" in output) == has_flag


def test_invalid_settings_file_causes_only_warning(run_cli, settings_path):
    write_settings(settings_path, "tll = 9")
    result = run_cli("init", ".", "--name=lic1")
    assert result.exit_code == 0
    assert "line 3" in result.err


@pytest.mark.parametrize("hostname, exit_code", [("lic1", 0), ("lic*", 2)])
def test_host_name_replaces_missing_host_id_only_if_unique(
    run_cli, monkeypatch, hostname, exit_code
):
    monkeypatch.setattr(init, "machine_ids", tuple)
    monkeypatch.setattr("socket.gethostname", lambda: hostname)
    result = run_cli("init", ".", "--name=lic1")
    assert result.exit_code == exit_code
    assert "Ethernet" in result.err


@needs_posix("umask")
def test_service_account_can_read_settings_despite_strict_umask(run_cli):
    previous_umask = os.umask(0o077)
    try:
        run_cli("init", "new", "--name=lic1")
        run_cli("init", "parent/new", "--name=lic1")
    finally:
        os.umask(previous_umask)
    for directory in ("new", "parent", "parent/new"):
        assert stat.S_IMODE(Path(directory).stat().st_mode) == 0o755
    assert stat.S_IMODE(Path("new/palserver.ini").stat().st_mode) == 0o644


@needs_posix("file modes")
@pytest.mark.parametrize("path", ["bin/../etc", "bin/..", "a/b/../../etc/new"])
def test_path_through_missing_directory_keeps_modes_of_existing_ones(run_cli, tmp_path, path):
    existing = [tmp_path, tmp_path / "etc"]
    for directory in existing:
        directory.mkdir(exist_ok=True)
        directory.chmod(0o700)
    assert run_cli("init", path, "--name=lic1").exit_code == 0
    assert Path(path, "palserver.ini").exists()
    assert [stat.S_IMODE(directory.stat().st_mode) for directory in existing] == [0o700, 0o700]


@pytest.mark.parametrize("port, message", [(0, "--port"), (27000, "request.json")])
def test_error_names_invalid_flag_or_unwritable_file(run_cli, port, message):
    Path("request.json").mkdir()
    assert message in run_cli("init", ".", "--name=lic1", "--port", port).err


def test_init_in_fips_mode_does_not_advise_replacing_key(run_cli, tmp_path, monkeypatch):
    run_cli("init", tmp_path, "--name", "lic1")
    refuse_ed25519(monkeypatch)
    exit_code, _, stderr = run_cli("init", tmp_path, "--name", "lic1")
    assert exit_code == 2
    assert "PyPI" in stderr
    assert "new key" not in stderr

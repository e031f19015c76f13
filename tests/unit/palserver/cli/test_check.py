"""What ``palserver check`` reports about access keys, license files, TLS and the disk."""

import sqlite3
from unittest.mock import Mock

import pytest

from palclient import secrecy
from palserver import cli
from palserver.config.files.access_keys import read_access_keys
from palserver.config.files.loader import load_files
from palserver.store.seat_file import SeatDatabase
from palserver.store.sqlite import DISK_WRITE_ALERT
from tests.support.simulated.server import SimulatedServer

LICENSE = "SERVER 127.0.0.1 ANY 27000\nVENDOR acme\nFEATURE A acme 1.0 permanent 1 SIGN=1\n"
ACCESS_KEY = "7c41" * 8


@pytest.fixture
def run_check(tmp_path, capsys, monkeypatch):
    """Return a function that runs ``palserver check``, and returns its exit code and output.

    The license directory is ``tmp_path``, which contains a valid a.lic.
    """
    # Forget the access keys that other tests have registered for redaction.
    monkeypatch.setattr(secrecy, "_registered_keys", ())
    (tmp_path / "a.lic").write_text(LICENSE)

    def run_check(*flags):
        path_flags = ["--license", str(tmp_path), "--state-dir", str(tmp_path / "state")]
        return cli.main(["check", *path_flags, *map(str, flags)]), "".join(capsys.readouterr())

    return run_check


@pytest.mark.parametrize(
    "line",
    [
        "=" * 20,
        "[design_department]",
        f";{ACCESS_KEY}",
        f"//{ACCESS_KEY}",
        f"{ACCESS_KEY},{ACCESS_KEY}",
        f"ann:{ACCESS_KEY}",
    ],
)
def test_suspicious_line_causes_warning_but_still_counts_as_key(run_check, tmp_path, line):
    """In an access key file, ``line`` looks like a heading, a comment or several fields."""
    keys_path = tmp_path / "keys"
    keys_path.write_text(f"# ours\n{ACCESS_KEY}\n{line}\n")
    exit_code, output = run_check("--access-keys", keys_path)
    assert exit_code == 0
    assert f"{keys_path}, line 3: this looks like" in output
    assert ACCESS_KEY not in output
    keys, _warnings = read_access_keys(keys_path)
    assert len(keys) == 2


@pytest.mark.usefixtures("run_check")
def test_ordinary_access_keys_cause_no_warning(tmp_path):
    keys_path = tmp_path / "keys"
    keys_path.write_text(f"{ACCESS_KEY}\nabc+DEF/ghi0123456789w==\ndesign-office-2027\n")
    _keys, warnings = read_access_keys(keys_path)
    assert warnings == []


def test_access_key_pasted_into_options_file_is_redacted(run_check, tmp_path):
    for name in ("keys", "acme.opt"):
        (tmp_path / name).write_text("design-office-2027\n")
    _, output = run_check("--access-keys", tmp_path / "keys")
    assert "acme.opt" in output
    assert "office" not in output


def test_check_reports_license_ignored_for_txt_extension(run_check, tmp_path):
    (tmp_path / "b.dat.txt").write_text(LICENSE)
    exit_code, output = run_check()
    assert exit_code == 0
    assert "b.dat.txt, line 1: This file is not read" in output

    # Without the only other license, the warning becomes an error.
    (tmp_path / "a.lic").unlink()
    exit_code, output = run_check()
    assert exit_code == 2
    assert "b.dat.txt is not read" in output


def test_oversized_license_directory_is_rejected_before_parsing(run_check, tmp_path):
    for number in range(6):
        with (tmp_path / f"{number}.dat").open("wb") as file:
            file.truncate(3 * 1024 * 1024)
    exit_code, output = run_check()
    assert exit_code == 2
    assert "together are larger than 16 MiB" in output


def test_check_warns_about_allow_plain_without_certificate(run_check):
    _, output = run_check()
    assert "TLS is off" not in output

    exit_code, output = run_check("--allow-plain")
    assert exit_code == 0
    assert "Warning: --allow-plain is set, but TLS is off" in output


def test_check_warns_about_access_keys_without_tls_or_proxy(run_check, tmp_path):
    keys_path = tmp_path / "keys"
    keys_path.write_text(f"{ACCESS_KEY}\n")
    _, output = run_check("--access-keys", keys_path)
    assert "sent without TLS" in output

    _, output = run_check("--access-keys", keys_path, "--trusted-proxy", "192.0.2.7")
    assert "without TLS" not in output


def test_check_warns_while_running_server_cannot_write_to_disk(tmp_path, monkeypatch):
    with SimulatedServer(tmp_path, "1.0 permanent 3") as server:
        server.start()
        assert (
            DISK_WRITE_ALERT.text not in server.run(server.admin.check([], load_files))["warnings"]
        )

        for method in ("write", "begin_term"):
            monkeypatch.setattr(SeatDatabase, method, Mock(side_effect=sqlite3.OperationalError))
        # The server discovers the fault when it tries to store a checkout.
        server.checkout("a")
        server.advance(0.25)
        assert DISK_WRITE_ALERT.text in server.run(server.admin.check([], load_files))["warnings"]

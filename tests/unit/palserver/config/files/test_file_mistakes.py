"""Stray lines among access keys, mangled passwords, and files that are passed over or too large."""

import io
import json
import sys

import pytest

from palclient import secrecy
from palserver import cli
from palserver.config.files.access_keys import read_access_keys
from palserver.state_dir.password import read_password

LICENSE = "SERVER 127.0.0.1 ANY 27000\nVENDOR acme\nFEATURE A acme 1.0 permanent 1 SIGN=1\n"
KEY = "7c41" * 8


@pytest.fixture
def check(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(secrecy, "_registered_keys", ())
    (tmp_path / "a.lic").write_text(LICENSE)

    def check(*flags):
        folders = ["--license", str(tmp_path), "--state-dir", str(tmp_path / "state")]
        return cli.main(["check", *folders, *map(str, flags)]), "".join(capsys.readouterr())

    return check


@pytest.mark.parametrize(
    "line", ["=" * 20, "[design_department]", f";{KEY}", f"//{KEY}", f"{KEY},{KEY}", f"ann:{KEY}"]
)
def test_a_stray_line_among_access_keys_is_named_and_stays_valid(check, tmp_path, line):
    (keys := tmp_path / "keys").write_text(f"# ours\n{KEY}\n{line}\n")
    code, told = check("--access-keys", keys)
    assert code == 0
    assert f"{keys}, line 3: this looks like" in told
    assert KEY not in told
    assert len(read_access_keys(keys)[0]) == 2


@pytest.mark.usefixtures("check")
def test_ordinary_keys_get_no_warning(tmp_path):
    (keys := tmp_path / "keys").write_text(f"{KEY}\nabc+DEF/ghi0123456789w==\ndesign-office-2027\n")
    assert read_access_keys(keys)[1] == []


def test_a_key_of_the_server_is_hidden_in_its_options_file(check, tmp_path):
    for name in ("keys", "acme.opt"):
        (tmp_path / name).write_text("design-office-2027\n")
    told = check("--access-keys", tmp_path / "keys")[1]
    assert "acme.opt" in told
    assert "office" not in told


def test_an_order_with_a_hidden_txt_is_named(check, tmp_path):
    (tmp_path / "b.dat.txt").write_text(LICENSE)
    code, told = check()
    assert code == 0
    assert "b.dat.txt, line 1: This file is not read" in told
    (tmp_path / "a.lic").unlink()
    code, told = check()
    assert code == 2
    assert "b.dat.txt is not read" in told


def test_a_huge_folder_is_refused_before_a_file_is_read(check, tmp_path):
    for number in range(6):
        with (tmp_path / f"{number}.dat").open("wb") as file:
            file.truncate(3 << 20)
    code, told = check()
    assert code == 2
    assert "together are larger than 16 MiB" in told


@pytest.fixture
def set_password(tmp_path, monkeypatch, capsys):
    def set_password(text):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(f"{text} \r\n".encode())))
        assert cli.main(["password", "--state-dir", str(tmp_path)]) == 0
        return capsys.readouterr().err

    return set_password


@pytest.mark.parametrize(
    "text, cause", [("sch?ne Gr??e", "PowerShell"), ('"one|two three"', "cmd"), ("who is it?", "")]
)
def test_a_password_that_a_shell_has_changed(set_password, text, cause):
    told = set_password(text)
    assert bool(told) == bool(cause)
    assert cause in told
    assert text not in told


@pytest.mark.parametrize(
    "content", ["[" * 200_000, json.dumps({"version": 1, "serial": 1e999})], ids=["deep", "endless"]
)
def test_a_damaged_password_can_be_set_again(set_password, tmp_path, content):
    (tmp_path / "password.json").write_text(content)
    set_password("a good long one")
    assert read_password(tmp_path).matches("a good long one")


def test_check_warns_of_allow_plain_without_a_certificate(check):
    assert "TLS is off" not in check()[1]
    code, told = check("--allow-plain")
    assert code == 0
    assert "Warning: --allow-plain is set, but TLS is off" in told


def test_check_warns_of_access_keys_without_tls_unless_a_proxy_provides_it(check, tmp_path):
    (keys := tmp_path / "keys").write_text(f"{KEY}\n")
    assert "sent without TLS" in check("--access-keys", keys)[1]
    assert "without TLS" not in check("--access-keys", keys, "--trusted-proxy", "192.0.2.7")[1]

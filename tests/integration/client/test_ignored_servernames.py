"""INI lines that were meant to select servers, but have no effect, are reported."""
# ruff: noqa: F811 - fixtures

import subprocess
import sys

import pytest

from palclient import (
    IniError,
    LeaseLost,
    NoServerReachable,
    ServerNameError,
    checkout,
    cli,
    find_servername,
)
from tests.support.fixtures.dialogs import environ, server, write_site_servername  # noqa: F401
from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment

THREE_LINES = "SERVERNAME=27000@lic1\nSERVERNAME=27000@lic2\nServerName = 27000@lic3\n"
TRIAD = "SERVERNAME=27000@lic1,27000@lic2,27000@lic3"


def write_user_file(tmp_path, text):
    path = tmp_path / "user/palclient.ini"
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    return path


@pytest.mark.parametrize(
    "text, lines, suggests_triad",
    [
        ("[License]\n" + THREE_LINES, [3, 4], True),
        (THREE_LINES, [1, 2, 3], True),
        ("[A]\nSERVERNAME=@a\n[a]\nSERVERNAME=@b\n", [4], False),
        ("[A]\nSERVERNAME=@a,@b,@c\nSERVERNAME=@d\nSERVERNAME=@e\n", [3, 4], False),
        ("SERVERNAME=@new\n", [1], False),
        ("SERVERNAME=@a\n[A]\nSERVERNAME=@a\n", [1], False),
        ("[A]\nSERVERNAME=@a\nSERVERNAME=@A\n[B]\nSERVERNAME=@a\n", [], False),
    ],
)
def test_each_ignored_line_is_reported_once(tmp_path, text, lines, suggests_triad):
    write_site_servername(tmp_path, "27000@old")
    path = write_user_file(tmp_path, text)
    config = find_servername()
    places = [message.partition(": This")[0] for message in config.ignored]
    assert places == [f"{path}, line {line}" for line in lines]
    assert (TRIAD in "".join(config.ignored)) == suggests_triad
    if lines:
        assert config.list_warnings() == list(config.ignored)


@pytest.mark.parametrize("value", ["", "<server>"])
def test_the_error_for_an_unusable_first_line_mentions_the_ignored_one(tmp_path, value):
    write_user_file(tmp_path, f"[License]\nSERVERNAME={value}\n{TRIAD}\n")
    with pytest.raises(ServerNameError, match="line 3: This SERVERNAME is ignored"):
        find_servername()


@pytest.mark.real
@pytest.mark.long
def test_the_warning_is_printed_once_and_does_not_raise(tmp_path, server):
    path = write_user_file(tmp_path, f"[A]\nSERVERNAME={server.start().servername}\nSERVERNAME=@b")
    program = "import palclient\nfor _ in 1, 2: palclient.checkout('F').checkin()"
    result = subprocess.run(
        [sys.executable, "-W", "error", "-c", program],
        env=clean_environment({"PALCLIENT_INI": str(path)}),
        capture_output=True,
        text=True,
        timeout=4 * WAIT_TIMEOUT_S,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    assert result.stderr.count("line 3: This SERVERNAME is ignored") == 1


@pytest.mark.real
@pytest.mark.long
def test_errors_mention_the_line_when_no_server_responds(tmp_path, server):
    write_site_servername(tmp_path, server.start("--ttl", "2").servername)
    write_user_file(tmp_path, "SERVERNAME=27000@new\n")
    with checkout("F") as lease:
        server.kill()
        with pytest.raises(NoServerReachable, match="line 1: This SERVERNAME is ignored"):
            checkout("F", timeout=0)
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        with pytest.raises(LeaseLost, match="line 1: This SERVERNAME is ignored"):
            lease.ensure_held()


@pytest.mark.parametrize(
    "text, advice",
    [
        ("SERVERNAME=lic1\nPORT=28000", "as in 28000@lic1."),
        ("ServerPort=x\nSERVERNAME=1@a,@b,@c", "as in PORT@b."),
        ("SERVERNAME=27000@lic1\nPORT=28000", ""),
        ("SERVERNAME=lic1\n[Database]\nPORT=5432", ""),
    ],
)
def test_config_mentions_a_port_key_next_to_a_server_without_a_port(tmp_path, capsys, text, advice):
    path = write_user_file(tmp_path, f"[License]\n{text}\n")
    assert cli.main(["config", "--ini", str(path)]) == 0
    printed = capsys.readouterr().err
    assert ("is ignored" in printed) == bool(advice)
    assert advice in printed
    assert find_servername(ini=path).ignored == ()


@pytest.mark.parametrize("start", [b"", b"\0", b"[Lic", b"\xff\xfe"])
def test_a_file_padded_with_nul_bytes_is_called_damaged(tmp_path, start):
    path = tmp_path / "client.ini"
    path.write_bytes(start + bytes(512))
    with pytest.raises(IniError, match=r"is damaged \(filled with NUL bytes\)"):
        find_servername(ini=path)


def test_nul_bytes_after_a_complete_setting_are_not_mistaken_for_utf_16(tmp_path):
    path = tmp_path / "client.ini"
    path.write_bytes(b"[A]\nSERVERNAME=@a\n" + bytes(512))
    with pytest.raises(IniError, match="line 3: found a NUL byte"):
        find_servername(ini=path)

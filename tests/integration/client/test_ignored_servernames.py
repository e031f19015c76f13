"""INI lines that were meant to select servers, but have no effect, are reported."""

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
from tests.support.fixtures.dialogs import write_site_servername
from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment

pytestmark = pytest.mark.usefixtures("dialog_environ")

THREE_SERVERNAME_LINES = "SERVERNAME=27000@lic1\nSERVERNAME=27000@lic2\nServerName = 27000@lic3\n"
COMBINED_SERVERNAME_LINE = "SERVERNAME=27000@lic1,27000@lic2,27000@lic3"


def write_user_ini(tmp_path, ini_text):
    path = tmp_path / "user/palclient.ini"
    path.parent.mkdir(exist_ok=True)
    path.write_text(ini_text)
    return path


@pytest.mark.parametrize(
    "ini_text, ignored_line_numbers, suggests_triad",
    [
        ("[License]\n" + THREE_SERVERNAME_LINES, [3, 4], True),
        (THREE_SERVERNAME_LINES, [1, 2, 3], True),
        ("[A]\nSERVERNAME=@a\n[a]\nSERVERNAME=@b\n", [4], False),
        ("[A]\nSERVERNAME=@a,@b,@c\nSERVERNAME=@d\nSERVERNAME=@e\n", [3, 4], False),
        ("SERVERNAME=@new\n", [1], False),
        ("SERVERNAME=@a\n[A]\nSERVERNAME=@a\n", [1], False),
        ("[A]\nSERVERNAME=@a\nSERVERNAME=@A\n[B]\nSERVERNAME=@a\n", [], False),
    ],
)
def test_each_ignored_servername_line_is_reported_once(
    tmp_path, ini_text, ignored_line_numbers, suggests_triad
):
    """Repeated lines, and lines outside a section, have no effect.

    If three lines name one server each, the warning suggests combining them.
    """
    write_site_servername(tmp_path, "27000@old")
    path = write_user_ini(tmp_path, ini_text)
    config = find_servername()
    locations = [message.partition(": This")[0] for message in config.ignored]
    assert locations == [f"{path}, line {line}" for line in ignored_line_numbers]
    assert (COMBINED_SERVERNAME_LINE in "".join(config.ignored)) == suggests_triad
    if ignored_line_numbers:
        assert config.list_warnings() == list(config.ignored)


@pytest.mark.parametrize("invalid_value", ["", "<server>"])
def test_invalid_servername_error_mentions_ignored_second_line(tmp_path, invalid_value):
    write_user_ini(tmp_path, f"[License]\nSERVERNAME={invalid_value}\n{COMBINED_SERVERNAME_LINE}\n")
    with pytest.raises(ServerNameError, match="line 3: This SERVERNAME is ignored"):
        find_servername()


@pytest.mark.real
@pytest.mark.long
def test_ignored_servername_warns_once_and_does_not_raise_under_w_error(tmp_path, server):
    path = write_user_ini(tmp_path, f"[A]\nSERVERNAME={server.start().servername}\nSERVERNAME=@b")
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
def test_connection_errors_mention_ignored_servername(tmp_path, server):
    write_site_servername(tmp_path, server.start("--ttl", "2").servername)
    # This line is ignored because it is outside a section.
    write_user_ini(tmp_path, "SERVERNAME=27000@new\n")
    with checkout("F") as lease:
        server.kill()
        with pytest.raises(NoServerReachable, match="line 1: This SERVERNAME is ignored"):
            checkout("F", timeout=0)
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        with pytest.raises(LeaseLost, match="line 1: This SERVERNAME is ignored"):
            lease.ensure_held()


@pytest.mark.parametrize(
    "ini_text, advice",
    [
        ("SERVERNAME=lic1\nPORT=28000", "as in 28000@lic1."),
        ("ServerPort=x\nSERVERNAME=1@a,@b,@c", "as in PORT@b."),
        ("SERVERNAME=27000@lic1\nPORT=28000", ""),
        ("SERVERNAME=lic1\n[Database]\nPORT=5432", ""),
    ],
)
def test_config_command_warns_of_port_key_if_servername_has_no_port(
    tmp_path, capsys, ini_text, advice
):
    """A separate PORT key has no effect. An empty ``advice`` means that no warning is expected."""
    path = write_user_ini(tmp_path, f"[License]\n{ini_text}\n")
    assert cli.main(["config", "--ini", str(path)]) == 0
    stderr = capsys.readouterr().err
    assert ("is ignored" in stderr) == bool(advice)
    assert advice in stderr
    assert find_servername(ini=path).ignored == ()


@pytest.mark.parametrize("prefix", [b"", b"\0", b"[Lic", b"\xff\xfe"])
def test_nul_filled_ini_is_reported_as_damaged(tmp_path, prefix):
    path = tmp_path / "client.ini"
    path.write_bytes(prefix + bytes(512))
    with pytest.raises(IniError, match=r"is damaged \(filled with NUL bytes\)"):
        find_servername(ini=path)


def test_nul_bytes_after_valid_setting_are_not_mistaken_for_utf_16(tmp_path):
    path = tmp_path / "client.ini"
    path.write_bytes(b"[A]\nSERVERNAME=@a\n" + bytes(512))
    with pytest.raises(IniError, match="line 3: found a NUL byte"):
        find_servername(ini=path)

"""Text from a Latin-1 system arrives whole in UTF-8 mode, which is Python 3.15's default."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes.children import PythonProcess

pytestmark = [
    pytest.mark.real,
    pytest.mark.long(each_python=True),
    pytest.mark.skipif(
        sys.platform != "linux"
        or not shutil.which("localedef")
        or not Path("/usr/share/i18n/locales/de_DE").exists(),
        reason="needs glibc's locale sources",
    ),
]

SHOW_ERROR = """
from palclient.errors import PalError
from palserver.install import account, systemd
try:
    {call}
except PalError as error:
    print(ascii(str(error)))
"""


@pytest.fixture(scope="module")
def latin1_environment(tmp_path_factory):
    directory = tmp_path_factory.mktemp("locales")
    command = ["localedef", "-i", "de_DE", "-f", "ISO-8859-1", directory / "de_DE"]
    subprocess.run(command, check=True, timeout=120)
    return {"LOCPATH": str(directory), "LC_ALL": "de_DE", "PYTHONUTF8": "1"}


def run_python(program, environment):
    with PythonProcess(program, environment=environment) as child:
        assert child.wait_for_exit() == 0, child.stderr
    return child.stdout_lines[-1]


@pytest.mark.parametrize("encoding", ["latin-1", "utf-8"])
def test_user_name_arrives_whole(latin1_environment, encoding):
    program = """
from palclient.client.arguments import get_process_holder
print(ascii(get_process_holder().user))
"""
    name = os.fsdecode("jörg".encode(encoding))
    assert run_python(program, latin1_environment | {"USER": name}) == ascii("jörg")


def test_names_that_an_administrator_types_arrive_whole(latin1_environment):
    program = r"""
import os
from palserver.cli import build_parser
user, host = os.fsdecode(b"j\xf6rg"), os.fsdecode(b"b\xfcro")
remove = build_parser().parse_args(["remove", "X", user, host])
events = build_parser().parse_args(["events", "--user", user])
print(ascii([remove.user, remove.host, events.user]))
"""
    assert run_python(program, latin1_environment) == ascii(["jörg", "büro", "jörg"])


@pytest.mark.parametrize(
    "command, call",
    [
        ("useradd", "account._is_root = lambda: True; account.ensure_account('no-such-account')"),
        ("systemctl", "systemd._systemctl('daemon-reload')"),
    ],
)
def test_localized_error_of_system_command_is_shown(latin1_environment, tmp_path, command, call):
    (tmp_path / command).write_text("#!/bin/sh\necho ungültig >&2\nexit 1\n", "latin-1")
    (tmp_path / command).chmod(0o755)
    environment = latin1_environment | {"PATH": str(tmp_path)}
    assert r"ung\xfcltig" in run_python(SHOW_ERROR.format(call=call), environment)

"""A result does not depend on an earlier failure, on how the suite was started, or on by whom."""

import shutil
import subprocess
import sys

import pytest

from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment

SHARING = """
import pytest

@pytest.fixture(scope="module")
def seats():
    return []

def test_leaves_a_seat(seats):
    seats.append("left")
    assert False

def test_finds_none(seats):
    assert not seats
    seats.append("kept")

def test_shares_again(seats):
    assert seats == ["kept"]
"""
HANGUP = """
import signal, subprocess

def test_only_a_child_ends():
    assert subprocess.run(["sh", "-c", "kill -HUP $$"]).returncode == -signal.SIGHUP
    signal.raise_signal(signal.SIGHUP)
"""
WRITING = """
import os, subprocess, sys

WRITE = '''
import pathlib, platformdirs
from palclient.directories import find_state_directory
folders = [platformdirs.user_config_path(), platformdirs.user_data_path(), pathlib.Path.home()]
for folder in [*folders, find_state_directory("palclient")]:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "left").touch()
'''
exec(WRITE)  # during the collection

def test_a_child_writes():
    subprocess.run([sys.executable, "-c", WRITE], check=True)
"""
LEAVING = """
import platformdirs
from palclient.directories import find_state_directory

def test_finds_no_file_and_leaves_some():
    for folder in find_state_directory("palclient"), platformdirs.user_config_path("palclient"):
        folder.mkdir(parents=True)
        (folder / "left").touch()
"""


def run_suite(folder, source, *through, **environment):
    """Run tests with the hooks of this suite; return the output."""
    (folder / "test_inner.py").write_text(source)
    return subprocess.run(
        [*through, sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest"],
        cwd=folder,
        env=clean_environment({"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **environment}),
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    ).stdout


def test_shared_fixtures_are_new_after_a_failure(tmp_path):
    """One failure causes no other."""
    assert "1 failed, 2 passed" in run_suite(tmp_path, SHARING)


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere the two folders are one")
def test_a_module_finds_no_file_of_an_earlier_one(tmp_path):
    (tmp_path / "test_earlier.py").write_text(LEAVING)
    assert "2 passed" in run_suite(tmp_path, LEAVING)


@pytest.mark.skipif(
    sys.platform == "win32" or not shutil.which("nohup"), reason="needs SIGHUP of POSIX"
)
def test_children_do_not_inherit_nohup(tmp_path):
    """The suite itself still survives a hangup."""
    assert "1 passed" in run_suite(tmp_path, HANGUP, "nohup")


def test_nothing_is_written_to_the_home_of_the_developer(tmp_path):
    """Whichever variables name its folders. The home that the tests get instead is removed."""
    (home := tmp_path / "home").mkdir()
    names = ["HOME", "USERPROFILE", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME", "TMPDIR"]
    places = dict.fromkeys([*names, "WIN_PD_OVERRIDE_LOCAL_APPDATA"], str(home))
    assert "1 passed" in run_suite(tmp_path, WRITING, **places)
    assert not list(home.iterdir())

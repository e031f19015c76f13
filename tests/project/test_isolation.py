"""Test results do not depend on earlier failures, on nohup, or on the developer's files."""

import shutil
import subprocess
import sys

import pytest

from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment

SHARED_FIXTURE_TESTS = """
import pytest

@pytest.fixture(scope="module")
def seats():
    return []

def test_fails_and_leaks_seat(seats):
    seats.append("leaked")
    assert False

def test_gets_fresh_fixture(seats):
    assert not seats
    seats.append("shared")

def test_shares_fixture_again(seats):
    assert seats == ["shared"]
"""
SIGHUP_TEST = """
import signal, subprocess

def test_sighup_kills_child_but_not_pytest():
    assert subprocess.run(["sh", "-c", "kill -HUP $$"]).returncode == -signal.SIGHUP
    signal.raise_signal(signal.SIGHUP)
"""
HOME_WRITING_TEST = """
import os, subprocess, sys

WRITE = '''
import pathlib, platformdirs
from palclient.platforms.directories import find_state_directory
paths = [platformdirs.user_config_path(), platformdirs.user_data_path(), pathlib.Path.home()]
for path in [*paths, find_state_directory("palclient")]:
    path.mkdir(parents=True, exist_ok=True)
    (path / "left").touch()
'''
exec(WRITE)  # during the collection

def test_child_process_writes():
    subprocess.run([sys.executable, "-c", WRITE], check=True)
"""
ENVIRONMENT_TEST = """
import os

def test_only_option_of_suite_is_inherited():
    assert [name for name in os.environ if os.environ[name] == "inherited"] == ["PALCLIENT_REWRITE"]
"""
USER_DIRECTORY_TEST = """
import platformdirs
from palclient.platforms.directories import find_state_directory

def test_user_directories_do_not_exist_yet():
    for path in find_state_directory("palclient"), platformdirs.user_config_path("palclient"):
        path.mkdir(parents=True)
        (path / "left").touch()
"""


def run_pytest(directory, source, *command_prefix, **environment):
    """Run ``source`` as a test module with this suite's conftest, and return pytest's output."""
    (directory / "test_inner.py").write_text(source)
    return subprocess.run(
        [*command_prefix, sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest"],
        cwd=directory,
        env=clean_environment({"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **environment}),
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_S,
        check=False,
    ).stdout


def test_module_scoped_fixture_is_recreated_after_failure(tmp_path):
    """The first inner test pollutes a shared fixture and fails. The other two must still pass."""
    assert "1 failed, 2 passed" in run_pytest(tmp_path, SHARED_FIXTURE_TESTS)


@pytest.mark.long(each_python=True)
@pytest.mark.skipif(sys.platform != "linux", reason="needs separate state and config directories")
def test_each_test_module_gets_empty_user_directories(tmp_path):
    """Both modules create the user's state and config directories, and fail if they exist."""
    (tmp_path / "test_earlier.py").write_text(USER_DIRECTORY_TEST)
    assert "2 passed" in run_pytest(tmp_path, USER_DIRECTORY_TEST)


@pytest.mark.skipif(
    sys.platform == "win32" or not shutil.which("nohup"), reason="needs SIGHUP of POSIX"
)
def test_children_do_not_inherit_nohup(tmp_path):
    """Under nohup, SIGHUP must still kill a test's child process, but not pytest itself."""
    assert "1 passed" in run_pytest(tmp_path, SIGHUP_TEST, "nohup")


@pytest.mark.long(each_python=True)
def test_suite_leaves_no_files_in_real_home_directory(tmp_path):
    """The inner test writes to every user directory. Its temporary home must be deleted too."""
    (home := tmp_path / "home").mkdir()
    names = ["HOME", "USERPROFILE", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME", "TMPDIR"]
    environment = dict.fromkeys([*names, "WIN_PD_OVERRIDE_LOCAL_APPDATA"], str(home))
    assert "1 passed" in run_pytest(tmp_path, HOME_WRITING_TEST, **environment)
    assert not list(home.iterdir())


@pytest.mark.long(each_python=True)
def test_settings_of_developer_are_hidden_from_tests(tmp_path):
    names = ["http_proxy", "ALL_PROXY", "NO_COLOR", "COLUMNS", "PALCLIENT_TLS", "LM_LICENSE_FILE"]
    environment = dict.fromkeys([*names, "PALCLIENT_REWRITE"], "inherited")
    assert "1 passed" in run_pytest(tmp_path, ENVIRONMENT_TEST, **environment)


@pytest.mark.long(each_python=True)
def test_temporary_paths_are_not_glob_patterns(tmp_path):
    (directory := tmp_path / "scratch [1]").mkdir()
    source = "import glob, tempfile\ndef test_matches(): assert glob.glob(tempfile.gettempdir())"
    output = run_pytest(tmp_path, source, TMPDIR=str(directory))
    assert "1 passed" in output


@pytest.mark.long(each_python=True)
def test_nested_pytest_stays_in_temporary_directory_of_this_run(tmp_path):
    source = "import os\ndef test_path(tmp_path): assert tmp_path.is_relative_to(os.environ['RUN'])"
    assert "1 passed" in run_pytest(tmp_path, source, RUN=str(tmp_path.parent))

"""Under a profiler, tracer or debugger, the INI file is still found beside the script."""

import subprocess
import sys

import pytest

from tests.support.processes.children import WAIT_TIMEOUT_S, clean_environment

PRINT_SERVERNAME_SCRIPT = """
import os, sys, threading
sys.settrace(None), sys.setprofile(None)  # tracing the imports would be slow
from palclient import find_servername
sys.argv.clear()
os.chdir("..")
thread = threading.Thread(target=lambda: print("found", find_servername().servername, flush=True))
thread.start()
thread.join()
os._exit(0)
"""


@pytest.mark.parametrize(
    "command",
    [
        "cProfile sketch/app.py",
        "cProfile -m sketch.app",
        "profile sketch/app.py",
        "trace --listfuncs sketch/app.py",
        "pdb -c continue sketch/app.py",
    ],
)
def test_ini_next_to_script_is_found_under_profiler_or_debugger(tmp_path, command):
    """These tools run the script by a relative path, and it then changes its working directory."""
    (tmp_path / "sketch").mkdir()
    (tmp_path / "sketch/app.py").write_text(PRINT_SERVERNAME_SCRIPT)
    (tmp_path / "sketch/palclient.ini").write_text("[License]\nSERVERNAME=27000@beside\n")
    # palclient finds the initial working directory in sys.path. `trace` removes that entry, so
    # palclient then relies on PWD, which a shell would set.
    environment = {"PWD": str(tmp_path)} if command.startswith("trace") else {}
    result = subprocess.run(
        [sys.executable, "-W", "ignore", "-m", *command.split()],
        cwd=tmp_path,
        env=clean_environment(environment),
        input="",
        capture_output=True,
        text=True,
        timeout=4 * WAIT_TIMEOUT_S,
        check=False,
    )
    assert "found 27000@beside" in result.stdout, result.stderr


def write_ini_and_run_python(tmp_path, *arguments, environment=None, stdin=""):
    """Write an INI file with SERVERNAME 27000@beside to ``tmp_path``, then run the interpreter."""
    (tmp_path / "palclient.ini").write_text("[License]\nSERVERNAME=27000@beside\n")
    return subprocess.run(
        [sys.executable, *map(str, arguments)],
        env=clean_environment(environment or {}),
        input=stdin,
        capture_output=True,
        text=True,
        timeout=4 * WAIT_TIMEOUT_S,
        check=False,
    )


def test_ini_next_to_script_is_found_after_main_thread_exits(tmp_path):
    (tmp_path / "app.py").write_text(
        "import threading, palclient\n"
        "def work():\n"
        "    threading.main_thread().join()\n"
        "    print(palclient.find_servername().servername)\n"
        "threading.Thread(target=work).start()\n"
    )
    result = write_ini_and_run_python(tmp_path, tmp_path / "app.py")
    assert result.stdout == "27000@beside\n", result.stderr


def test_ini_next_to_pythonstartup_file_is_ignored(tmp_path):
    """An interactive session's startup file must not be mistaken for the application's script."""
    (tmp_path / "startup.py").write_text("import palclient\n")
    result = write_ini_and_run_python(
        tmp_path,
        "-i",
        environment={"PYTHONSTARTUP": str(tmp_path / "startup.py")},
        stdin="palclient.find_servername()\n",
    )
    assert "SERVERNAME is not set" in result.stderr

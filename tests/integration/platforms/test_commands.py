"""How ``exec`` finds, starts and ends a command; and output that nobody reads."""

import json
import os
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from palclient.cli.exec import ChildProcess
from palclient.platforms.processes import ProcessTree, terminate_tree
from palclient.platforms.windows.commands import quote_for_batch
from tests.support.processes.children import (
    WAIT_TIMEOUT_S,
    PythonProcess,
    clean_environment,
    wait_until,
)
from tests.support.processes.windows_events import CTRL_C, send_console_event
from tests.support.systems import IS_WINDOWS, needs_posix, skip_on_wine, windows_only

pytestmark = pytest.mark.real

# It reports on a connection, whose end is its own end, and the reverse.
SOLVER = """
import os, select, signal, socket, sys, time
def save(*_):
    link.send(b"asked")
    if sys.argv[2] == "obeys":
        time.sleep(0.3)
        link.send(b", saved")
        link.close()
        sys.exit()
for number in (signal.SIGINT, getattr(signal, "SIGBREAK", signal.SIGTERM)):
    signal.signal(number, save)
link = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
link.send(b"%d\\n" % os.getpid())
while not select.select([link], [], [], 0.05)[0]:
    pass
"""


@pytest.fixture
def start_solver(tmp_path):
    """Start the solver from a script of the shell; return the tree, its pid, and what it says."""
    with ExitStack() as stack:

        def start(manner, script="{}\necho done"):
            server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            server.settimeout(WAIT_TIMEOUT_S)
            (tmp_path / "solver.py").write_text(SOLVER)
            line = (
                f'"{sys.executable}" "{tmp_path / "solver.py"}" {server.getsockname()[1]} {manner}'
            )
            batch = tmp_path / "solver.bat"
            batch.write_text(script.format(line))
            tree = ProcessTree([str(batch)] if IS_WINDOWS else ["sh", str(batch)])
            stack.enter_context(tree.root)
            stack.callback(tree.kill)
            link = stack.enter_context(server.accept()[0])
            link.settimeout(WAIT_TIMEOUT_S)
            said = stack.enter_context(link.makefile("rb"))
            return tree, int(said.readline()), said

        yield start


@pytest.mark.parametrize(
    "script",
    [
        "{}\necho done",
        pytest.param('start "" /b {}', marks=windows_only),
        pytest.param("env -i {}; echo done", marks=needs_posix("env")),
        pytest.param(
            "(setsid {} &); sleep 45",
            marks=pytest.mark.skipif(sys.platform != "linux", reason="Linux only: /proc"),
        ),
    ],
)
def test_a_solver_that_goes_on_is_killed(start_solver, script):
    """Also one whose parent has ended, or that has an environment of its own."""
    tree, _, said = start_solver("ignores", script)
    terminate_tree(tree, 0.2)
    assert not tree.is_running()
    with suppress(ConnectionResetError):
        assert said.read() in {b"", b"asked"}


@skip_on_wine("no console carries Ctrl-Break")
def test_a_solver_has_time_to_save_although_its_shell_has_ended(start_solver):
    """The grace period is that of the whole tree."""
    tree, _, said = start_solver("obeys")
    terminate_tree(tree, WAIT_TIMEOUT_S)
    assert said.read() == b"asked, saved"


@windows_only
def test_a_command_that_can_be_stopped_still_gets_ctrl_c(start_solver):
    """A new process group ignores it by default."""
    _, pid, said = start_solver("obeys")
    send_console_event(pid, CTRL_C)
    assert said.read() == b"asked, saved"


@windows_only
def test_a_window_is_asked_to_close(tmp_path):
    """The program ends by itself."""
    shown = tmp_path / "shown"
    program = (
        f"import os, tkinter; w = tkinter.Tk(); w.update(); os.mkdir({str(shown)!r}); w.mainloop()"
    )
    tree = ProcessTree([str(Path(sys.executable).with_name("pythonw.exe")), "-c", program])
    try:
        wait_until(shown.exists, "the window is shown")
    finally:
        terminate_tree(tree, WAIT_TIMEOUT_S)
    assert tree.root.wait() == 0


@windows_only
@pytest.mark.parametrize("may_stop", [False, True])
def test_the_code_of_a_crash_is_passed_on(may_stop):
    """It does not fit the C long that ``sys.exit`` takes."""
    crash = [sys.executable, "-c", "import os; os._exit(0xC0000005 - 2**32)"]
    run = f"ChildProcess({crash}, may_stop={may_stop}).run()"
    program = f"import sys; from palclient.cli.exec import ChildProcess; sys.exit({run})"
    with PythonProcess(program) as child:
        assert child.wait_for_exit() == 0xC0000005


@pytest.mark.parametrize("name", ["no-such-program", "no-such-job.cmd"])
def test_a_missing_command_gives_127_also_if_it_may_be_stopped(name, capfd, monkeypatch):
    """On Windows another process starts it then."""
    # A folder on the PATH that the user cannot enter would turn the error into 126.
    readable = [folder for folder in os.get_exec_path() if os.access(folder, os.X_OK)]
    monkeypatch.setenv("PATH", os.pathsep.join(readable))
    assert ChildProcess([name], may_stop=True).run() == 127
    assert f"palclient: {name}: " in capfd.readouterr().err


@windows_only
@pytest.mark.parametrize(
    "name, words",
    [
        ("job", ["a b", "", "R&D", "x|y>z", 'say "hi" & exit 9', "a^b", "!OS!", "k=1,2;3"]),
        (r"my jobs\job", ["C:\\my data\\", "/fast", "é"]),
        pytest.param("JOB.CMD", ["%OS%", "100%"], marks=skip_on_wine("cmd.exe expands % twice")),
    ],
)
def test_a_batch_file_is_found_and_its_arguments_stay_text(
    name, words, tmp_path, monkeypatch, capfd
):
    """By PATH and PATHEXT."""
    folder = tmp_path / "my jobs"
    folder.mkdir()
    show = "import json, sys; print(json.dumps(sys.argv[1:]))"
    (folder / "job.cmd").write_text(f'@"{sys.executable}" -c "{show}" %*\n@exit /b 7\n')
    monkeypatch.setenv("PATH", str(folder), prepend=os.pathsep)
    monkeypatch.chdir(tmp_path)
    assert ChildProcess([name, *words]).run() == 7
    assert json.loads(capfd.readouterr().out) == words


def test_quotes_do_not_suffice_for_percent_signs_and_line_breaks():
    """cmd.exe would expand the first, and drop all after the second."""
    assert quote_for_batch("%OS%") == '"%%cd:~,%OS%%cd:~,%"'
    with pytest.raises(OSError, match="line break"):
        quote_for_batch("a\nb")


def test_a_last_backslash_does_not_escape_the_quote_that_a_batch_file_adds():
    """Otherwise ``solver "%~1" %2`` would get one argument."""
    assert quote_for_batch("C:\\data\\") == r'"C:\data\\"'


@pytest.mark.parametrize("words", [["--print-completion", "bash"], ["license", "hostid", "--json"]])
def test_a_closed_pipe_ends_a_command_in_silence(words):
    """Windows reports it as an invalid argument."""
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        done = subprocess.run(
            [sys.executable, "-m", "palclient", *words],
            stdout=pipe,
            stderr=subprocess.PIPE,
            env=clean_environment({"PYTHONUNBUFFERED": ""}),
            check=False,
        )
    assert done.returncode == 1
    assert done.stderr == b""

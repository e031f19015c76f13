"""How ``palclient exec`` finds, starts and terminates a command, and closed output pipes."""

import json
import os
import shlex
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

# Reports its progress over a socket. It exits when the socket closes, and vice versa.
SOLVER_PROGRAM = """
import os, select, signal, socket, sys, time
def save(*_):
    connection.send(b"asked")
    if sys.argv[2] == "obeys":
        time.sleep(0.3)
        connection.send(b", saved")
        connection.close()
        sys.exit()
for signum in (signal.SIGINT, getattr(signal, "SIGBREAK", signal.SIGTERM)):
    signal.signal(signum, save)
connection = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
connection.send(b"%d\\n" % os.getpid())
while not select.select([connection], [], [], 0.05)[0]:
    pass
"""


@pytest.fixture
def start_solver(tmp_path):
    """Return a function that starts a long-running solver process from a shell script.

    The solver "obeys" or "ignores" termination signals. The function returns the process tree, the
    solver's PID, and a stream of the solver's output.
    """
    with ExitStack() as stack:

        def start_from_script(signal_behavior, script="{}\necho done"):
            """Run the solver from a shell script, in which ``{}`` stands for its command line.

            Return the process tree, the solver's PID, and a stream of its output.
            """
            server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            server.settimeout(WAIT_TIMEOUT_S)
            (tmp_path / "solver.py").write_text(SOLVER_PROGRAM)
            port = server.getsockname()[1]
            command = [sys.executable, str(tmp_path / "solver.py"), str(port), signal_behavior]
            command_line = subprocess.list2cmdline(command) if IS_WINDOWS else shlex.join(command)
            script_path = tmp_path / "solver.bat"
            script_path.write_text(script.format(command_line))

            tree = ProcessTree([str(script_path)] if IS_WINDOWS else ["sh", str(script_path)])
            stack.enter_context(tree.root)
            stack.callback(tree.kill)

            # The solver connects back, and sends its PID as the first line.
            connection = stack.enter_context(server.accept()[0])
            connection.settimeout(WAIT_TIMEOUT_S)
            solver_output = stack.enter_context(connection.makefile("rb"))
            return tree, int(solver_output.readline()), solver_output

        yield start_from_script


@pytest.mark.long(each_python=True)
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
def test_terminate_tree_kills_descendant_that_ignores_signal(start_solver, script):
    """This includes a process whose parent has exited, or whose environment was cleared."""
    tree, _, solver_output = start_solver("ignores", script)
    terminate_tree(tree, grace_s=0.2)
    assert not tree.is_running()
    # read() returns only once the solver is dead. It writes "asked" when it gets the signal.
    with suppress(ConnectionResetError):
        assert solver_output.read() in {b"", b"asked"}


@pytest.mark.long(each_python=True)
@skip_on_wine("no console carries Ctrl-Break")
def test_terminate_tree_lets_descendant_save_after_its_shell_exits(start_solver):
    """The solver writes "asked" when it gets the signal, and ", saved" 0.3 s later."""
    tree, _, solver_output = start_solver("obeys")
    terminate_tree(tree, grace_s=WAIT_TIMEOUT_S)
    assert solver_output.read() == b"asked, saved"


@windows_only
def test_command_in_process_tree_receives_ctrl_c(start_solver):
    """On Windows, a new process group ignores Ctrl-C by default."""
    _, pid, solver_output = start_solver("obeys")
    send_console_event(pid, CTRL_C)
    # The solver's signal handler writes this.
    assert solver_output.read() == b"asked, saved"


@windows_only
def test_terminate_tree_closes_gui_window_gracefully(tmp_path):
    marker = tmp_path / "shown"
    program = (
        f"import os, tkinter; w = tkinter.Tk(); w.update(); os.mkdir({str(marker)!r}); w.mainloop()"
    )
    tree = ProcessTree([str(Path(sys.executable).with_name("pythonw.exe")), "-c", program])
    try:
        wait_until(marker.exists, "the window is shown")
    finally:
        terminate_tree(tree, grace_s=WAIT_TIMEOUT_S)
    assert tree.root.wait() == 0


@windows_only
@pytest.mark.parametrize("may_stop", [False, True])
def test_exec_propagates_windows_crash_exit_code(may_stop):
    """0xC0000005 (access violation) does not fit the C long that ``sys.exit`` takes."""
    crash = [sys.executable, "-c", "import os; os._exit(0xC0000005 - 2**32)"]
    run = f"ChildProcess({crash}, may_stop={may_stop}).run()"
    program = f"import sys; from palclient.cli.exec import ChildProcess; sys.exit({run})"
    with PythonProcess(program) as child:
        assert child.wait_for_exit() == 0xC0000005


@pytest.mark.parametrize("name", ["no-such-program", "no-such-job.cmd"])
def test_missing_stoppable_command_exits_with_127(name, capfd, monkeypatch):
    """On Windows, ``may_stop=True`` starts the command through an intermediate process."""
    # An inaccessible directory on the PATH would turn the exit code into 126.
    readable = [directory for directory in os.get_exec_path() if os.access(directory, os.X_OK)]
    monkeypatch.setenv("PATH", os.pathsep.join(readable))
    assert ChildProcess([name], may_stop=True).run() == 127
    assert f"palclient: {name}: " in capfd.readouterr().err


@windows_only
@pytest.mark.parametrize(
    "name, arguments",
    [
        ("job", ["a b", "", "R&D", "x|y>z", 'say "hi" & exit 9', "a^b", "!OS!", "k=1,2;3"]),
        (r"my jobs\job", ["C:\\my data\\", "/fast", "é"]),
        pytest.param("JOB.CMD", ["%OS%", "100%"], marks=skip_on_wine("cmd.exe expands % twice")),
    ],
)
def test_batch_file_is_found_and_receives_arguments_verbatim(
    name, arguments, tmp_path, monkeypatch, capfd
):
    """The lookup uses PATH and PATHEXT, and cmd.exe must not interpret special characters."""
    directory = tmp_path / "my jobs"
    directory.mkdir()
    print_arguments = "import json, sys; print(json.dumps(sys.argv[1:]))"
    (directory / "job.cmd").write_text(
        f'@"{sys.executable}" -c "{print_arguments}" %*\n@exit /b 7\n'
    )
    monkeypatch.setenv("PATH", str(directory), prepend=os.pathsep)
    monkeypatch.chdir(tmp_path)

    assert ChildProcess([name, *arguments]).run() == 7
    assert json.loads(capfd.readouterr().out) == arguments


def test_quote_for_batch_escapes_percent_and_rejects_line_break():
    """Even within quotes, cmd.exe expands %NAME% and drops everything after a line break."""
    assert quote_for_batch("%OS%") == '"%%cd:~,%OS%%cd:~,%"'
    with pytest.raises(OSError, match="line break"):
        quote_for_batch("a\nb")


def test_quote_for_batch_doubles_trailing_backslash():
    """Otherwise it would escape the closing quote in ``solver "%~1" %2``, merging the arguments."""
    assert quote_for_batch("C:\\data\\") == r'"C:\data\\"'


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize(
    "arguments", [["--print-completion", "bash"], ["license", "hostid", "--json"]]
)
def test_cli_exits_without_traceback_when_stdout_pipe_is_closed(arguments):
    """Windows reports a closed pipe as EINVAL instead of EPIPE."""
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        result = subprocess.run(
            [sys.executable, "-m", "palclient", *arguments],
            stdout=pipe,
            stderr=subprocess.PIPE,
            env=clean_environment({"PYTHONUNBUFFERED": ""}),
            check=False,
        )
    assert result.returncode == 1
    assert result.stderr == b""

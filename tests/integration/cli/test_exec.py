"""Test ``palclient exec``: exit codes, signals, and the loss of the seat."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from fakeserver import FakeTriad
from palclient import Lost, Reacquired, Recovered, Resumed, Suspect, cli
from palclient.cli.exec import ChildProcess, make_loss_listener
from palclient.cli.exit_codes import ExitCode
from palclient.core.leases.lease_table import STALLED_REASON, UNCONFIRMED_REASON
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    WAIT_FOR_STDIN_CODE,
    WAIT_TIMEOUT_S,
    PythonProcess,
    wait_until,
)
from tests.support.processes.servers import ServerProcess
from tests.support.releases import home_environment
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster

pytestmark = pytest.mark.real

needs_signals = pytest.mark.skipif(
    sys.platform == "win32", reason="Windows has no signals that one process sends another"
)
CLI_MAIN_CODE = "import sys; from palclient.cli import main; sys.exit(main())"
WAIT_FOR_INPUT_CODE = "import sys; print('running', flush=True); sys.stdin.readline()"
# Terminals send SIGINT, batch systems all of them.
SIGNALS = [
    getattr(signal, name)
    for name in "SIGTERM SIGHUP SIGUSR1 SIGUSR2 SIGXCPU SIGALRM SIGINT".split()
    if hasattr(signal, name)
]
PRINT_SIGNALS_CODE = f"""
import os, signal, sys
# print() fails in a signal handler that has interrupted another print().
def report(number, frame):
    os.write(1, b"got %b\\n" % signal.Signals(number).name.encode())

for number in {[*map(int, SIGNALS)]}:
    signal.signal(number, report)
os.write(1, b"running\\n")
{WAIT_FOR_STDIN_CODE}
sys.exit(7)
"""


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """A healthy triad, shared by tests that return every seat."""
    with FakeTriad(features={"X": 2}, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


def seats_in_use(triad: FakeTriad) -> int:
    return int(triad.usage()["features"][0]["in_use"])


def python_command(program: str) -> list[str]:
    """Return the trailing arguments that make ``palclient exec`` run Python source code."""
    return ["--", sys.executable, "-c", program]


def test_exec_holds_seats_while_command_runs_and_returns_its_exit_code(
    triad: FakeTriad,
) -> None:
    command = python_command("print('running', flush=True); import sys; sys.exit(int(input()))")
    with PythonProcess(
        CLI_MAIN_CODE, "exec", "X", "--count", "2", "--servers", triad.servername, *command
    ) as child:
        child.wait_for_line("running")
        assert seats_in_use(triad) == 2
        child.send_line("41")
        assert child.wait_for_exit() == 41
        assert child.stderr == ""
        assert seats_in_use(triad) == 0


@pytest.mark.parametrize("is_feature_last", [False, True])
def test_arguments_after_double_dash_are_passed_to_command(
    is_feature_last: bool,  # noqa: FBT001 - a column of the table
    triad: FakeTriad,
    capfd: pytest.CaptureFixture[str],
) -> None:
    """This includes exec's own options, and another ``--`` as in ``git checkout -- file``."""
    arguments = ["--wait", "1", "--json", "--", "--count", "a b"]
    command = [sys.executable, "-c", "import sys; print(sys.argv[1:])", *arguments]
    exec_arguments = (
        ["--servers", triad.servername, "X"]
        if is_feature_last
        else ["X", "--servers", triad.servername]
    )
    assert cli.main(["exec", *exec_arguments, "--", *command]) == 0
    assert capfd.readouterr().out == f"{arguments}{os.linesep}"


# 126 and 127 have the same meaning as in a shell.
FAILURE_CASES: list[tuple[list[str], int, str]] = [
    (["X", "--", "/no/such/program"], 127, "/no/such/program: No such file"),
    (["X", "--", str(Path(__file__).parent)], 126, "Permission denied"),
    (["Y", "--", "true"], 7, "Y"),
    (["X", "--count", "3", "--", "true"], 7, "-26"),
    (["X", "--count", "0", "--", "true"], 2, "count"),
    (["X", "--wait", "-1", "--", "true"], 2, "seconds"),
    (["", "--", "true"], 2, "feature"),
]


@pytest.mark.parametrize(
    "argv, exit_code, message",
    FAILURE_CASES,
    ids=[" ".join(argv[:3]) for argv, _, _ in FAILURE_CASES],
)
def test_failed_exec_reports_error_and_leaks_no_seat(
    argv: list[str],
    exit_code: int,
    message: str,
    triad: FakeTriad,
    capfd: pytest.CaptureFixture[str],
) -> None:
    assert cli.main(["exec", "--servers", triad.servername, *argv]) == exit_code
    captured = capfd.readouterr()
    assert message in captured.err
    assert "Traceback" not in captured.err
    assert seats_in_use(triad) == 0


@pytest.mark.parametrize(
    "argv",
    [
        ["X"],
        ["X", "--"],
        ["--", "true"],
        ["X", "--on-loss", "cry", "--", "true"],
        ["X", "--count", "two", "--", "true"],
    ],
)
def test_usage_error_exits_with_2(argv: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exc_info:
        cli.main(["exec", *argv])
    assert exc_info.value.code == 2
    assert "usage: palclient exec" in capsys.readouterr().err


@needs_signals
def test_signal_during_command_startup_is_forwarded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A SIGTERM that arrives while Popen is starting the command must still terminate it.

    Otherwise the seat is returned, and the command runs without one.
    """
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:

        def popen_with_signal(_arguments: list[str]) -> subprocess.Popen[bytes]:
            signal.raise_signal(signal.SIGTERM)
            return process

        monkeypatch.setattr(subprocess, "Popen", popen_with_signal)
        with ChildProcess(["cat"]) as command:
            assert command.run() == ExitCode.SIGNALED + signal.SIGTERM


@pytest.mark.long(each_python=True)
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has process ids for threads")
def test_signal_delivered_to_background_thread_is_forwarded(triad: FakeTriad) -> None:
    """The kernel may pick any thread, in which case the main thread's wait is not interrupted."""
    with PythonProcess(
        CLI_MAIN_CODE,
        "exec",
        "X",
        "--servers",
        triad.servername,
        *python_command(PRINT_SIGNALS_CODE),
    ) as child:
        child.wait_for_line("running")
        threads = {int(task.name) for task in Path(f"/proc/{child.pid}/task").iterdir()}
        # On Linux, signaling a thread's ID delivers the signal to that thread if possible.
        os.kill(min(threads - {child.pid}), signal.SIGTERM)
        try:
            child.wait_for_line("got SIGTERM")
        finally:
            child.send_line()
        assert child.wait_for_exit() == 7  # The command's normal exit code.


@needs_signals
def test_signals_are_forwarded_to_command(triad: FakeTriad) -> None:
    """This includes SIGINT, because there is no terminal to send it to both processes."""
    with PythonProcess(
        CLI_MAIN_CODE,
        "exec",
        "X",
        "--servers",
        triad.servername,
        *python_command(PRINT_SIGNALS_CODE),
    ) as child:
        child.wait_for_line("running")
        for signum in SIGNALS:
            child.process.send_signal(signum)
            child.wait_for_line(f"got {signum.name}")
        assert seats_in_use(triad) == 1

        child.send_line()
        assert child.wait_for_exit() == 7  # The command's normal exit code.
        assert child.stderr == ""
        assert seats_in_use(triad) == 0


@pytest.mark.long(each_python=True)
def test_short_ttl_frees_seat_soon_after_exec_is_killed() -> None:
    """A killed ``exec`` cannot check in, so --ttl 1 must override the server's TTL of 600 s.

    Batch systems kill a job without a warning when its machine fails.
    """
    with FakeTriad(
        features={"X": 1}, ttl_s=600, in_process=True, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        exec_arguments = ["exec", "X", "--ttl", "1", "--servers", triad.servername]
        with PythonProcess(
            CLI_MAIN_CODE, *exec_arguments, *python_command(WAIT_FOR_INPUT_CODE)
        ) as child:
            child.wait_for_line("running")
            child.process.kill()
            wait_until(lambda: seats_in_use(triad) == 0, "the seat is free")
            # Let the orphaned command exit, or it would keep the output pipe open.
            child.send_line()


@needs_signals
def test_command_killed_by_signal_exits_with_128_plus_signal_number(triad: FakeTriad) -> None:
    with PythonProcess(
        CLI_MAIN_CODE,
        "exec",
        "X",
        "--servers",
        triad.servername,
        *python_command(WAIT_FOR_INPUT_CODE),
    ) as child:
        child.wait_for_line("running")
        child.process.send_signal(signal.SIGTERM)
        assert child.wait_for_exit() == ExitCode.SIGNALED + signal.SIGTERM
        assert child.stderr == ""
        assert seats_in_use(triad) == 0


@needs_signals
@pytest.mark.parametrize(
    "signum", [signal.SIGTERM, pytest.param(signal.SIGINT, marks=pytest.mark.long)]
)
def test_signal_while_queued_cancels_checkout_and_exits(
    signum: signal.Signals, triad: FakeTriad
) -> None:
    """The first process holds both seats, so the second has not started its command yet."""
    with PythonProcess(
        CLI_MAIN_CODE,
        "exec",
        "X",
        "--count",
        "2",
        "--servers",
        triad.servername,
        *python_command(WAIT_FOR_INPUT_CODE),
    ) as holder:
        holder.wait_for_line("running")
        with PythonProcess(
            CLI_MAIN_CODE,
            "exec",
            "X",
            "--wait",
            "inf",
            "--servers",
            triad.servername,
            *python_command(WAIT_FOR_INPUT_CODE),
        ) as child:
            wait_until(
                lambda: triad.usage()["features"][0]["queued"] == 1, "the checkout is queued"
            )
            child.process.send_signal(signum)
            assert child.wait_for_exit() == ExitCode.SIGNALED + signum
            assert "Traceback" not in child.stderr
        assert triad.usage()["features"][0]["queued"] == 0

        holder.send_line()
        assert holder.wait_for_exit() == 0


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("on_loss, exit_code", [("warn", 3), ("stop", 1)])
def test_lost_seat_is_reported_and_on_loss_stop_terminates_command(
    on_loss: str, exit_code: int
) -> None:
    """When renewals fail, ``exec`` reports the lost seat on stderr.

    With ``--on-loss stop`` it also terminates the command. With ``warn``, the command keeps running
    and ``exec`` returns its exit code.
    """
    master = StubMaster(ttl_s=b"0.6")
    program = "import sys; print('running', flush=True); sys.exit(int(sys.stdin.readline()))"
    with (
        faulty_servers.StubServer(master) as server,
        PythonProcess(
            CLI_MAIN_CODE,
            "exec",
            "X",
            "--on-loss",
            on_loss,
            "--servers",
            f"{server.port}@127.0.0.1",
            *python_command(program),
        ) as child,
    ):
        child.wait_for_line("running")

        # Reset the connection on every renewal, so that the lease expires.
        master.fault_prefix = "/v1/renewals"
        master.fault = faulty_servers.StubConnection.reset
        if on_loss == "warn":
            request_count = len(master.request_log)
            wait_until(
                lambda: any(method == "PUT" for _, method, _ in master.request_log[request_count:]),
                "the seat is claimed again, so it was lost",
            )
            # Tell the command to exit with code 3.
            child.send_line("3")
        assert child.wait_for_exit() == exit_code
    assert "palclient: lost the seat for X: no master confirmed it in time" in child.stderr
    assert ("terminating the command" in child.stderr) is (on_loss == "stop")


@pytest.mark.parametrize("same_seat", [False, True])
def test_reacquired_message_is_printed_only_after_loss(same_seat, capsys) -> None:
    """Switching to another license source emits ``Reacquired`` without a preceding ``Lost``."""
    listener = make_loss_listener("X", None)
    reacquired = Reacquired(lease_id="1", grant=None, same_seat=same_seat)
    for event in (reacquired, Lost(lease_id="1", reason="it ran out"), reacquired, reacquired):
        listener(event)
    assert capsys.readouterr().err.splitlines() == [
        "palclient: lost the seat for X: it ran out",
        "palclient: reacquired a seat for X",
    ]


@pytest.mark.parametrize(
    "history, reason, expected",
    [
        ([Resumed], UNCONFIRMED_REASON, STALLED_REASON),
        ([Suspect, Recovered, Resumed], UNCONFIRMED_REASON, STALLED_REASON),
        ([Resumed, Suspect], UNCONFIRMED_REASON, UNCONFIRMED_REASON),
        ([Suspect, Resumed], UNCONFIRMED_REASON, UNCONFIRMED_REASON),
        ([Resumed, Reacquired], UNCONFIRMED_REASON, UNCONFIRMED_REASON),
        ([Resumed], "it was removed", "it was removed"),
    ],
)
def test_loss_is_blamed_on_suspension_only_without_other_cause(history, reason, expected, capsys):
    listener = make_loss_listener("X", None)
    for event_type in history:
        listener(Mock(spec=event_type))
    listener(Lost(lease_id="1", reason=reason))
    assert capsys.readouterr().err == f"palclient: lost the seat for X: {expected}\n"


@needs_signals
def test_seat_lost_during_command_startup_terminates_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With ``--on-loss stop``, another thread may call stop() before Popen has returned."""
    command = ChildProcess(
        [sys.executable, "-c", f"import time; time.sleep({WAIT_TIMEOUT_S})"], may_stop=True
    )
    processes: list[subprocess.Popen[bytes]] = []
    popen = subprocess.Popen

    def popen_then_stop(arguments: list[str], **options) -> subprocess.Popen[bytes]:
        monkeypatch.setattr(subprocess, "Popen", popen)  # On macOS, stop() runs ps.
        processes.append(popen(arguments, **options))
        command.stop()
        return processes[0]

    monkeypatch.setattr(subprocess, "Popen", popen_then_stop)
    assert command.run() == ExitCode.FAILED
    assert processes[0].returncode == -signal.SIGTERM


@needs_signals
def test_sigint_is_forwarded_when_stdin_is_closed(triad: FakeTriad) -> None:
    """With stdin closed, ``sys.stdin`` is None. ``exec`` must still pass SIGINT to its command."""
    main = f"import sys; sys.stdin = None; {CLI_MAIN_CODE}"
    with PythonProcess(
        main, "exec", "X", "--servers", triad.servername, *python_command(PRINT_SIGNALS_CODE)
    ) as child:
        child.wait_for_line("running")
        try:
            # The first signal may arrive during the command's startup; the second cannot.
            for _ in range(2):
                child.process.send_signal(signal.SIGINT)
                child.wait_for_line("got SIGINT")
        finally:
            child.send_line()
        assert child.wait_for_exit() == 7  # The command's normal exit code.
        assert child.stderr == ""


CHECK_TERMINAL_IN_PTY_CODE = """
import os, pty, sys
from palclient.cli.exec import _shares_terminal
child, terminal = pty.fork()
if not child:
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os._exit(0 if _shares_terminal() else 3)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@needs_signals
def test_controlling_terminal_is_detected_when_stdin_is_redirected() -> None:
    """Otherwise the command would get each Ctrl-C twice: from the terminal and from exec."""
    # The program runs on a pseudoterminal with stdin from /dev/null, and exits with 0 if exec
    # detects the terminal.
    with PythonProcess(CHECK_TERMINAL_IN_PTY_CODE) as child:
        assert child.wait_for_exit() == 0, child.stderr


@pytest.mark.long(each_python=True)
def test_exec_honors_version_publisher_key_and_offline_options(tmp_path, monkeypatch):
    """``palclient exec`` passes these options on to its checkout."""
    for name, value in home_environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    with ServerProcess(tmp_path) as server:
        server.start()

        def run_exec(*flags):
            """Run an empty command with a seat of F, and return the exit code."""
            servers = ["--servers", server.servername]
            return cli.main(["exec", *servers, *flags, "F", "--", sys.executable, "-c", ""])

        # The license covers versions up to 1.0.
        assert run_exec("--version", "1.0") == 0
        assert run_exec("--version", "2.0") == ExitCode.DENIED

        # A server that cannot be verified with this key counts as unreachable.
        assert run_exec("--publisher-key", "ab" * 32, "--timeout", "0") == ExitCode.UNREACHABLE

        # With the server down, only a borrowed seat can be used, and only if --offline allows it.
        assert cli.main(["borrow", "--servers", server.servername, "F", "--for", "1h"]) == 0

        server.kill()
        assert run_exec("--offline", "prefer", "--timeout", "3600") == 0
        assert run_exec("--offline", "never", "--timeout", "0") == ExitCode.UNREACHABLE

"""Test ``palclient exec``: exit codes, signals, and the loss of the seat."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from palclient import Lost, Reacquired, cli
from palclient.cli.exec import ChildProcess, make_loss_listener
from palclient.cli.exit_codes import ExitCode
from tests.support.processes.children import (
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

POSIX = pytest.mark.skipif(
    sys.platform == "win32", reason="Windows has no signals that one process sends another"
)
MAIN = "import sys; from palclient.cli import main; sys.exit(main())"
SAY_AND_WAIT = "import sys; print('running', flush=True); sys.stdin.readline()"
# Terminals send SIGINT, batch systems all of them.
SIGNALS = [
    getattr(signal, name)
    for name in "SIGTERM SIGHUP SIGUSR1 SIGUSR2 SIGXCPU SIGALRM SIGINT".split()
    if hasattr(signal, name)
]
SAY_SIGNALS = f"""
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


def in_use(triad: FakeTriad) -> int:
    """Return the number of seats in use."""
    return int(triad.usage()["features"][0]["in_use"])


def python(program: str) -> list[str]:
    """Return the arguments that run ``program``."""
    return ["--", sys.executable, "-c", program]


def test_a_seat_is_held_while_the_command_runs_and_its_exit_code_is_passed_on(
    triad: FakeTriad,
) -> None:
    """API, command line: the command keeps its stdin and stdout."""
    command = python("print('running', flush=True); import sys; sys.exit(int(input()))")
    with PythonProcess(
        MAIN, "exec", "X", "--count", "2", "--servers", triad.servername, *command
    ) as child:
        child.wait_for_line("running")
        assert in_use(triad) == 2
        child.send_line("41")
        assert child.wait_for_exit() == 41
        assert child.stderr == ""
        assert in_use(triad) == 0


@pytest.mark.parametrize("is_feature_last", [False, True])
def test_arguments_after_two_hyphens_belong_to_the_command(
    is_feature_last: bool,  # noqa: FBT001 - a column of the table
    triad: FakeTriad,
    capfd: pytest.CaptureFixture[str],
) -> None:
    """Also options that exec has, and further hyphens as in ``git checkout -- file``."""
    words = ["--wait", "1", "--json", "--", "--count", "a b"]
    command = [sys.executable, "-c", "import sys; print(sys.argv[1:])", *words]
    own = (
        ["--servers", triad.servername, "X"]
        if is_feature_last
        else ["X", "--servers", triad.servername]
    )
    assert cli.main(["exec", *own, "--", *command]) == 0
    assert capfd.readouterr().out == f"{words}{os.linesep}"


WRONG: list[tuple[list[str], int, str]] = [
    (["X", "--", "/no/such/program"], 127, "/no/such/program: No such file"),
    (["X", "--", str(Path(__file__).parent)], 126, "Permission denied"),
    (["Y", "--", "true"], 7, "Y"),
    (["X", "--count", "3", "--", "true"], 7, "-26"),
    (["X", "--count", "0", "--", "true"], 2, "count"),
    (["X", "--wait", "-1", "--", "true"], 2, "seconds"),
    (["", "--", "true"], 2, "feature"),
]


@pytest.mark.parametrize(
    "argv, code, message", WRONG, ids=[" ".join(argv[:3]) for argv, _, _ in WRONG]
)
def test_failures_have_exit_codes_and_leave_no_seat_taken(
    argv: list[str], code: int, message: str, triad: FakeTriad, capfd: pytest.CaptureFixture[str]
) -> None:
    """API, exit codes; 126 and 127 are those of a shell."""
    assert cli.main(["exec", "--servers", triad.servername, *argv]) == code
    seen = capfd.readouterr()
    assert message in seen.err
    assert "Traceback" not in seen.err
    assert in_use(triad) == 0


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
def test_wrong_usage_exits_with_2(argv: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    """API, exit codes."""
    with pytest.raises(SystemExit) as ended:
        cli.main(["exec", *argv])
    assert ended.value.code == 2
    assert "usage: palclient exec" in capsys.readouterr().err


@POSIX
def test_a_signal_during_the_start_of_the_command_is_forwarded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise the seat is returned, and the command runs without one."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:

        def start(_words: list[str]) -> subprocess.Popen[bytes]:
            signal.raise_signal(signal.SIGTERM)
            return process

        monkeypatch.setattr(subprocess, "Popen", start)
        with ChildProcess(["cat"]) as command:
            assert command.run() == ExitCode.SIGNALED + signal.SIGTERM


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has process ids for threads")
def test_a_signal_that_another_thread_receives_is_forwarded(triad: FakeTriad) -> None:
    """The system may choose any thread. Then no call of the main thread is interrupted."""
    with PythonProcess(
        MAIN, "exec", "X", "--servers", triad.servername, *python(SAY_SIGNALS)
    ) as child:
        child.wait_for_line("running")
        threads = {int(task.name) for task in Path(f"/proc/{child.pid}/task").iterdir()}
        os.kill(min(threads - {child.pid}), signal.SIGTERM)
        try:
            child.wait_for_line("got SIGTERM")
        finally:
            child.send_line()
        assert child.wait_for_exit() == 7


@POSIX
def test_signals_are_forwarded(triad: FakeTriad) -> None:
    """API: also SIGINT, if no terminal sends it to both."""
    with PythonProcess(
        MAIN, "exec", "X", "--servers", triad.servername, *python(SAY_SIGNALS)
    ) as child:
        child.wait_for_line("running")
        for number in SIGNALS:
            child.process.send_signal(number)
            child.wait_for_line(f"got {number.name}")
        assert in_use(triad) == 1
        child.send_line()
        assert child.wait_for_exit() == 7
        assert child.stderr == ""
        assert in_use(triad) == 0


def test_a_seat_with_a_short_ttl_is_free_soon_after_a_kill() -> None:
    """Batch systems kill a job without a warning when its machine fails."""
    with FakeTriad(features={"X": 1}, ttl_s=600, in_process=True) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        own = ["exec", "X", "--ttl", "1", "--servers", triad.servername]
        with PythonProcess(MAIN, *own, *python(SAY_AND_WAIT)) as child:
            child.wait_for_line("running")
            child.process.kill()
            wait_until(lambda: in_use(triad) == 0, "the seat is free")
            # The command goes on, and would keep the output of `child` open.
            child.send_line()


@POSIX
def test_a_signal_that_ends_the_command_gives_128_and_its_number(triad: FakeTriad) -> None:
    """As in a shell; the seat is returned."""
    with PythonProcess(
        MAIN, "exec", "X", "--servers", triad.servername, *python(SAY_AND_WAIT)
    ) as child:
        child.wait_for_line("running")
        child.process.send_signal(signal.SIGTERM)
        assert child.wait_for_exit() == ExitCode.SIGNALED + signal.SIGTERM
        assert child.stderr == ""
        assert in_use(triad) == 0


@POSIX
@pytest.mark.parametrize(
    "number", [signal.SIGTERM, pytest.param(signal.SIGINT, marks=pytest.mark.slow)]
)
def test_a_signal_while_queued_leaves_the_queue(number: signal.Signals, triad: FakeTriad) -> None:
    """Before the command has started, a signal ends exec itself."""
    with PythonProcess(
        MAIN, "exec", "X", "--count", "2", "--servers", triad.servername, *python(SAY_AND_WAIT)
    ) as holder:
        holder.wait_for_line("running")
        with PythonProcess(
            MAIN, "exec", "X", "--wait", "inf", "--servers", triad.servername, *python(SAY_AND_WAIT)
        ) as child:
            wait_until(lambda: triad.usage()["features"][0]["queued"] == 1, "it stands in line")
            child.process.send_signal(number)
            assert child.wait_for_exit() == ExitCode.SIGNALED + number
            assert "Traceback" not in child.stderr
        assert triad.usage()["features"][0]["queued"] == 0
        holder.send_line()
        assert holder.wait_for_exit() == 0


@pytest.mark.parametrize("on_loss, code", [("warn", 3), ("stop", 1)])
def test_a_loss_is_reported_and_may_end_the_command(on_loss: str, code: int) -> None:
    """API: ``--on-loss warn|stop``."""
    master = StubMaster(ttl_s=b"0.6")
    program = "import sys; print('running', flush=True); sys.exit(int(sys.stdin.readline()))"
    with (
        faulty_servers.StubServer(master) as server,
        PythonProcess(
            MAIN,
            "exec",
            "X",
            "--on-loss",
            on_loss,
            "--servers",
            f"{server.port}@127.0.0.1",
            *python(program),
        ) as child,
    ):
        child.wait_for_line("running")
        master.fault_prefix, master.fault = "/v1/renewals", faulty_servers.StubConnection.reset
        if on_loss == "warn":
            claims = len(master.request_log)
            wait_until(
                lambda: any(method == "PUT" for _, method, _ in master.request_log[claims:]),
                "the seat is claimed again, so it was lost",
            )
            child.send_line("3")
        assert child.wait_for_exit() == code
    assert "palclient: lost the seat for X: no master confirmed it in time" in child.stderr
    assert ("terminating the command" in child.stderr) is (on_loss == "stop")


@pytest.mark.parametrize("same_seat", [False, True])
def test_a_seat_is_held_again_only_after_a_loss(same_seat, capsys) -> None:
    """A move to a renewal, or from a loan to the pool, is a ``Reacquired`` without a ``Lost``."""
    listen = make_loss_listener("X", None)
    moved = Reacquired(lease_id="1", grant=None, same_seat=same_seat)
    for event in (moved, Lost(lease_id="1", reason="it ran out"), moved, moved):
        listen(event)
    assert capsys.readouterr().err.splitlines() == [
        "palclient: lost the seat for X: it ran out",
        "palclient: reacquired a seat for X",
    ]


@POSIX
def test_a_seat_that_is_lost_while_the_command_starts_ends_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """``--on-loss stop``: the listener runs on another thread, and finds no process yet."""
    command = ChildProcess(
        [sys.executable, "-c", f"import time; time.sleep({WAIT_TIMEOUT_S})"], may_stop=True
    )
    started: list[subprocess.Popen[bytes]] = []
    popen = subprocess.Popen

    def start(words: list[str], **options) -> subprocess.Popen[bytes]:
        started.append(popen(words, **options))
        command.stop()
        return started[0]

    monkeypatch.setattr(subprocess, "Popen", start)
    assert command.run() == ExitCode.FAILED
    assert started[0].returncode == -signal.SIGTERM


@POSIX
def test_sigint_is_forwarded_without_a_standard_input(triad: FakeTriad) -> None:
    """Python sets ``sys.stdin`` to None if the process is started with a closed one."""
    main = f"import sys; sys.stdin = None; {MAIN}"
    with PythonProcess(
        main, "exec", "X", "--servers", triad.servername, *python(SAY_SIGNALS)
    ) as child:
        child.wait_for_line("running")
        try:
            # The second signal comes after the start of the command for certain.
            for _ in range(2):
                child.process.send_signal(signal.SIGINT)
                child.wait_for_line("got SIGINT")
        finally:
            child.send_line()
        assert child.wait_for_exit() == 7
        assert child.stderr == ""


ON_A_TERMINAL = """
import os, pty, sys
from palclient.cli.exec import _shares_terminal
child, terminal = pty.fork()
if not child:
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os._exit(0 if _shares_terminal() else 3)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@POSIX
def test_a_terminal_is_noticed_although_the_input_is_redirected() -> None:
    """Otherwise the command gets each Ctrl-C twice."""
    with PythonProcess(ON_A_TERMINAL) as child:
        assert child.wait_for_exit() == 0, child.stderr


def test_a_version_a_publisher_and_a_borrowed_seat_can_be_asked_for(tmp_path, monkeypatch):
    for name, value in home_environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    with ServerProcess(tmp_path) as server:
        server.start()

        def run(*flags):
            servers = ["--servers", server.servername]
            return cli.main(["exec", *servers, *flags, "F", "--", sys.executable, "-c", ""])

        assert run("--version", "1.0") == 0
        assert run("--version", "2.0") == ExitCode.DENIED
        assert run("--publisher-key", "ab" * 32, "--timeout", "0") == ExitCode.UNREACHABLE
        assert cli.main(["borrow", "--servers", server.servername, "F", "--for", "1h"]) == 0
        server.kill()
        assert run("--offline", "prefer", "--timeout", "3600") == 0
        assert run("--offline", "never", "--timeout", "0") == ExitCode.UNREACHABLE

"""Test the output and exit codes of the commands, and that no process remains.

``redirect``, ``exec`` and ``license`` have tests of their own.
"""

from __future__ import annotations

import io
import json
import os
import re
import signal
import socket
import subprocess
import sys
from argparse import Namespace
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import IO

import pytest

from fakeserver import FakeTriad
from palclient import Client, cli, read_lmstat
from palclient.cli import output
from palclient.cli.config import run as run_config
from palclient.environment import Environment
from palclient.platforms import CONNECTION_REFUSED_DELAY_S
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    ROOT,
    SLOW_HEARTBEAT_S,
    WAIT_TIMEOUT_S,
    PythonProcess,
    clean_environment,
    wait_until,
)
from tests.support.stubs import faulty_servers

pytestmark = pytest.mark.real

POSIX = pytest.mark.skipif(
    sys.platform == "win32", reason="Windows has no signals that one process sends another"
)
MAIN = "import sys; from palclient.cli import main; sys.exit(main())"


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """A healthy triad."""
    with FakeTriad(features={"X": 2, "Y": 1}, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        wait_until(
            lambda: all(len(each.get("hears", ())) == 2 for each in triad.status().values()),
            "each node has had an answer from both others",
        )
        yield triad


@pytest.fixture(autouse=True)
def no_configuration(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Remove all variables and files that configure servers."""
    for name in [name for name in os.environ if name.startswith("PALCLIENT_")]:
        monkeypatch.delenv(name)
    for name in (
        "HOME",
        "USERPROFILE",
        "APPDATA",
        "LOCALAPPDATA",
        "XDG_CONFIG_HOME",
        "XDG_CONFIG_DIRS",
    ):
        monkeypatch.setenv(name, str(tmp_path / "home"))


# --- what a user gets wrong -----------------------------------------------------------------------

WRONG_USAGE = [
    [],
    ["chekout"],
    ["status", "--timeout", "soon"],
    ["status", "--timeout"],
    ["status", "--port", "27000"],
    ["status", "X"],
    ["exec", "X", "--ttl", "abc", "--", "true"],
    ["status", "--json", "--lmstat"],
    ["status", "--from", "x", "--watch"],
    ["--print-completion", "tcsh"],
    ["config", "--ini"],
    ["demo", "now"],
    ["license", "lint", "x", "--sevrers", "a"],
]


@pytest.mark.parametrize("argv", WRONG_USAGE, ids=" ".join)
def test_wrong_usage_exits_with_2_and_prints_the_usage(
    argv: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    """API, exit codes: 2 for a usage error."""
    with pytest.raises(SystemExit) as ended:
        cli.main(argv)
    printed = capsys.readouterr()
    assert ended.value.code == 2
    assert printed.err.startswith("usage: palclient")
    check_failure_on_stdout(printed.out, argv)


@pytest.mark.parametrize(
    "argv", [argv for argv in WRONG_USAGE if argv[1:] and argv[0] in cli.COMMANDS], ids=" ".join
)
def test_wrong_usage_of_a_command_prints_its_own_usage(
    argv: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    """The options of the command are what the user needs, also for an unknown one."""
    with pytest.raises(SystemExit):
        cli.main(argv)
    assert capsys.readouterr().err.startswith(f"usage: palclient {argv[0]} ")


def check_failure_on_stdout(out: str, argv: list[str]) -> None:
    """API: with ``--json`` there is one JSON document also for a failure, else nothing."""
    if "--json" in argv:
        failure = json.loads(out)
        assert failure["exit_code"] == 2
        assert set(failure) == {"error", "code", "advice", "exit_code"}
        assert failure["error"]
    else:
        assert out == ""


@pytest.mark.parametrize(
    "argv, commands",
    [(["config", "--servers", "a"], {"config"}), (["--help"], set()), (["confg"], set())],
)
def test_only_the_command_that_runs_is_loaded(argv, commands) -> None:
    """They take longer to load than most commands to run."""
    program = (
        "import contextlib, sys; from palclient.cli import main\n"
        f"with contextlib.suppress(SystemExit): main({argv})\n"
        "print(*(name for name in sys.modules if name.startswith('palclient.cli.')))"
    )
    done = subprocess.run(
        [sys.executable, "-c", program],
        env=clean_environment(),
        capture_output=True,
        text=True,
        check=True,
        timeout=WAIT_TIMEOUT_S,
    )
    loaded = {name.rpartition(".")[2] for name in done.stdout.splitlines()[-1].split()}
    assert loaded & set(cli.COMMANDS) == commands


WRONG_CONFIGURATION: list[tuple[list[str], str]] = [
    (["status"], "SERVERNAME"),
    (["status", "--servers", ""], "SERVERNAME"),
    (["status", "--servers", "27000@a;27000@b;27000@c"], "27000@a,27000@b,27000@c"),
    (["status", "--servers", "27000@a,27000@b"], "three"),
    (["status", "--servers", "27000@a", "--timeout", "-1"], "seconds"),
    (["status", "--servers", "27000@a", "--timeout", "nan"], "seconds"),
    (["status", "--ini", "no-such.ini"], "no-such.ini"),
    (["status", "--ini", "no-such.ini", "--json"], "no-such.ini"),
    (["status", "--ini", "."], "."),
    (["config"], "PALCLIENT_SERVERNAME"),
    (["config", "--json"], "PALCLIENT_SERVERNAME"),
    (["config", "--ini", "no-such.ini"], "no-such.ini"),
    (["config", "--servers", "0@a"], "65535"),
]


@pytest.mark.parametrize(
    "argv, named", WRONG_CONFIGURATION, ids=[" ".join(argv) for argv, _ in WRONG_CONFIGURATION]
)
def test_a_wrong_configuration_exits_with_2_and_advice(
    argv: list[str], named: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """API, exit codes: the user never sees a traceback."""
    assert cli.main(argv) == 2
    printed = capsys.readouterr()
    check_failure_on_stdout(printed.out, argv)
    assert named in printed.err
    assert "Traceback" not in printed.err


def test_an_internal_error_exits_with_1_and_without_a_traceback(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """The log has the traceback."""
    closed = io.StringIO()
    closed.close()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            sys, "stdout", closed
        )  # any output raises ValueError, which no command expects
        assert cli.main(["config", "--servers", "27000@a"]) == 1
    printed = capsys.readouterr().err
    assert printed.startswith("Internal error in palclient: ValueError")
    assert "Traceback" not in printed


# --- status and config ----------------------------------------------------------------------------


def test_status_shows_every_node_and_every_holder(
    triad: FakeTriad, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """API, exit codes: 0 if a master serves."""
    ini = triad.write_ini(tmp_path / "palclient.ini")
    with Client(ini=ini) as client, client.checkout("X"):
        assert cli.main(["status", "--ini", str(ini), "--usage"]) == 0
    printed = capsys.readouterr()
    assert str(ini) in printed.out
    for node, says in zip(triad.nodes, ("master", "standby", "standby"), strict=True):
        assert re.search(rf"{node.endpoint} +{node.role} +{says} \(term \d+\)", printed.out)
    assert "X: 1 of 2 in use" in printed.out
    assert f"pid {os.getpid()}" in printed.out
    assert "Y: 0 of 1 in use" in printed.out
    assert printed.err == ""


def test_status_with_lmstat_has_a_line_for_each_node_and_each_user(
    triad: FakeTriad, capsys: pytest.CaptureFixture[str]
) -> None:
    """--usage is implied."""
    with Client(triad.servername) as client, client.checkout("X"):
        assert cli.main(["status", "--servers", triad.servername, "--lmstat"]) == 0
    printed = capsys.readouterr().out
    # The three nodes are on one address.
    assert re.search(r"(?m)^primary: license server UP \(MASTER\) v\d", printed)
    assert re.search(r"(?m)^secondary: license server UP v\d", printed)
    status, usage = read_lmstat(printed.encode())
    assert status.master is not None
    assert [(pool.feature, pool.total, pool.in_use) for pool in usage] == [("X", 2, 1), ("Y", 1, 0)]
    assert usage[0].holders[0].id == str(os.getpid())


def test_status_prints_json(triad: FakeTriad, capsys: pytest.CaptureFixture[str]) -> None:
    """API: ``--json`` everywhere."""
    with Client(triad.servername) as client, client.checkout("Y"):
        assert cli.main(["status", "--servers", triad.servername, "--usage", "--json"]) == 0
    printed = json.loads(capsys.readouterr().out)
    assert [(node["endpoint"], node["role"], node["state"]) for node in printed["nodes"]] == [
        (node.endpoint, node.role, "master" if node.is_master else "standby")
        for node in triad.nodes
    ]
    (pool,) = (pool for pool in printed["usage"] if pool["feature"] == "Y")
    assert pool["in_use"] == 1
    assert pool["total"] == 1
    assert [holder["pid"] for holder in pool["holders"]] == [os.getpid()]


@pytest.mark.parametrize("json_option", [[], ["--json"]], ids=["text", "json"])
def test_status_exits_with_5_if_no_server_answers(
    json_option: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    """API, exit codes: the output names each server."""
    with ExitStack() as stack:
        ports = [stack.enter_context(faulty_servers.closed_port()) for _ in range(2)]
        ports.append(
            stack.enter_context(faulty_servers.StubServer(faulty_servers.never_responds)).port
        )
        servername = ",".join(f"{port}@127.0.0.1" for port in ports)
        flags = [
            "--servers",
            servername,
            "--timeout",
            str(0.3 + CONNECTION_REFUSED_DELAY_S),
            "--usage",
        ]
        assert cli.main(["status", *flags, *json_option]) == 5
    printed = capsys.readouterr().out
    assert all(f"{port}@127.0.0.1" in printed for port in ports)
    assert printed.count("refused: ") == 2
    assert printed.count("timed out: ") == 1


@POSIX
def test_status_with_watch_shows_a_failover() -> None:
    """Until Ctrl-C, then with the last exit code."""
    with FakeTriad(features={"X": 1}, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        command = ["status", "--servers", triad.servername, "--watch", "0.05"]
        with subprocess.Popen(
            [sys.executable, "-m", "palclient", *command],
            env=clean_environment(),
            stdout=subprocess.PIPE,
            text=True,
        ) as watching:
            assert watching.stdout is not None
            read_until(watching.stdout, " primary +master")
            triad.primary.kill()
            # Twice: the exit code is that of the last picture that was complete.
            read_until(watching.stdout, " secondary +master")
            read_until(watching.stdout, " secondary +master")
            watching.send_signal(signal.SIGINT)
            watching.stdout.read()
            assert watching.wait(WAIT_TIMEOUT_S) == 0


def read_until(stream: IO[str], pattern: str) -> None:
    """Read lines until one matches; the timeout of the test bounds it."""
    for line in stream:
        if re.search(pattern, line):
            return
    raise AssertionError(f"ended without {pattern!r}")


def test_status_exits_with_6_without_a_quorum(capsys: pytest.CaptureFixture[str]) -> None:
    """API, exit codes; T1, T9: reachable does not mean serving."""
    with FakeTriad(features={"X": 1}, start=("primary",)) as alone:
        assert cli.main(["status", "--servers", alone.servername, "--usage"]) == 6
    assert "two of the three must be running" in capsys.readouterr().out


def test_config_shows_which_servername_is_in_force_and_why(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """I4, I5: stderr lists settings that take precedence over it."""
    ini = tmp_path / "palclient.ini"
    ini.write_text("[License]\nservername = 27000@lic1 , 27000@lic2,27000@lic3\n", encoding="ascii")
    monkeypatch.setenv("PALCLIENT_INI", str(ini))
    monkeypatch.setenv("LM_LICENSE_FILE", "27000@old")
    assert cli.main(["config"]) == 0
    printed = capsys.readouterr()
    assert printed.out.startswith(
        f"SERVERNAME=27000@lic1,27000@lic2,27000@lic3\nfrom variable PALCLIENT_INI, file {ini}"
    )
    assert "note: LM_LICENSE_FILE is 27000@old (environment)" in printed.err
    assert cli.main(["config", "--json"]) == 0
    facts = json.loads(capsys.readouterr().out)
    assert facts["servername"] == "27000@lic1,27000@lic2,27000@lic3"
    assert facts["trail"][-1]["place"].endswith(str(ini))
    assert {one["name"] for one in facts["outranking"]} == {"LM_LICENSE_FILE"}
    assert cli.main(["config", "--servers", "27000@other"]) == 0
    assert capsys.readouterr().out.startswith("SERVERNAME=27000@other\n")


def test_config_reports_what_outranks_a_missing_servername(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """I5: other programs may find their servers there.

    The registry is read by a function that is passed in.
    """
    there = Environment(
        environ={"LM_LICENSE_FILE": "27000@old"},
        application_directory=lambda: None,
        config_directories=lambda app: (("config directory of the user", f"/none/{app}"),),
        registry=lambda: (
            ("HKLM\\SOFTWARE\\FLEXlm License Manager\\PALISADE_LICENSE_FILE", "27000@older"),
        ),
    )
    options = Namespace(
        servers=None, ini=None, app=None, program_dir=None, ini_name=None, json=False
    )
    assert run_config(options, environment=there) == 2
    printed = capsys.readouterr().err
    assert (
        f"config directory of the user: /none/palclient{os.sep}palclient.ini: no such file"
        in printed
    )
    assert "note: LM_LICENSE_FILE is 27000@old (environment); palclient ignores it" in printed
    assert printed.endswith(
        "note: HKLM\\SOFTWARE\\FLEXlm License Manager\\PALISADE_LICENSE_FILE is 27000@older"
        " (registry); palclient ignores it, but other programs on this machine may use it\n"
    )


def test_config_shows_what_another_program_finds(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Not what the directory of this command has."""
    (tmp_path / "risk.ini").write_text("[L]\nSERVERNAME=27000@a\n", encoding="ascii")
    program = tmp_path / "risk.exe"
    program.touch()
    assert cli.main(["config", "--program-dir", str(tmp_path)]) == 2
    printed = capsys.readouterr().err
    assert f"directory of the application: {tmp_path / 'palclient.ini'}: no such file" in printed
    for place in (tmp_path, program):
        command = ["config", "--program-dir", str(place), "--ini-name", "risk.ini"]
        assert cli.main(command) == 0
        printed = capsys.readouterr().out
        assert printed.startswith("SERVERNAME=27000@a\nfrom directory of the application: ")
    with pytest.raises(SystemExit):
        cli.main(["config", "--program-dir", str(tmp_path / "none")])


def test_config_says_that_its_own_directory_is_not_that_of_an_application(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Else an administrator edits the INI file beside an application, and `config` misses it."""
    assert cli.main(["config"]) == 2
    assert "Use --program-dir DIR" in capsys.readouterr().err


def test_config_names_the_ini_file_that_a_variable_overrides(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """I4: the reason for most edits that change nothing."""
    ini = tmp_path / "palclient.ini"
    ini.write_text("[L]\nSERVERNAME=27000@new\n", encoding="ascii")
    monkeypatch.setenv("PALCLIENT_SERVERNAME", "27000@old")
    command = ["config", "--program-dir", str(tmp_path)]
    assert cli.main(command) == 0
    printed = capsys.readouterr()
    assert printed.out.startswith("SERVERNAME=27000@old\n")
    overridden = f"note: {ini} sets SERVERNAME=27000@new, which variable PALCLIENT_SERVERNAME"
    assert overridden in printed.err
    assert cli.main([*command, "--json"]) == 0
    facts = json.loads(capsys.readouterr().out)
    assert facts["overridden"] == {"path": str(ini), "servername": "27000@new"}
    monkeypatch.setenv("PALCLIENT_SERVERNAME", "27000@new")
    assert cli.main(command) == 0
    assert "overrides" not in capsys.readouterr().err


def test_status_names_what_outranks_the_ini_file(
    triad: FakeTriad, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """I5."""
    monkeypatch.setenv("LM_LICENSE_FILE", "27000@old")
    command = ["status", "--servers", triad.servername]
    assert cli.main(command) == 0
    assert "note: LM_LICENSE_FILE is 27000@old" in capsys.readouterr().err
    assert cli.main([*command, "--json"]) == 0
    assert [one["name"] for one in json.loads(capsys.readouterr().out)["outranking"]] == [
        "LM_LICENSE_FILE"
    ]


def test_config_prints_warnings_with_file_and_line(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """I1, N6."""
    ini = tmp_path / "x.ini"
    ini.write_text("[A]\nSERVERNAME=a\nSERVERNAME=b\n", encoding="ascii")
    assert cli.main(["config", "--ini", str(ini)]) == 0
    assert (
        f"warning: {ini}, line 3: This SERVERNAME is ignored: line 2 already sets"
        in capsys.readouterr().err
    )
    assert cli.main(["config", "--ini", str(ini), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["warnings"][0].startswith(
        "line 3: This SERVERNAME is ignored"
    )


# --- pipes, colors, interruptions ----------------------------------------------------------------


class Terminal(io.StringIO):
    """A stream that reports itself as a terminal."""

    def isatty(self) -> bool:
        """Report a terminal."""
        return True


@pytest.mark.parametrize(
    "variables, stream, colored",
    [
        ({}, Terminal(), True),
        ({"NO_COLOR": ""}, Terminal(), True),  # an empty value does not count (no-color.org)
        ({"NO_COLOR": "1"}, Terminal(), False),
        ({"TERM": "dumb"}, Terminal(), False),
        ({}, io.StringIO(), False),
    ],
)
def test_only_terminals_get_colors(
    variables: dict[str, str],
    stream: io.StringIO,
    colored: bool,  # noqa: FBT001 - a column of the table
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """API: ``NO_COLOR``."""
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setenv("TERM", "xterm")
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert output.styled("held", "green", stream) == ("\x1b[32mheld\x1b[0m" if colored else "held")


def test_characters_that_a_terminal_lacks_are_replaced() -> None:
    """A file name may be in any script."""
    with PythonProcess(
        MAIN,
        "config",
        "--ini",
        "Lizenz-\u00fc\u6f22.ini",
        environment={"PYTHONIOENCODING": "ascii"},
    ) as child:
        assert child.wait_for_exit() == 2
    assert "Lizenz-??.ini" in child.stderr


@POSIX
def test_a_closed_pipe_exits_with_1_and_no_message(triad: FakeTriad) -> None:
    """As in ``palclient status | head -0``."""
    command = [sys.executable, "-c", MAIN, "status", "--servers", triad.servername, "--json"]
    reader, writer = os.pipe()
    os.close(reader)
    with subprocess.Popen(
        command, env=clean_environment(), cwd=ROOT, stdout=writer, stderr=subprocess.PIPE
    ) as process:
        os.close(writer)
        assert process.stderr is not None
        assert process.stderr.read() == b""
        assert process.wait(WAIT_TIMEOUT_S) == 1


@POSIX
def test_ctrl_c_exits_with_130_and_one_word() -> None:
    """API, exit codes; no traceback."""
    with faulty_servers.StubServer(faulty_servers.never_responds) as server:
        with PythonProcess(
            MAIN, "status", "--servers", f"{server.port}@127.0.0.1", "--timeout", "60"
        ) as child:
            assert server.request_received.wait(WAIT_TIMEOUT_S)
            child.process.send_signal(signal.SIGINT)
            assert child.wait_for_exit() == 130
        assert child.stderr == "Interrupted.\n"


# --- the demo -------------------------------------------------------------------------------------


BROWSER = """#!{python}
import sys
from pathlib import Path
from urllib.request import urlopen

with urlopen(sys.argv[1] + "control/events") as events:
    Path({seen!r}).write_text(events.readline().decode())
"""


@pytest.mark.long
def test_the_demo_keeps_every_promise(tmp_path: Path) -> None:
    """API, the command line: exit code 0 only if every promise held.

    The number of promises is checked against the steps. With ``--page`` it waits for the browser,
    and ends by itself without a terminal.
    """
    browser = tmp_path / "browser"
    browser.write_text(BROWSER.format(python=sys.executable, seen=str(tmp_path / "seen")), "utf-8")
    browser.chmod(0o700)
    page = [] if sys.platform == "win32" else ["--page"]  # there the system opens its browser
    # With its own heartbeat the seat is lost if this machine stalls for half a second.
    calm = (
        "import fakeserver, functools\n"
        f"fakeserver.FakeTriad = functools.partial(fakeserver.FakeTriad,"
        f" heartbeat_s={FAST_HEARTBEAT_S})\n"
    )
    with PythonProcess(
        calm + MAIN, "demo", "--json", *page, environment={"BROWSER": str(browser)}
    ) as child:
        assert child.wait_for_exit(2 * WAIT_TIMEOUT_S) == 0, child.stdout_lines
    if page:
        assert re.fullmatch(r"Page: http://127\.0\.0\.1:\d+/\n", child.stderr)
        assert '"master": "primary"' in (tmp_path / "seen").read_text("utf-8")
    printed = json.loads("\n".join(child.stdout_lines))
    promises = [step for step in printed["steps"] if "promise" in step]
    assert printed["kept"] is True
    assert len(promises) == 18
    assert all(step["kept"] is True for step in promises)
    story = " ".join(step["step"] for step in printed["steps"] if "step" in step)
    for word in (
        "SERVERNAME=",
        "checked out",
        "SIGKILL",
        "PRIMARY_IS_MASTER",
        "SIGSTOP",
        "returned",
    ):
        assert word in story
    times = [step["at_ms"] for step in printed["steps"]]
    assert times == sorted(times)


ENDS = (
    {signal.SIGINT: 130, signal.SIGTERM: -signal.SIGTERM, signal.SIGKILL: -signal.SIGKILL}
    if sys.platform != "win32"
    else {}
)


@POSIX
@pytest.mark.slow
@pytest.mark.parametrize("moment", ["primary killed", "primary frozen"])
def test_an_interrupted_demo_leaves_no_process_behind(moment: str, tmp_path: Path) -> None:
    """Not even a frozen primary, whatever signal ends the demo."""

    def end_by(number: signal.Signals) -> None:
        folder = tmp_path / number.name
        folder.mkdir()
        with PythonProcess(MAIN, "demo", environment={"TMPDIR": str(folder)}) as child:
            servername = child.wait_for_line("SERVERNAME=").partition("SERVERNAME=")[2]
            child.wait_for_line(moment)
            child.process.send_signal(number)
            assert child.wait_for_exit() == ENDS[number]
        assert "Traceback" not in child.stderr
        ports = [int(entry.partition("@")[0]) for entry in servername.split(",")]
        wait_until(
            lambda: all(map(is_free, ports)), f"nobody has any of {ports} after {number.name}"
        )
        if number == signal.SIGINT:
            assert list(folder.iterdir()) == []

    with ThreadPoolExecutor(len(ENDS)) as threads:
        list(threads.map(end_by, ENDS))


def is_free(port: int) -> bool:
    """Return whether no process, frozen or not, listens at ``port``."""
    with socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            sock.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True

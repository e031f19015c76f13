"""``palclient triad``: its options and interactive commands."""

from __future__ import annotations

import http.client
import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from fakeserver.faults.catalog import FAULTS
from palclient import CheckoutDenied, Client, cli
from palclient.cli.triad import help_text, parse_command
from tests.support import probing
from tests.support.ports import free_ports
from tests.support.probing import WAIT_TIMEOUT_S, wait_for
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    PythonProcess,
    bypass_launcher,
)
from tests.support.processes.scripts import quote_path
from tests.support.processes.windows_events import request_shutdown
from tests.support.systems import needs_posix

pytestmark = pytest.mark.real

HOWTO = Path(__file__).resolve().parents[3] / "docs" / "howto" / "failover-with-curl.md"
CHECKOUT_ID = "0f4e8a5e-0c53-4b2d-9a9e-3d5f7c1f2b60"
ACCESS_KEY = "key-0123456789abcdef"


@pytest.mark.parametrize(
    "command, expected_request",
    [
        ("kill primary", ("POST", "nodes/primary/kill", {})),
        (
            "slow primary latency_s=0.2 clients_only=true",
            ("PUT", "nodes/primary/faults/slow", {"latency_s": 0.2, "clients_only": True}),
        ),
        (
            "garbage secondary kind=not_json",
            ("PUT", "nodes/secondary/faults/garbage", {"kind": "not_json"}),
        ),
        (
            "partition primary tertiary one_way=true",
            ("PUT", "links/primary/tertiary", {"one_way": True}),
        ),
        ("mend primary tertiary", ("DELETE", "links/primary/tertiary", {})),
        ("isolate primary", ("PUT", "nodes/primary/isolated", {})),
        *[
            (f"{verb} tertiary", ("POST", f"nodes/tertiary/{verb}", {}))
            for verb in ("stop", "restart", "pause", "resume")
        ],
        ("fill X", ("PUT", "faults/fill", {"feature": "X"})),
        ("expire X", ("PUT", "faults/expire", {"feature": "X"})),
        ("heal", ("POST", "heal", {})),
        ("heal primary", ("DELETE", "nodes/primary/faults", {})),
        ("heal primary slow", ("DELETE", "nodes/primary/faults/slow", {})),
        ("reset", ("POST", "reset", {})),
        ("reread", ("POST", "reread", {})),
        ("report", ("GET", "report", {})),
        ("journal", ("GET", "journal", {})),
        ("status", ("GET", "", {})),
    ],
)
def test_interactive_command_is_parsed_into_api_request(
    command: str, expected_request: tuple[str, str, dict[str, object]]
) -> None:
    assert parse_command(command.split()) == expected_request


def test_help_lists_every_fault() -> None:
    # Node faults are listed between these strings. The other three are separate commands.
    node_faults = (
        help_text().partition("clients_only=true\n")[2].partition("fill FEATURE")[0].split()
    )
    assert {*node_faults, "fill", "expire", "partition"} == set(FAULTS)


def test_unknown_interactive_command_raises() -> None:
    with pytest.raises(ValueError, match=r"Unknown command 'fly me to moon'; type help\."):
        parse_command("fly me to moon".split())


def start_palclient_triad(*arguments: str) -> subprocess.Popen[str]:
    """Start ``palclient triad`` with pipes for its standard streams."""
    command = [
        sys.executable,
        "-c",
        "import sys; from palclient.cli import main; sys.exit(main(sys.argv[1:]))",
        "triad",
        *arguments,
    ]
    return subprocess.Popen(
        **bypass_launcher(command),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


@pytest.mark.parametrize("quit_command", ["quit", "exit"])
@pytest.mark.long
def test_palclient_triad_prints_ini_and_runs_commands_until_quit(quit_command: str) -> None:
    """Type a session into the interactive prompt. Invalid commands must not end it."""
    with start_palclient_triad("--feature", "X=1", "--heartbeat", "1") as process:
        out, err = process.communicate(
            "status\n\nkill tertiary\nsink primary\nslow"
            f" primary\njournal\nhelp\n{quit_command}\nstatus\n",
            timeout=WAIT_TIMEOUT_S,
        )

    # The output starts with INI settings for clients, and the URL of the control API.
    assert process.returncode == 0
    assert re.match(
        r"\[License\]\nSERVERNAME=\d+@127\.0\.0\.1,\d+@127\.0\.0\.1,\d+@127\.0\.0\.1\n\nControl:"
        r" http://127\.0\.0\.1:\d+/control\n",
        out,
    )

    # The second "status" comes after the quit command, and is ignored.
    master_lines = re.findall(
        r"^primary +\d+@127\.0\.0\.1 +master +term 1$", out, flags=re.MULTILINE
    )
    assert len(master_lines) == 1

    # The kill appears in the journal and in the node's status.
    assert re.search(r"^\d+\.\d{3} tertiary  killed \{\}$", out, flags=re.MULTILINE)
    assert re.search(r"^tertiary +\d+@127\.0\.0\.1 +down$", out, flags=re.MULTILINE)

    # "sink" is not a command, and "slow" was given no latency.
    assert "Unknown fault 'sink'" in err
    assert "slow requires latency_s." in err
    assert err.endswith(f"{help_text()}\n")


@pytest.mark.skipif(sys.platform == "win32", reason="POSIX only: a script of sh as BROWSER")
@pytest.mark.parametrize("browser", [None, "missing", "browser"])
@pytest.mark.long
def test_page_option_opens_browser_if_available(
    browser: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``--page`` opens the triad's web page, but must not fail on a machine without a browser.

    ``browser`` is None (unset), "missing" (no such file) or "browser" (a script that records its
    URL).
    """
    for name in ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY"):
        monkeypatch.delenv(name, raising=False)
    url_file = tmp_path / "opened"
    (tmp_path / "browser").write_text(f'#!/bin/sh\necho "$1" > {quote_path(url_file)}\n')
    (tmp_path / "browser").chmod(0o700)
    if browser:
        monkeypatch.setenv("BROWSER", str(tmp_path / browser))

    with start_palclient_triad("--page", "--json") as process:
        if browser == "browser":
            wait_for(lambda: url_file.exists() and url_file.read_text("ascii"), "it is opened")
        out, err = process.communicate("quit\n", timeout=WAIT_TIMEOUT_S)

    assert process.returncode == 0
    assert err == ""

    addresses = json.loads(out)
    assert addresses["page"] == addresses["control"].removesuffix("control")
    if browser == "browser":
        assert url_file.read_text("ascii") == f"{addresses['page']}\n"


@pytest.mark.long
def test_palclient_triad_reports_options_error_at_start_and_reread(tmp_path: Path) -> None:
    options = tmp_path / "options"
    # Line 2 is invalid: "many" is not a number.
    options.write_text("EXCLUDE X USER ann\nMAX many X USER bob\n", encoding="ascii")
    with start_palclient_triad("--feature", "X=1", "--options", str(options)) as process:
        _, err = process.communicate("reread\nquit\n", timeout=WAIT_TIMEOUT_S)
    assert process.returncode == 0
    assert err.count(f"{options}, line 2, column 5: error: ") == 2


@pytest.mark.long(each_python=True)
def test_reread_command_applies_changed_options_file(tmp_path: Path) -> None:
    """The user ann is denied until the EXCLUDE rule is removed and "reread" is typed."""
    options = tmp_path / "options"
    options.write_text("EXCLUDE X USER ann\n", encoding="ascii")
    with start_palclient_triad("--feature", "X=1", "--options", str(options)) as process:
        assert process.stdin is not None
        assert process.stdout is not None

        # Read the startup output, up to its last line.
        servername = next(
            line for line in process.stdout if line.startswith("SERVERNAME=")
        ).removeprefix("SERVERNAME=")
        assert [process.stdout.readline() for _ in range(2)][1].startswith("Control: ")

        def send_command(command: str) -> str:
            """Enter a command, and return the first line of its output."""
            process.stdin.write(f"{command}\n")  # type: ignore[union-attr]
            process.stdin.flush()  # type: ignore[union-attr]
            return process.stdout.readline()  # type: ignore[union-attr]

        port = servername.partition("@")[0]
        checkout_body = {
            "feature": "X",
            "version": "0",
            "count": 1,
            "holder": {"user": "ann", "host": "pc7"},
            "nonce": "n",
        }

        def checkout_as_ann() -> int:
            """Request a seat as ann, waiting up to 10 s for a master; return the HTTP status."""
            connection = http.client.HTTPConnection("127.0.0.1", int(port), timeout=WAIT_TIMEOUT_S)
            connection.request(
                "PUT",
                f"/v1/checkouts/{CHECKOUT_ID}",
                body=json.dumps(checkout_body),
                headers={"Prefer": "wait=10"},
            )
            status = connection.getresponse().status
            connection.close()
            return status

        assert checkout_as_ann() == 403

        options.write_text("", encoding="ascii")
        # The command prints one status line per node.
        assert send_command("reread").startswith("primary ")
        assert [process.stdout.readline().split()[0] for _ in range(2)] == ["secondary", "tertiary"]
        assert checkout_as_ann() == 201

        # The usage report lists the election, the denial and the checkout.
        report_lines = [
            send_command("report"),
            process.stdout.readline(),
            process.stdout.readline(),
        ]
        assert [json.loads(line)["event"] for line in report_lines] == [
            "CONNECTED",
            "DENIED",
            "OUT",
        ]

        # A missing file is reported, but is not fatal.
        options.unlink()
        _, err = process.communicate("reread\nquit\n", timeout=WAIT_TIMEOUT_S)

    assert process.returncode == 0
    assert str(options) in err


@pytest.mark.long(each_python=True)
def test_palclient_triad_keeps_running_after_piped_stdin_closes() -> None:
    """Test suites in other languages start it without input, and stop it with SIGTERM."""
    with start_palclient_triad() as process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.close()
        process.stdin = None
        control_line = next(line for line in process.stdout if line.startswith("Control:"))
        port = control_line.rpartition(":")[2].partition("/")[0]
        for action in ("kill", "restart"):  # these take longer than detecting the end of input
            path = f"/control/nodes/tertiary/{action}"
            status, _ = probing.request_json(
                "127.0.0.1", int(port), "POST", path, timeout=WAIT_TIMEOUT_S
            )
            assert status == 200

        request_shutdown(process)
        out, err = process.communicate(timeout=WAIT_TIMEOUT_S)

    assert process.returncode == 0
    assert out == ""
    assert err == ""


@pytest.mark.parametrize(
    "arguments, message",
    [
        (["--heartbeat", "0"], "heartbeat"),
        (["--ttl", "0.001"], "ttl"),
        (["--feature", "X"], "NAME=SEATS"),
        (["--control", "65536"], "must be an integer from 0 to 65535"),
    ],
)
def test_palclient_triad_invalid_option_is_usage_error(
    arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as exc_info:
        sys.exit(cli.main(["triad", *arguments]))
    out, err = capsys.readouterr()
    assert exc_info.value.code == 2
    assert out == ""
    assert message in err


@needs_posix("the shell of the page")
@pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")
@pytest.mark.long
def test_documented_curl_failover_keeps_seat(tmp_path: Path) -> None:
    """Run every command of docs/howto/failover-with-curl.md in order."""
    start_command, *steps = re.findall(
        r"^```sh\n(.*?)^```$", HOWTO.read_text(encoding="utf-8"), flags=re.MULTILINE | re.DOTALL
    )

    # Replace the page's control port, arguments[3], with a free one.
    port = str(*free_ports(1))
    arguments = start_command.split()

    assert arguments[:3] == ["palclient", "triad", "--control"]

    with start_palclient_triad(
        "--control", port, *arguments[4:], "--heartbeat", str(FAST_HEARTBEAT_S)
    ) as process:
        assert process.stdout is not None
        while not process.stdout.readline().startswith("Control:"):
            assert process.poll() is None
        script = "\necho ---\n".join(step.replace(arguments[3], port) for step in steps)
        result = subprocess.run(
            ["sh", "-eu", "-c", script],
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=WAIT_TIMEOUT_S,
            check=False,
        )
        request_shutdown(process)
        process.communicate(timeout=WAIT_TIMEOUT_S)

    assert result.returncode == 0
    assert result.stderr == ""

    # The page checks out a seat, freezes the master, repeats the checkout and queries usage.
    _, grant_json, _, retry_json, usage_json, *_ = result.stdout.split("---\n")
    before_failover = json.loads(grant_json)
    after_failover = json.loads(retry_json)
    assert before_failover["id"] == after_failover["id"] == CHECKOUT_ID
    assert after_failover["seq"] == before_failover["seq"]
    assert after_failover["role"] == "secondary"
    assert after_failover["term"] > before_failover["term"] == 1
    assert json.loads(usage_json)["features"][0]["in_use"] == 1


@pytest.mark.parametrize("command", ["palclient triad", "fakeserver"])
@pytest.mark.long
def test_access_key_is_printed_as_ini_setting_and_enforced(tmp_path, command):
    flags = "--feature=X=1", f"--heartbeat={SLOW_HEARTBEAT_S}", f"--access-key={ACCESS_KEY}"
    with PythonProcess(*command.split(), *flags, module=True) as child:
        ini_lines = [
            child.wait_for_line(prefix) for prefix in ("SERVERNAME=", "LICENSE_ACCESS_KEY=")
        ]
        ini = tmp_path / "a.ini"
        ini.write_text("\n".join(["[License]", *ini_lines]))

        with Client(ini=ini) as client, client.checkout("X", timeout=WAIT_TIMEOUT_S) as lease:
            assert lease.valid

        with (
            Client(ini=ini, access_key="other") as client,
            pytest.raises(CheckoutDenied) as exc_info,
        ):
            client.checkout("X", timeout=WAIT_TIMEOUT_S)
        assert exc_info.value.reason == "unauthorized"

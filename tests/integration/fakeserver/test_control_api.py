"""Test the control port and ``palclient triad``, which work from any language.

Specification: F, docs/reference/fault-injection.md.
"""

from __future__ import annotations

import http.client
import json
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fakeserver import Control, FakeTriad, FakeTriadError
from fakeserver.faults.catalog import FAULTS
from palclient import cli
from palclient.cli.triad import help_text, parse_command
from tests.support import probing
from tests.support.ports import free_ports
from tests.support.probing import WAIT_TIMEOUT_S, wait_for
from tests.support.processes.children import FAST_HEARTBEAT_S
from tests.support.processes.windows_events import request_shutdown

pytestmark = pytest.mark.real

HOWTO = Path(__file__).resolve().parents[3] / "docs" / "howto" / "failover-with-curl.md"
ID = "0f4e8a5e-0c53-4b2d-9a9e-3d5f7c1f2b60"


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Share one triad among all tests of this module."""
    with FakeTriad(features={"X": 5}, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.fixture
def control(triad: FakeTriad) -> Iterator[Control]:
    """Return the control port; clear all faults afterwards."""
    with Control(triad) as control:
        yield control
    triad.reset()


def ask(
    control: Control, method: str, path: str, body: object = None, **headers: str
) -> tuple[int, dict[str, Any]]:
    """Send a request below ``/control`` and return the reply."""
    return probing.request_control(control, method, f"/control{path}", body, **headers)


def test_faults_are_injected_and_cleared_over_http(triad: FakeTriad, control: Control) -> None:
    """The reply arrives once the fault is active."""
    status, reply = ask(
        control, "PUT", "/nodes/primary/faults/slow", {"latency_s": 0.2, "clients_only": True}
    )
    assert status == 200
    assert [fault["name"] for fault in reply["faults"]] == ["slow"]
    began = time.monotonic()
    assert triad.primary.status() is not None
    assert time.monotonic() - began >= 0.2
    assert ask(control, "PUT", "/nodes/primary/faults/overloaded")[0] == 200
    assert (
        ask(control, "DELETE", "/nodes/primary/faults/slow")[1]["faults"][0]["name"] == "overloaded"
    )
    assert ask(control, "DELETE", "/nodes/primary/faults")[1]["faults"] == []


def test_processes_are_killed_frozen_and_started_over_http(
    triad: FakeTriad, control: Control
) -> None:
    """Kill, restart, pause, resume, stop; heal resumes frozen nodes and starts none."""
    assert ask(control, "POST", "/nodes/tertiary/pause")[1]["state"] == "frozen"
    assert ask(control, "POST", "/nodes/tertiary/resume")[1]["state"] in {
        "standby",
        "electing",
        "no_quorum",
    }
    assert ask(control, "POST", "/nodes/tertiary/kill")[1]["state"] == "down"
    assert ask(control, "POST", "/nodes/secondary/pause")[0] == 200
    nodes = ask(control, "POST", "/heal")[1]["nodes"]
    assert nodes["tertiary"]["state"] == "down"
    assert nodes["tertiary"]["pid"] is None
    assert nodes["secondary"]["state"] != "frozen"
    assert ask(control, "POST", "/nodes/tertiary/restart")[1]["pid"] == triad.tertiary.pid
    assert ask(control, "POST", "/nodes/tertiary/stop")[1]["state"] == "down"


def test_links_are_cut_and_restored_over_http(triad: FakeTriad, control: Control) -> None:
    """Cut one link in one or both directions, or a node from both others."""
    ask(control, "PUT", "/links/primary/secondary", {"one_way": True})
    assert [node.faults[0].name for node in (triad.primary, triad.secondary)] == ["partition"] * 2
    assert ask(control, "DELETE", "/links/primary/secondary")[1]["nodes"]["primary"]["faults"] == []
    assert len(ask(control, "PUT", "/nodes/primary/isolated")[1]["faults"]) == 2
    wait_for(lambda: triad.secondary.is_master, "the secondary serves")
    names = [entry["name"] for entry in ask(control, "GET", "/journal")[1]["journal"]]
    assert {"partition", "elected", "serving"} <= set(names)
    wait_for(
        lambda: "Lost connection" in str(ask(control, "GET", "/nodes/secondary/log")[1]["log"]),
        "the new master notices the cut",
    )


def test_a_pool_is_filled_and_a_triad_reset_over_http(triad: FakeTriad, control: Control) -> None:
    """Fill, expire, reset."""
    triad.wait_until_serving(WAIT_TIMEOUT_S)
    assert ask(control, "PUT", "/faults/fill", {"feature": "X"})[0] == 200
    assert triad.usage()["features"][0]["in_use"] == 5
    assert ask(control, "DELETE", "/faults/fill")[0] == 200
    assert triad.usage()["features"][0]["in_use"] == 0
    assert ask(control, "PUT", "/faults/expire", {"feature": "X"})[0] == 200
    nodes = ask(control, "POST", "/reset")[1]["nodes"]
    assert [node["faults"] for node in nodes.values()] == [[]] * 3
    assert nodes["primary"]["state"] == "master"


@pytest.mark.parametrize(
    "status, call, body, said",
    [
        (404, "GET /moon", None, "Unknown endpoint: GET"),
        (404, "POST /nodes/fourth/kill", None, "Unknown endpoint: POST"),
        (404, "POST /nodes/primary/tickle", None, "Unknown node endpoint: POST tickle"),
        (400, "PUT /nodes/primary/faults/sloth", None, "Unknown fault 'sloth'"),
        (
            400,
            "PUT /nodes/primary/faults/slow",
            {"latency_s": "long"},
            "latency_s must be a number",
        ),
        (
            400,
            "PUT /nodes/primary/faults/slow",
            {"latency_s": 10**400},
            "latency_s must be a number",
        ),
        (400, "PUT /nodes/primary/faults/slow", b"{", "not valid JSON"),
        (400, "PUT /nodes/primary/faults/slow", b"[" * 60_000, "not valid JSON"),
        (400, "PUT /nodes/primary/faults/slow", b"[]", "not a JSON object"),
        (400, "PUT /links/primary/primary", None, "two different nodes"),
        (400, "PUT /links/primary/nobody", None, "Unknown role 'nobody'"),
        (400, "PUT /links/primary/secondary", {"one_way": 1}, "one_way"),
        (400, "PUT /faults/fill", {}, "fill requires feature"),
        (413, "POST /heal", b" " * 70_000, "at most"),
    ],
)
def test_an_invalid_request_is_refused_with_a_message(
    control: Control, status: int, call: str, body: object, said: str
) -> None:
    """The reply is a problem, and nothing changes."""
    method, path = call.split()
    got, problem = ask(control, method, path, body)
    assert got == status
    assert problem["status"] == status
    assert said in problem["detail"]
    assert all(node["faults"] == [] for node in ask(control, "GET", "")[1]["nodes"].values())


def test_web_pages_cannot_use_the_control_port(control: Control) -> None:
    """Requests from another origin or with a foreign Host header are refused."""
    assert ask(control, "POST", "/nodes/primary/kill", Origin="http://evil.example")[0] == 403
    assert (
        ask(control, "POST", "/nodes/primary/kill", Host=f"evil.example:{control.port}")[0] == 403
    )
    assert ask(control, "GET", "", Host="localhost")[1]["nodes"]["primary"]["state"] == "master"


def test_a_port_in_use_is_reported_and_no_thread_is_left(triad: FakeTriad) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(FakeTriadError, match=f"Cannot bind control port {port}"):
            Control(triad, port=port)
    with Control(triad):
        assert any(thread.name == "fakeserver control" for thread in threading.enumerate())
    assert not any(thread.name == "fakeserver control" for thread in threading.enumerate())


# --- typed commands -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "typed, means",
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
def test_a_typed_command_calls_the_control_api(
    typed: str, means: tuple[str, str, dict[str, object]]
) -> None:
    """The same names."""
    assert parse_command(typed.split()) == means


def test_the_help_names_every_fault_of_a_node() -> None:
    """The help lists all faults."""
    named = help_text().partition("clients_only=true\n")[2].partition("fill FEATURE")[0].split()
    assert {*named, "fill", "expire", "partition"} == set(FAULTS)


def test_an_unknown_typed_command_is_reported() -> None:
    with pytest.raises(ValueError, match=r"Unknown command 'fly me to moon'; type help\."):
        parse_command("fly me to moon".split())


def run_palclient_triad(*arguments: str) -> subprocess.Popen[str]:
    """``palclient triad``."""
    command = [
        sys.executable,
        "-c",
        "import sys; from palclient.cli import main; sys.exit(main(sys.argv[1:]))",
        "triad",
        *arguments,
    ]
    return subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )


@pytest.mark.parametrize("leaves", ["quit", "exit"])
@pytest.mark.long
def test_palclient_triad_prints_an_ini_runs_typed_commands_and_quits(leaves: str) -> None:
    """Use from other languages; API, command line."""
    with run_palclient_triad("--feature", "X=1", "--heartbeat", "1") as hand:
        out, err = hand.communicate(
            "status\n\nkill tertiary\nsink primary\nslow"
            f" primary\njournal\nhelp\n{leaves}\nstatus\n",
            timeout=WAIT_TIMEOUT_S,
        )
    assert hand.returncode == 0
    assert re.match(
        r"\[Network\]\nSERVERNAME=\d+@127\.0\.0\.1,\d+@127\.0\.0\.1,\d+@127\.0\.0\.1\n\nControl:"
        r" http://127\.0\.0\.1:\d+/control\n",
        out,
    )
    assert (
        len(re.findall(r"^primary +\d+@127\.0\.0\.1 +master +term 1$", out, flags=re.MULTILINE))
        == 1
    )  # commands after the end of input are ignored
    assert re.search(r"^\d+\.\d{3} tertiary  killed \{\}$", out, flags=re.MULTILINE)
    assert re.search(r"^tertiary +\d+@127\.0\.0\.1 +down", out, flags=re.MULTILINE)
    assert "Unknown fault 'sink'" in err
    assert "slow requires latency_s." in err
    assert err.endswith(f"{help_text()}\n")


@pytest.mark.skipif(sys.platform == "win32", reason="POSIX only: a script of sh as BROWSER")
@pytest.mark.parametrize("browser", [None, "missing", "browser"])
@pytest.mark.long
def test_palclient_triad_opens_its_page_where_there_is_a_browser(
    browser: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``--page`` never fails without one."""
    for name in ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY"):
        monkeypatch.delenv(name, raising=False)
    opened = tmp_path / "opened"
    (tmp_path / "browser").write_text(f'#!/bin/sh\necho "$1" > {opened}\n', "ascii")
    (tmp_path / "browser").chmod(0o700)
    if browser:
        monkeypatch.setenv("BROWSER", str(tmp_path / browser))
    with run_palclient_triad("--page", "--json") as hand:
        if browser == "browser":
            wait_for(lambda: opened.exists() and opened.read_text("ascii"), "it is opened")
        out, err = hand.communicate("quit\n", timeout=WAIT_TIMEOUT_S)
    assert hand.returncode == 0
    assert err == ""
    addresses = json.loads(out)
    assert addresses["page"] == addresses["control"].removesuffix("control")
    if browser == "browser":
        assert opened.read_text("ascii") == f"{addresses['page']}\n"


@pytest.mark.long
def test_palclient_triad_prints_the_problems_of_its_options_file(tmp_path: Path) -> None:
    """G7: once at the start and once after ``reread``. The triad runs without the faulty line."""
    options = tmp_path / "options"
    options.write_text("EXCLUDE X USER ann\nMAX many X USER bob\n", encoding="ascii")
    with run_palclient_triad("--feature", "X=1", "--options", str(options)) as process:
        _, err = process.communicate("reread\nquit\n", timeout=WAIT_TIMEOUT_S)
    assert process.returncode == 0
    assert err.count(f"{options}, line 2, column 5: error: ") == 2


def test_palclient_triad_reloads_its_options_file(tmp_path: Path) -> None:
    """G7, by a typed command: an unreadable file is reported, and the triad keeps running."""
    options = tmp_path / "options"
    options.write_text("EXCLUDE X USER ann\n", encoding="ascii")
    with run_palclient_triad("--feature", "X=1", "--options", str(options)) as hand:
        assert hand.stdin is not None
        assert hand.stdout is not None
        endpoint = next(
            line for line in hand.stdout if line.startswith("SERVERNAME=")
        ).removeprefix("SERVERNAME=")
        assert [hand.stdout.readline() for _ in range(2)][1].startswith("Control: ")

        def typed(order: str) -> str:
            hand.stdin.write(f"{order}\n")  # type: ignore[union-attr]
            hand.stdin.flush()  # type: ignore[union-attr]
            return hand.stdout.readline()  # type: ignore[union-attr]

        port = endpoint.partition("@")[0]
        asked = {
            "feature": "X",
            "version": "0",
            "count": 1,
            "holder": {"user": "ann", "host": "pc7"},
            "nonce": "n",
        }

        def take() -> int:
            connection = http.client.HTTPConnection("127.0.0.1", int(port), timeout=WAIT_TIMEOUT_S)
            connection.request(
                "PUT", f"/v1/checkouts/{ID}", body=json.dumps(asked), headers={"Prefer": "wait=10"}
            )
            status = connection.getresponse().status
            connection.close()
            return status

        assert take() == 403
        options.write_text("", encoding="ascii")
        assert typed("reread").startswith("primary ")
        assert [hand.stdout.readline().split()[0] for _ in range(2)] == ["secondary", "tertiary"]
        assert take() == 201
        assert [
            json.loads(typed("report"))["event"],
            *(json.loads(hand.stdout.readline())["event"] for _ in range(2)),
        ] == [
            "CONNECTED",
            "DENIED",
            "OUT",
        ]
        options.unlink()
        _, err = hand.communicate("reread\nquit\n", timeout=WAIT_TIMEOUT_S)
    assert hand.returncode == 0
    assert str(options) in err


def test_without_a_terminal_end_of_input_does_not_quit() -> None:
    """Other languages start it without input; it runs until SIGTERM."""
    with run_palclient_triad() as hand:
        assert hand.stdin is not None
        assert hand.stdout is not None
        hand.stdin.close()
        hand.stdin = None
        address = next(line for line in hand.stdout if line.startswith("Control:"))
        port = address.rpartition(":")[2].partition("/")[0]
        for verb in ("kill", "restart"):  # these take longer than detecting the end of input
            assert (
                probing.request_json(
                    "127.0.0.1",
                    int(port),
                    "POST",
                    f"/control/nodes/tertiary/{verb}",
                    timeout=WAIT_TIMEOUT_S,
                )[0]
                == 200
            )
        request_shutdown(hand)
        out, err = hand.communicate(timeout=WAIT_TIMEOUT_S)
    assert hand.returncode == 0
    assert out == ""
    assert err == ""


@pytest.mark.parametrize(
    "words, says",
    [
        (["--heartbeat", "0"], "heartbeat"),
        (["--ttl", "0.001"], "ttl"),
        (["--feature", "X"], "NAME=SEATS"),
        (["--control", "65536"], "must be an integer from 0 to 65535"),
    ],
)
def test_an_invalid_value_is_a_usage_error(
    words: list[str], says: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """API, exit codes: 2, with the invalid word."""
    with pytest.raises(SystemExit) as ended:
        sys.exit(cli.main(["triad", *words]))
    out, err = capsys.readouterr()
    assert ended.value.code == 2
    assert out == ""
    assert says in err


@pytest.mark.skipif(
    shutil.which("curl") is None or shutil.which("sh") is None,
    reason="POSIX only: sh, with curl",
)
@pytest.mark.long
def test_the_documented_failover_with_curl_works(tmp_path: Path) -> None:
    """Run every command of docs/howto/failover-with-curl.md in order."""
    start, *steps = re.findall(
        r"^```sh\n(.*?)^```$", HOWTO.read_text(encoding="utf-8"), flags=re.MULTILINE | re.DOTALL
    )
    port = str(*free_ports(1))
    words = start.split()
    assert words[:3] == ["palclient", "triad", "--control"]
    with run_palclient_triad(
        "--control", port, *words[4:], "--heartbeat", str(FAST_HEARTBEAT_S)
    ) as hand:
        assert hand.stdout is not None
        while not hand.stdout.readline().startswith("Control:"):
            assert hand.poll() is None
        script = "\necho ---\n".join(step.replace(words[3], port) for step in steps)
        done = subprocess.run(
            ["sh", "-eu", "-c", script],
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=WAIT_TIMEOUT_S,
            check=False,
        )
        request_shutdown(hand)
        hand.communicate(timeout=WAIT_TIMEOUT_S)
    assert done.returncode == 0
    assert done.stderr == ""
    _, grant, _, again, usage, *_ = done.stdout.split("---\n")
    first, second = json.loads(grant), json.loads(again)
    assert first["id"] == second["id"] == ID
    assert second["seq"] == first["seq"]
    assert second["role"] == "secondary"
    assert second["term"] > first["term"] == 1
    assert json.loads(usage)["features"][0]["in_use"] == 1


def test_the_control_port_opens_without_a_reverse_lookup(triad, monkeypatch):
    """That lookup takes over 30 s on some Macs."""
    monkeypatch.setattr(socket, "getfqdn", lambda *_: pytest.fail("getfqdn was called"))
    with Control(triad) as control:
        assert ask(control, "GET", "/faults")[0] == 200

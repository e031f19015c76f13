"""Use the commands, routes and results of the library in the working folder.

Prints JSON: for each use, its exit code or status, and the path and type of each member.
"""

import dataclasses
import enum
import http.client
import io
import json
import socket
import subprocess
import sys
import uuid
from collections.abc import Mapping
from contextlib import closing, redirect_stderr, redirect_stdout
from pathlib import Path
from urllib.parse import urlsplit

import palclient
from fakeserver import Control, FakeTriad
from palclient.cli import main

OLD = "27000@old1,27000@old2,27000@old3"
NEW = "27000@new1,27000@new2,27000@new3"
seen = {}


def members(value, path=""):
    """Yield each member's path, and its path with its type unless it is null."""
    yield path
    if isinstance(value, enum.Enum):
        yield f"{path}: {type(value).__name__}"
    elif dataclasses.is_dataclass(value):
        yield from (f"{path}.{name}" for name in dir(value) if not name.startswith("_"))
        for field in dataclasses.fields(value):
            if not field.name.startswith("_"):
                yield from members(getattr(value, field.name), f"{path}.{field.name}")
    elif isinstance(value, Mapping):
        for name, each in value.items():
            is_data = path in {".machines", ".results"}
            yield from members(each, f"{path}.{'*' if is_data else name}")
    elif isinstance(value, list | tuple):
        for each in value:
            yield from members(each, f"{path}[]")
    elif value is not None:
        yield f"{path}: {'number' if type(value) in {int, float} else type(value).__name__}"


def note(name, value, *more):
    """Keep what a use gave."""
    assert name not in seen
    seen[name] = sorted({*members(value), *more})


def command(line, *more, when=""):
    """Run a command. One that this version lacks is not noted."""
    out, err = io.StringIO(), io.StringIO()
    with redirect_stdout(out), redirect_stderr(err):
        try:
            code = main([*line.split(), *more])
        except SystemExit as end:
            code = end.code
    if "invalid choice" in err.getvalue() or "unrecognized arguments" in err.getvalue():
        return
    printed = json.loads(out.getvalue() or "null") if "--json" in line else None
    note(f"{line} {when}".strip(), printed, f"exit code {int(code)}")


def route(port, line, body=None, seat="", when=""):
    """Send a request."""
    method, path = line.replace("ID", seat).split()
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        headers = {"Content-Type": "application/json"}
        connection.request(method, path, body and json.dumps(body), headers)
        reply = connection.getresponse()
        answer = json.loads(reply.read() or "null")
    note(f"{line} {when}".strip(), answer, f"status {reply.status}")


def files():
    """What needs no server."""
    Path("a.ini").write_text(f"[License]\nSERVERNAME={OLD}\nSERVERNAME=1@hidden\n")
    Path("none.ini").write_text("[License]\n")
    Path("bad.dat").write_text("SERVER a\nFEATURE X\n")
    Path("a.opt").write_text("GROUP g ann\nRESERVE 1 F GROUP g\nTIMEOUTALL 900\nMAX x\n")
    new = f"--servers {OLD} --hostids 0000000000a1,0000000000a2,0000000000a3 --feature F=2"
    for line in (
        "--version",
        "config --json --ini a.ini",
        "config --json --ini missing.ini",
        "status --json --timeout x",
        "status --json --servers a;b",
        f"license new a.dat {new} --key a.pem",
        "license keygen b.pem --json",
        "license hostid --json",
        "license sign a.dat signed.dat --key a.pem",
        "license show a.dat --json",
        "license lint a.dat --json --key a.pem --ini a.ini",
        "license lint bad.dat --json",
        "license lint --options a.opt --json",
        "license lint missing.dat --json",
        f"redirect a.ini --json --to {NEW} --check",
        f"redirect a.ini --json --to {NEW} --dry-run",
        f"redirect none.ini --json --to {NEW}",
        f"redirect a.ini missing.ini --json --to {NEW} --journal undo --report a.csv",
        "redirect --json --undo undo",
        "redirect a.ini --json --port 27001",
        "redirect --json --journals",
        "redirect a.ini --json --to a;b",
        "redirect a.ini --json --port 1 --check --from-host other",
    ):
        command(line)
    head = Path("a.csv").read_text("utf-8-sig").splitlines()[0].split(",")
    note("report", None, *(f"column {number}: {name}" for number, name in enumerate(head)))
    note("find_servername", palclient.find_servername(ini="a.ini"))
    note("read_ini", palclient.read_ini("a.ini"))
    note("read_license_file", [palclient.read_license_file(name) for name in ("a.dat", "bad.dat")])
    note("read_options_file", palclient.read_options_file("a.opt"))
    note("plan_redirect", palclient.plan_redirect("a.ini", to=NEW, only_from=None, jobs=8).apply())


def protocol(triad):
    """The routes of a node."""
    port, seat = triad.primary.port, str(uuid.uuid4())
    asked = {"feature": "G", "version": "1.0", "count": 1, "holder": {"user": "u", "host": "h"}}
    route(port, "PUT /v1/checkouts/ID", asked, seat)
    route(port, "PUT /v1/checkouts/ID", asked, seat, "again")
    route(port, "PUT /v1/checkouts/ID", asked | {"feature": "F"}, str(uuid.uuid4()), "full")
    route(port, "PUT /v1/checkouts/ID", asked | {"feature": "X"}, str(uuid.uuid4()), "unknown")
    route(triad.secondary.port, "PUT /v1/checkouts/ID", asked, seat, "at a standby")
    route(port, "POST /v1/renewals", {"ids": [seat]})
    route(port, "GET /v1/status")
    route(port, "GET /v1/usage")
    route(port, "DELETE /v1/checkouts/ID", seat=seat)
    route(port, "PUT /v1/checkouts/ID", asked, seat, "returned")


def clients(triad):
    """Commands and calls at a triad whose only seat of F is taken."""
    with palclient.Client(ini="t.ini") as client, client.checkout("F") as lease:
        note("Lease.grant", lease.grant)
        note("Client.status", client.status())
        note("Client.usage", client.usage())
        note("FakeTriad.usage", triad.usage())
        command("status --ini t.ini --json --usage")
        command("status --ini t.ini --lmstat")
        command("doctor --ini t.ini --json")
        command("borrow G --for 1h --ini t.ini --json")
        command("borrow --list --json")
        command("borrow --return G --ini t.ini --json")
        command("exec G --ini t.ini --version 1.0 --offline never -- no-such-program")
        command("exec F --ini t.ini -- no-such-program")
        command("exec G --ini t.ini -- no-such-program")
        command("exec G --ini t.ini --", sys.executable, "-c", "raise SystemExit(42)")
        protocol(triad)
        try:
            client.checkout("F")
        except palclient.SeatsTaken as error:
            note("SeatsTaken", vars(error))
    standby = triad.secondary.endpoint
    triad.primary.blackhole(clients_only=True)
    command("exec F --timeout 2 --servers", standby, "--", "x", when="with a silent master")
    triad.heal()
    note("FakeTriad.report", triad.report())


def control(port):
    """The routes of the control port. Only the primary is left running."""
    node = "/control/nodes/tertiary"
    route(port, f"PUT {node}/faults/slow", {"latency_s": 0.01})
    route(port, f"PUT {node}/faults/slow", {"latency_s": -1}, when="out of range")
    route(port, "PUT /control/faults/expire", {"feature": "F"})
    for line in (
        *(f"GET {path}" for path in ("/control", node, f"{node}/log", "/control/report")),
        *(f"{verb} /control/links/secondary/tertiary" for verb in ("PUT", "DELETE")),
        f"PUT {node}/isolated",
        f"DELETE {node}/faults/slow",
        f"DELETE {node}/faults",
        "DELETE /control/faults/expire",
        "POST /control/heal",
        *(f"POST {node}/{verb}" for verb in ("pause", "resume", "restart", "kill")),
        "POST /control/nodes/secondary/stop",
        "POST /control/nodes/primary/restart",
    ):
        route(port, line)


def servers():
    """A triad that serves, then has no quorum, then is gone."""
    with FakeTriad({"F": 1, "G": 5}, heartbeat_s=2, in_process=True) as triad:
        triad.wait_until_serving(60)
        triad.write_ini("t.ini")
        clients(triad)
        with Control(triad) as port:
            control(urlsplit(port.address).port)
        command("status --ini t.ini --json", when="without a quorum")
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        servername = f"{unused.getsockname()[1]}@127.0.0.1"
        command("status --json --servers", servername, when="refused")
        command("redirect a.ini --json --verify --to", servername, when="refused")


def fake_triads():
    """The commands that start servers."""
    program = [sys.executable, "-c", "import palclient.cli; palclient.cli.main()"]
    for name in ("demo", "triad"):
        done = subprocess.run(
            [*program, name, "--json"], input=b"quit\n", stdout=subprocess.PIPE, check=True
        )
        note(f"{name} --json", json.loads(done.stdout))


files()
servers()
fake_triads()
json.dump(seen, sys.stdout)

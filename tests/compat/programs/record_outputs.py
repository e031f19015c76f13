"""Exercise the commands, HTTP routes and API in the working directory.

Prints JSON: for each operation, its exit code or status, and the path and type of each field.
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

OLD_SERVERS = "27000@old1,27000@old2,27000@old3"
NEW_SERVERS = "27000@new1,27000@new2,27000@new3"
outputs = {}


def describe_fields(value, path=""):
    """Recursively yield each field's path, and also "path: type" unless its value is None."""
    yield path
    if isinstance(value, enum.Enum):
        yield f"{path}: {type(value).__name__}"
    elif dataclasses.is_dataclass(value):
        yield from (f"{path}.{name}" for name in dir(value) if not name.startswith("_"))
        for field in dataclasses.fields(value):
            if not field.name.startswith("_"):
                yield from describe_fields(getattr(value, field.name), f"{path}.{field.name}")
    elif isinstance(value, Mapping):
        for name, child in value.items():
            has_dynamic_keys = path in {".machines", ".results"}
            yield from describe_fields(child, f"{path}.{'*' if has_dynamic_keys else name}")
    elif isinstance(value, list | tuple):
        for child in value:
            yield from describe_fields(child, f"{path}[]")
    elif value is not None:
        yield f"{path}: {'number' if type(value) in {int, float} else type(value).__name__}"


def record(name, value, *extra_lines):
    """Store the field paths and types of an operation's result, for comparison across versions."""
    assert name not in outputs
    outputs[name] = sorted({*describe_fields(value), *extra_lines})


def record_command(line, *extra_args, label=""):
    """Run a palclient command, and record its exit code and JSON fields if this version has it."""
    out = io.StringIO()
    err = io.StringIO()
    with redirect_stdout(out), redirect_stderr(err):
        try:
            code = main([*line.split(), *extra_args])
        except SystemExit as system_exit:
            code = system_exit.code
    if "invalid choice" in err.getvalue() or "unrecognized arguments" in err.getvalue():
        return
    printed = json.loads(out.getvalue() or "null") if "--json" in line else None
    record(f"{line} {label}".strip(), printed, f"exit code {int(code)}")


def record_request(port, line, body=None, checkout_id="", label=""):
    """Send a "METHOD /path" request, and record the response's status and JSON fields."""
    method, path = line.replace("ID", checkout_id).split()
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        headers = {"Content-Type": "application/json"}
        connection.request(method, path, body and json.dumps(body), headers)
        response = connection.getresponse()
        response_body = json.loads(response.read() or "null")
    record(f"{line} {label}".strip(), response_body, f"status {response.status}")


def record_file_operations():
    """Record the output of the commands and API calls that need no server."""
    Path("a.ini").write_text(f"[License]\nSERVERNAME={OLD_SERVERS}\nSERVERNAME=1@hidden\n")
    Path("none.ini").write_text("[License]\n")
    Path("bad.dat").write_text("SERVER a\nFEATURE X\n")
    Path("a.opt").write_text("GROUP g ann\nRESERVE 1 F GROUP g\nTIMEOUTALL 900\nMAX x\n")
    license_flags = (
        f"--servers {OLD_SERVERS} --hostids 0000000000a1,0000000000a2,0000000000a3 --feature F=2"
    )
    for line in (
        "--version",
        "config --json --ini a.ini",
        "config --json --ini missing.ini",
        "status --json --timeout x",
        "status --json --servers a;b",
        "license keygen a.pem --json",
        f"license new a.dat {license_flags} --key a.pem",
        "license hostid --json",
        "license sign a.dat signed.dat --key a.pem",
        "license show a.dat --json",
        "license lint a.dat --json --key a.pem --ini a.ini",
        "license lint bad.dat --json",
        "license lint --options a.opt --json",
        "license lint missing.dat --json",
        f"redirect a.ini --json --to {NEW_SERVERS} --check",
        f"redirect a.ini --json --to {NEW_SERVERS} --dry-run",
        f"redirect none.ini --json --to {NEW_SERVERS}",
        f"redirect a.ini missing.ini --json --to {NEW_SERVERS} --journal undo --report a.csv",
        "redirect --json --undo undo",
        "redirect a.ini --json --port 27001",
        "redirect --json --journals",
        "redirect a.ini --json --to a;b",
        "redirect a.ini --json --port 1 --check --from-host other",
    ):
        record_command(line)
    header = Path("a.csv").read_text("utf-8-sig").splitlines()[0].split(",")
    record("report", None, *(f"column {number}: {name}" for number, name in enumerate(header)))
    record("find_servername", palclient.find_servername(ini="a.ini"))
    record("read_ini", palclient.read_ini("a.ini"))
    record(
        "read_license_file", [palclient.read_license_file(name) for name in ("a.dat", "bad.dat")]
    )
    record("read_options_file", palclient.read_options_file("a.opt"))
    record(
        "plan_redirect",
        palclient.plan_redirect("a.ini", to=NEW_SERVERS, only_from=None, jobs=8).apply(),
    )


def record_protocol_routes(triad):
    """Record the responses to each licensing route, including the common denials."""
    port = triad.primary.port
    checkout_id = str(uuid.uuid4())
    body = {"feature": "G", "version": "1.0", "count": 1, "holder": {"user": "u", "host": "h"}}
    record_request(port, "PUT /v1/checkouts/ID", body, checkout_id)
    record_request(port, "PUT /v1/checkouts/ID", body, checkout_id, "again")
    record_request(port, "PUT /v1/checkouts/ID", body | {"feature": "F"}, str(uuid.uuid4()), "full")
    record_request(
        port, "PUT /v1/checkouts/ID", body | {"feature": "X"}, str(uuid.uuid4()), "unknown"
    )
    record_request(triad.secondary.port, "PUT /v1/checkouts/ID", body, checkout_id, "at a standby")
    record_request(port, "POST /v1/renewals", {"ids": [checkout_id]})
    record_request(port, "GET /v1/status")
    record_request(port, "GET /v1/usage")
    record_request(port, "DELETE /v1/checkouts/ID", checkout_id=checkout_id)
    record_request(port, "PUT /v1/checkouts/ID", body, checkout_id, "returned")


def record_client_operations(triad):
    """Record the output of client commands and API calls while the only seat of F is in use."""
    with palclient.Client(ini="t.ini") as client, client.checkout("F") as lease:
        record("Lease.grant", lease.grant)
        record("Client.status", client.status())
        record("Client.usage", client.usage())
        record("FakeTriad.usage", triad.usage())
        record_command("status --ini t.ini --json --usage")
        record_command("status --ini t.ini --lmstat")
        record_command("doctor --ini t.ini --json")
        record_command("borrow G --for 1h --ini t.ini --json")
        record_command("borrow --list --json")
        record_command("borrow --return G --ini t.ini --json")
        record_command("exec G --ini t.ini --version 1.0 --offline never -- no-such-program")
        record_command("exec F --ini t.ini -- no-such-program")
        record_command("exec G --ini t.ini -- no-such-program")
        record_command("exec G --ini t.ini --", sys.executable, "-c", "raise SystemExit(42)")
        record_protocol_routes(triad)
        try:
            client.checkout("F")
        except palclient.SeatsTaken as error:
            record("SeatsTaken", vars(error))

    # Record a timeout: the only listed server is a standby, and the master ignores clients.
    standby = triad.secondary.endpoint
    triad.primary.blackhole(clients_only=True)
    record_command("exec F --timeout 2 --servers", standby, "--", "x", label="with a silent master")
    triad.heal()
    record("FakeTriad.report", triad.report())


def record_control_routes(port):
    """Record the responses of the fake triad's control API. Leaves only the primary running."""
    node = "/control/nodes/tertiary"
    record_request(port, f"PUT {node}/faults/slow", {"latency_s": 0.01})
    record_request(port, f"PUT {node}/faults/slow", {"latency_s": -1}, label="out of range")
    record_request(port, "PUT /control/faults/expire", {"feature": "F"})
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
        record_request(port, line)


def record_triad_operations():
    """Record outputs with a healthy triad, then without a quorum, then with no server at all."""
    with FakeTriad({"F": 1, "G": 5}, heartbeat_s=2, in_process=True) as triad:
        triad.wait_until_serving(60)
        triad.write_ini("t.ini")
        record_client_operations(triad)
        with Control(triad) as port:
            record_control_routes(urlsplit(port.address).port)
        record_command("status --ini t.ini --json", label="without a quorum")
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        servername = f"{unused.getsockname()[1]}@127.0.0.1"
        record_command("status --json --servers", servername, label="refused")
        record_command("redirect a.ini --json --verify --to", servername, label="refused")


def record_demo_commands():
    """Record the JSON output of the two commands that start a fake triad."""
    program = [sys.executable, "-c", "import palclient.cli; palclient.cli.main()"]
    for name in ("demo", "triad"):
        result = subprocess.run(
            [*program, name, "--json"], input=b"quit\n", stdout=subprocess.PIPE, check=True
        )
        record(f"{name} --json", json.loads(result.stdout))


record_file_operations()
record_triad_operations()
record_demo_commands()
json.dump(outputs, sys.stdout)

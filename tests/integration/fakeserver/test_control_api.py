"""The HTTP control API, which drives a fake triad from any language.

See docs/reference/fault-injection.md.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest

from fakeserver import Control, FakeTriad, FakeTriadError
from tests.support import probing
from tests.support.probing import WAIT_TIMEOUT_S, wait_for
from tests.support.processes.children import FAST_HEARTBEAT_S

pytestmark = pytest.mark.real


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Share one triad among all tests of this module."""
    with FakeTriad(features={"X": 5}, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.fixture
def control(triad: FakeTriad) -> Iterator[Control]:
    """Serve the control API, and reset the triad afterwards."""
    with Control(triad) as control:
        yield control
    triad.reset()


def call_api(
    control: Control, method: str, path: str, body: object = None, **headers: str
) -> tuple[int, dict[str, Any]]:
    """Send a request to a path under ``/control``; return the status and JSON body."""
    return probing.request_control(control, method, f"/control{path}", body, **headers)


def test_api_injects_and_clears_node_faults(triad: FakeTriad, control: Control) -> None:
    status, body = call_api(
        control, "PUT", "/nodes/primary/faults/slow", {"latency_s": 0.2, "clients_only": True}
    )
    assert status == 200
    assert [fault["name"] for fault in body["faults"]] == ["slow"]

    # The fault is already active when the API responds.
    start_s = time.monotonic()
    assert triad.primary.status() is not None
    assert time.monotonic() - start_s >= 0.2
    assert call_api(control, "PUT", "/nodes/primary/faults/overloaded")[0] == 200

    _, body = call_api(control, "DELETE", "/nodes/primary/faults/slow")
    assert body["faults"][0]["name"] == "overloaded"
    assert call_api(control, "DELETE", "/nodes/primary/faults")[1]["faults"] == []


def test_api_pauses_resumes_kills_restarts_and_stops_nodes(
    triad: FakeTriad, control: Control
) -> None:
    assert call_api(control, "POST", "/nodes/tertiary/pause")[1]["state"] == "frozen"
    assert call_api(control, "POST", "/nodes/tertiary/resume")[1]["state"] in {
        "standby",
        "electing",
        "no_quorum",
    }
    assert call_api(control, "POST", "/nodes/tertiary/kill")[1]["state"] == "down"
    assert call_api(control, "POST", "/nodes/secondary/pause")[0] == 200

    # Healing resumes frozen nodes, but does not restart killed ones.
    nodes = call_api(control, "POST", "/heal")[1]["nodes"]
    assert nodes["tertiary"]["state"] == "down"
    assert nodes["tertiary"]["pid"] is None
    assert nodes["secondary"]["state"] != "frozen"
    assert call_api(control, "POST", "/nodes/tertiary/restart")[1]["pid"] == triad.tertiary.pid
    assert call_api(control, "POST", "/nodes/tertiary/stop")[1]["state"] == "down"


@pytest.mark.long(each_python=True)
def test_api_partitions_and_restores_links(triad: FakeTriad, control: Control) -> None:
    """The control API can cut and restore one link, or isolate a node to force a failover."""
    call_api(control, "PUT", "/links/primary/secondary", {"one_way": True})
    assert [node.faults[0].name for node in (triad.primary, triad.secondary)] == ["partition"] * 2
    assert (
        call_api(control, "DELETE", "/links/primary/secondary")[1]["nodes"]["primary"]["faults"]
        == []
    )

    # Isolating the master cuts both of its links. The journal and log show the failover.
    assert len(call_api(control, "PUT", "/nodes/primary/isolated")[1]["faults"]) == 2

    wait_for(lambda: triad.secondary.is_master, "the secondary serves")
    event_names = [entry["name"] for entry in call_api(control, "GET", "/journal")[1]["journal"]]
    assert {"partition", "elected", "serving"} <= set(event_names)
    wait_for(
        lambda: (
            "Lost connection" in str(call_api(control, "GET", "/nodes/secondary/log")[1]["log"])
        ),
        "the new master notices the cut",
    )


def test_api_injects_and_clears_triad_wide_faults(triad: FakeTriad, control: Control) -> None:
    """The "fill" fault takes all seats, and "expire" expires a feature until the reset."""
    triad.wait_until_serving(WAIT_TIMEOUT_S)
    assert call_api(control, "PUT", "/faults/fill", {"feature": "X"})[0] == 200
    assert triad.usage()["features"][0]["in_use"] == 5  # The whole pool.
    assert call_api(control, "DELETE", "/faults/fill")[0] == 200
    assert triad.usage()["features"][0]["in_use"] == 0
    assert call_api(control, "PUT", "/faults/expire", {"feature": "X"})[0] == 200

    nodes = call_api(control, "POST", "/reset")[1]["nodes"]
    assert [node["faults"] for node in nodes.values()] == [[]] * 3
    assert nodes["primary"]["state"] == "master"


@pytest.mark.parametrize(
    "status, request_line, body, message",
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
def test_invalid_request_returns_error_and_injects_no_fault(
    control: Control, status: int, request_line: str, body: object, message: str
) -> None:
    method, path = request_line.split()
    actual_status, problem = call_api(control, method, path, body)
    assert actual_status == status
    assert problem["status"] == status
    assert message in problem["detail"]
    assert all(node["faults"] == [] for node in call_api(control, "GET", "")[1]["nodes"].values())


def test_api_rejects_foreign_origin_or_host_header(control: Control) -> None:
    """Otherwise any web page open in the developer's browser could control the triad."""
    assert call_api(control, "POST", "/nodes/primary/kill", Origin="http://evil.example")[0] == 403
    assert (
        call_api(control, "POST", "/nodes/primary/kill", Host=f"evil.example:{control.port}")[0]
        == 403
    )
    assert (
        call_api(control, "GET", "", Host="localhost")[1]["nodes"]["primary"]["state"] == "master"
    )


def test_control_port_in_use_raises_and_no_thread_leaks(triad: FakeTriad) -> None:
    """A busy port is reported, and a control server's thread exits when the server is closed."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        with pytest.raises(FakeTriadError, match=f"Cannot bind control port {port}"):
            Control(triad, port=port)
    with Control(triad):
        assert any(thread.name == "fakeserver control" for thread in threading.enumerate())
    assert not any(thread.name == "fakeserver control" for thread in threading.enumerate())


def test_control_port_opens_without_reverse_dns_lookup(triad, monkeypatch):
    """Starting the control API must not call ``getfqdn``, which takes over 30 s on some Macs."""
    monkeypatch.setattr(socket, "getfqdn", lambda *_: pytest.fail("getfqdn was called"))
    with Control(triad) as control:
        assert call_api(control, "GET", "/faults")[0] == 200


@pytest.mark.parametrize("zeros", [20, 5000])
@pytest.mark.parametrize("size, status", [(2, 200), (70_000, 413)])
def test_leading_zeros_in_content_length_are_ignored(
    control: Control, zeros: int, size: int, status: int
) -> None:
    headers = {"Content-Length": "0" * zeros + str(size)}
    assert call_api(control, "POST", "/heal", b"{}".ljust(size), **headers)[0] == status
